"""Lays out the manual for browsers: side bar, page, table of contents, and search results.

Pages have the names of their files, so that they link to each other as they do on disk. The tables
of the index page, ``README.md``, define the side bar and the topics by which a page is found.
"""

from __future__ import annotations

import functools
import re
from html import escape
from pathlib import Path
from typing import NamedTuple

from controlplane.console.files import ConsoleFile, ConsoleFiles
from controlplane.console.manual_page import Page, parse_page
from controlplane.console.manual_search import SearchIndex, SearchResult
from shared.text.manual_pages import MANUAL_PATH

# Long enough for a pasted error message; the rest of a query is ignored.
MAX_QUERY_LENGTH = 200
_DOCUMENT = "manual.html"
_FOLDER = Path(__file__).parent / "docs"
_PAGE = ".md"
_IMAGE = ".png"
_INDEX = "README.md"
_INDEX_ROW = re.compile(r"^\| \[(.+?)\]\((.+?)\) \| (.*) \|$", re.MULTILINE)
_PLACEHOLDER = re.compile(r"@([A-Z]+)@")
_CONTENTS_LEVEL = 2
_NO_RESULTS = (
    "<p>No page matches. Try fewer words, or look up the term in "
    f'<a href="{MANUAL_PATH}/coming-from.md">Coming from Proxmox VE or VMware</a>.</p>'
)


class _IndexEntry(NamedTuple):
    label: str
    name: str
    topics: str


class Manual:
    """The pages below ``folder``, in a document of ``console``.

    Its methods block: call them in a worker thread, one at a time.
    """

    def __init__(self, console: ConsoleFiles, folder: Path = _FOLDER) -> None:
        self.console = console
        self._folder = folder
        self._cache: dict[str, ConsoleFile] = {}
        files = (path for path in folder.rglob("*") if path.suffix in (_PAGE, _IMAGE))
        self.names = frozenset(path.relative_to(folder).as_posix() for path in files)

    def name_at(self, path: str) -> str | None:
        """Return the file for a request's path, which may omit ``.md``; None if there is none."""
        name = path.removeprefix(MANUAL_PATH).strip("/")
        candidates = (name, f"{name}{_PAGE}", f"{name}/{_INDEX}".lstrip("/"))
        return next((candidate for candidate in candidates if candidate in self.names), None)

    def read(self, name: str) -> ConsoleFile:
        """Return an image or a rendered page."""
        if name not in self._cache:
            if name.endswith(_IMAGE):
                self._cache[name] = ConsoleFile(name, (self._folder / name).read_bytes())
            else:
                page = self._parse(name)
                self._cache[name] = self._document(
                    name, title=escape(page.title), content=page.html, contents=_contents(page)
                )
        return self._cache[name]

    def search(self, query: str) -> ConsoleFile:
        """Return the page of results for a query."""
        query = query[:MAX_QUERY_LENGTH]
        results = "".join(map(_result, self._search_index.search(query))) or _NO_RESULTS
        title = escape(f"Search: {query}")
        content = f"<h1>{title}</h1>{results}"
        return self._document(None, title=title, content=content, query=escape(query))

    @functools.cached_property
    def _groups(self) -> dict[str, list[_IndexEntry]]:
        groups = {}
        for section in (self._folder / _INDEX).read_text("utf-8").split("\n## ")[1:]:
            heading, _, table = section.partition("\n")
            entries = map(_IndexEntry._make, _INDEX_ROW.findall(table))
            groups[heading] = [entry for entry in entries if entry.name in self.names]
        return groups

    @functools.cached_property
    def _search_index(self) -> SearchIndex:
        entries = (entry for group in self._groups.values() for entry in group)
        names = sorted(name for name in self.names - {_INDEX} if name.endswith(_PAGE))
        topics = {entry.name: f"{entry.label} {entry.topics}" for entry in entries}
        return SearchIndex(map(self._parse, names), topics)

    def _parse(self, name: str) -> Page:
        return parse_page(name, (self._folder / name).read_text("utf-8"), self.names)

    def _document(self, current: str | None, **parts: str) -> ConsoleFile:
        """Fill in the document in one pass, so that no text is mistaken for a placeholder."""
        parts["pages"] = self._side_bar(current)
        template = self.console.documents[_DOCUMENT].body.decode()
        text = _PLACEHOLDER.sub(lambda found: parts.get(found[1].lower(), ""), template)
        file = ConsoleFile("page.html", text.encode())
        _ = file.zipped  # compress here, not on the event loop
        return file

    def _side_bar(self, current: str | None) -> str:
        parts = []
        for heading, entries in self._groups.items():
            parts.append(f"<p>{escape(heading)}</p>")
            for label, name, _ in entries:
                state = ' aria-current="page"' if name == current else ""
                parts.append(f'<a href="{MANUAL_PATH}/{name}"{state}>{escape(label)}</a>')
        return "".join(parts)


def _contents(page: Page) -> str:
    links = "".join(
        f'<a href="#{section.anchor}">{escape(section.heading)}</a>'
        for section in page.sections
        if section.level == _CONTENTS_LEVEL
    )
    if not links:
        return ""
    return f'<nav class="manual-contents" aria-label="Contents"><p>On this page</p>{links}</nav>'


def _result(result: SearchResult) -> str:
    address, label = f"{MANUAL_PATH}/{result.name}", result.title
    if result.anchor:
        address, label = f"{address}#{result.anchor}", f"{label} · {result.heading}"
    link = f'<a href="{address}">{escape(label)}</a>'
    return f'<div class="result"><h2>{link}</h2><p>{result.excerpt_html}</p></div>'
