"""Tests that the page of findings explains every code, in their order."""

from __future__ import annotations

import re

from controlplane.services.schemas.finding_views import FindingCode
from tests.source_tree import ROOT


def test_each_code_is_explained() -> None:
    page = (ROOT / "docs" / "findings.md").read_text(encoding="utf-8")
    assert re.findall(r"^\| `([a-z_]+)` \|", page, re.MULTILINE) == list(FindingCode)
