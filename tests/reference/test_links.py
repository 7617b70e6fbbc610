"""Holds the links between documents, and from them to files of the source."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.reference.command_lines import DOCUMENTS
from tests.source_tree import ROOT

PAGES = sorted({path for each in DOCUMENTS for path in ROOT.glob(each)})


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", page.read_text()):
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), link
        assert not anchor or anchor in anchors(target), link


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings, as other readers of Markdown name them."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    slugs = {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return slugs | set(re.findall(r'^<a id="([\w-]+)"></a>$', page.read_text(), re.MULTILINE))
