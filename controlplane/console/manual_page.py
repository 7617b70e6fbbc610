"""Converts one Markdown page of the manual to HTML, and splits its text into sections.

Links to files outside the manual, such as source code, become plain text. HTML in a page is
escaped, except for ``<a id="name"></a>``, which keeps links to a renamed heading working.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from markdown_it import MarkdownIt
from markdown_it.token import Token

from shared.text.manual_pages import MANUAL_PATH

_NOT_IN_ANCHORS = re.compile(r"[^\w\- ]")
_ANCHOR = re.compile(r'<a id="[\w-]+"></a>')
_PARSER = MarkdownIt("commonmark", {"html": False}).enable("table")


@dataclass(frozen=True)
class Section:
    """A heading, and the plain text up to the next heading."""

    level: int
    heading: str
    anchor: str
    paragraphs: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Page:
    """A converted page. The heading of its first section is its title."""

    name: str
    html: str
    sections: list[Section]

    @property
    def title(self) -> str:
        return self.sections[0].heading


def parse_page(name: str, markdown: str, files: Container[str]) -> Page:
    """Convert a page; ``files`` are the names that it can link to."""
    tokens = _PARSER.parse(markdown)
    for token in tokens:
        # The content security policy forbids the inline styles that align columns.
        if "right" in str(token.attrs.pop("style", "")):
            token.attrs["class"] = "right"
        if token.children:
            token.children = list(_resolve_links(token.children, posixpath.dirname(name), files))
    sections = _split_sections(tokens)
    html = _PARSER.renderer.render(tokens, _PARSER.options, {})
    # Wide tables scroll on a phone, and with the keyboard.
    html = html.replace("<table>", '<div class="wide" tabindex="0"><table>')
    return Page(name, html.replace("</table>", "</table></div>"), sections)


def _resolve_links(tokens: Sequence[Token], folder: str, files: Container[str]) -> Iterator[Token]:
    """Yield inline tokens with absolute links, and without links to files outside the manual."""
    has_target = True
    for token in tokens:
        if token.type == "link_open":
            target = _target(str(token.attrs["href"]), folder, files)
            has_target = target is not None
            token.attrs["href"] = target or ""
        elif token.type == "image":
            token.attrs["src"] = _target(str(token.attrs["src"]), folder, files) or ""
        elif token.type == "text" and _ANCHOR.fullmatch(token.content):
            token.type = "html_inline"
        if has_target or token.type not in ("link_open", "link_close"):
            yield token


def _target(link: str, folder: str, files: Container[str]) -> str | None:
    if link.startswith(("https://", "#")):
        return link
    path, mark, anchor = link.partition("#")
    name = posixpath.normpath(posixpath.join(folder, path))
    return f"{MANUAL_PATH}/{name}{mark}{anchor}" if name in files else None


def _split_sections(tokens: Sequence[Token]) -> list[Section]:
    """Return the sections, and give each heading the id that other Markdown viewers give it."""
    sections: list[Section] = []
    seen: Counter[str] = Counter()
    for previous, token in pairwise(tokens):
        text = _plain_text(token)
        if previous.type == "heading_open":
            slug = _NOT_IN_ANCHORS.sub("", text.lower()).replace(" ", "-")
            previous.attrs["id"] = anchor = f"{slug}-{seen[slug]}" if seen[slug] else slug
            seen[slug] += 1
            sections.append(Section(int(previous.tag[1]), text, anchor))
        elif text and sections:
            is_cell = previous.type in ("td_open", "th_open")
            sections[-1].paragraphs.append(f"{text} ·" if is_cell else text)
    return sections


def _plain_text(token: Token) -> str:
    if token.type == "inline":
        return "".join(map(_plain_text, token.children or ()))
    if token.type == "softbreak":
        return " "
    return token.content if token.type in ("text", "code_inline", "fence") else ""
