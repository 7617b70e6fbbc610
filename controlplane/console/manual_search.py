"""Searches the manual with an in-memory SQLite FTS5 index that has one row for each section.

Pages are ranked by where the words occur: in the title, in the page's topics on the index page, in
a heading, or in the text. BM25 only breaks ties, since it would rank a short section that repeats a
word above the page about that word.
"""

from __future__ import annotations

import html
import posixpath
import re
import sqlite3
import weakref
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from controlplane.console.manual_page import Page

# Searching needs no login, so the work for one query is bounded.
MAX_WORDS = 12
MAX_RESULTS = 20
_TOPICS = "title topics"
_TIERS = ("title", _TOPICS, "heading", "title topics heading body")
# Tiers added by folder: guides come before runbooks, and design decisions come last.
# So do the pages of Terraform's resources, whose titles would match every search for a kind.
_PENALTIES = {"runbooks": 1.5, "decisions": len(_TIERS), "terraform-resources": len(_TIERS)}
_STOP_WORDS = re.compile("a|an|the|to|of|in|for|do|does|i|my|is|can|how|what|why|enable|configure")
# A word; `disk_missing` and `cloud-init` are searched as phrases.
_WORD = re.compile(r"[^\W_]+(?:[-_./][^\W_]+)*")
# SQLite's Porter stemmer would find "has" for "HA".
_STEM = re.compile(r"(.{4,}?)(?:ions?|ing|e[ds]?|s)?")
_MARK_START, _MARK_END = "\x02", "\x03"


@dataclass(frozen=True)
class SearchResult:
    """The best section of a page; ``heading`` and ``anchor`` are empty for its introduction."""

    name: str
    title: str
    heading: str
    anchor: str
    excerpt_html: str


class SearchIndex:
    """The index of all pages. Only one thread may use it at a time."""

    def __init__(self, pages: Iterable[Page], topics: Mapping[str, str]) -> None:
        self._titles: dict[str, str] = {}
        self._database = sqlite3.connect(":memory:", check_same_thread=False)
        weakref.finalize(self, self._database.close)
        self._database.execute(
            "CREATE VIRTUAL TABLE sections"
            " USING fts5(body, title, topics, heading, name UNINDEXED, anchor UNINDEXED)"
        )
        for page in pages:
            self._titles[page.name] = page.title
            for section in page.sections:
                if section is page.sections[0]:
                    row = (page.title, topics.get(page.name, ""), "", page.name, "")
                else:
                    row = ("", "", section.heading, page.name, section.anchor)
                self._database.execute(
                    "INSERT INTO sections VALUES (?, ?, ?, ?, ?, ?)",
                    (" ".join(section.paragraphs), *row),
                )
        self._database.commit()

    def search(self, query: str) -> list[SearchResult]:
        """Return the pages with a section that contains all words of the query, best first."""
        words = _WORD.findall(query.lower())
        words = [word for word in words if not _STOP_WORDS.fullmatch(word)] or words
        if not words:
            return []
        terms = " AND ".join(map(_term, words[:MAX_WORDS]))
        ranks: dict[str, float] = {}
        rows: dict[str, int] = {}
        for tier, columns in enumerate(_TIERS):
            # Of two matching titles, the shorter one is closer to the query.
            order = "length(title)" if columns == "title" else "rank"
            for row, name in self._database.execute(
                f"SELECT rowid, name FROM sections(?) ORDER BY {order}",
                (f"{{{columns}}}: ({terms})",),
            ):
                ranks.setdefault(name, tier + _PENALTIES.get(posixpath.dirname(name), 0))
                # A topic finds the page, but a matching section is the better place to open it.
                if columns != _TOPICS:
                    rows.setdefault(name, row)
        best = sorted(ranks, key=ranks.__getitem__)[:MAX_RESULTS]
        return [self._result(terms, rows[name]) for name in best]

    def _result(self, terms: str, row: int) -> SearchResult:
        name, heading, anchor, excerpt = self._database.execute(
            "SELECT name, heading, anchor, snippet(sections, 0, ?, ?, '…', 32)"
            " FROM sections(?) WHERE rowid = ?",
            (_MARK_START, _MARK_END, terms, row),
        ).fetchone()
        marked = html.escape(excerpt).replace(_MARK_START, "<mark>").replace(_MARK_END, "</mark>")
        return SearchResult(name, self._titles[name], heading, anchor, marked)


def _term(word: str) -> str:
    """Return the FTS5 term for a word: a prefix of its stem, or a short word and its plural."""
    stem = _STEM.fullmatch(word)
    if stem:
        return f'"{stem[1]}"*'
    return f'"{word}"' if word == "ha" else f'("{word}" OR "{word}s")'
