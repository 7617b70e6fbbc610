"""Each alert has a runbook, and all have the same order."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from controlplane.features.alerts.rules import RULES
from tests.source_tree import ROOT

INDEX = "README.md"
PAGES = sorted((ROOT / "docs" / "runbooks").glob("*.md"))
SECTIONS = ["## Diagnosis", "## Resolution", "## When the alert clears"]

pages = pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)


def test_each_rule_has_a_page_and_each_page_a_rule() -> None:
    assert {page.name for page in PAGES} == {INDEX, *(Path(rule.runbook).name for rule in RULES)}


@pages
def test_a_page_has_the_same_order_as_the_others(page: Path) -> None:
    if page.name != INDEX:
        assert re.findall("^## .*$", page.read_text(), re.MULTILINE) == SECTIONS
