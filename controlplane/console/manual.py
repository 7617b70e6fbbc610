"""Renders the manual, which every release brings, as pages for browsers.

Pages have the names of their files, so that they link to each other as they do on disk. What lies
outside the manual, such as a file of the source code, is named and not linked. A page that begins
with ``# Moved`` stands for the one that it links to: releases in use name it.
"""

from __future__ import annotations

import functools
import html
import posixpath
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from controlplane.console.files import ConsoleFile, ConsoleFiles

if TYPE_CHECKING:
    from markdown_it.token import Token

MANUAL_PATH = "/docs"
DOCUMENT = "manual.html"
_FOLDER = Path(__file__).parent / "docs"
_PAGE = ".md"
_IMAGE_SUFFIX = ".png"
_INDEX = "README.md"
_MOVED = re.compile(r"# Moved\n.*\]\(([^)#]+)", re.DOTALL)
_NOT_IN_ANCHORS = re.compile(r"[^\w\- ]")


class Manual:
    """The pages below ``folder``, in a document of ``console``. Each is rendered once."""

    def __init__(self, console: ConsoleFiles, folder: Path = _FOLDER) -> None:
        self.console = console
        self._folder = folder
        self._files: dict[str, ConsoleFile] = {}

    @functools.cached_property
    def names(self) -> frozenset[str]:
        """The files of the manual, by their paths below its folder."""
        found = (path for path in self._folder.rglob("*") if path.suffix in (_PAGE, _IMAGE_SUFFIX))
        return frozenset(path.relative_to(self._folder).as_posix() for path in found)

    def name_at(self, path: str) -> str | None:
        """Return the file for a request's path; None: there is none.

        The ending of a page's name may be left out.
        """
        name = path.removeprefix(MANUAL_PATH).strip("/")
        candidates = (name, f"{name}{_PAGE}", f"{name}/{_INDEX}".lstrip("/"))
        return next((candidate for candidate in candidates if candidate in self.names), None)

    def ready(self, path: str) -> ConsoleFile | None:
        """Return the file for a request's path, if it was read before under its full name."""
        return self._files.get(path.removeprefix(MANUAL_PATH).strip("/"))

    def read(self, name: str) -> ConsoleFile:
        """Return a file, rendered and compressed. It takes a moment, so a thread should do it."""
        if known := self._files.get(name):
            return known
        if name.endswith(_IMAGE_SUFFIX):
            file = ConsoleFile(name, (self._folder / name).read_bytes())
        else:
            if target := self.moved_to(name):
                return self.read(target)
            title, content = self._page(name)
            page = self.console.documents[DOCUMENT].body
            page = page.replace(b"@TITLE@", html.escape(title).encode())
            file = ConsoleFile("page.html", page.replace(b"@CONTENT@", content.encode()))
        _ = file.zipped
        self._files[name] = file
        return file

    def moved_to(self, name: str) -> str | None:
        """Return the page that a name of earlier releases stands for; None: the name is a page."""
        if not name.endswith(_PAGE):
            return None
        found = _MOVED.match((self._folder / name).read_text("utf-8"))
        return found and found[1]

    def _page(self, name: str) -> tuple[str, str]:
        from markdown_it import MarkdownIt  # only those who read the manual pay for it

        parser = MarkdownIt("commonmark", {"html": False}).enable("table")
        tokens = parser.parse((self._folder / name).read_text("utf-8"))
        title = _title(tokens)
        _give_anchors(tokens)
        folder = posixpath.dirname(name)
        for token in tokens:
            # The security policy forbids styles in the text, by which columns are aligned.
            if "right" in str(token.attrs.pop("style", "")):
                token.attrs["class"] = "right"
            if token.children:
                token.children = list(self._linked(token.children, folder))
        content = parser.renderer.render(tokens, parser.options, {})
        # Wide tables scroll on a phone, and by keys. No text of a page contains these marks.
        content = content.replace("<table>", '<div class="wide" tabindex="0"><table>')
        return title, content.replace("</table>", "</table></div>")

    def _linked(self, tokens: Sequence[Token], folder: str) -> Iterator[Token]:
        """Yield the parts of a text with links from anywhere, and without those to the outside."""
        is_open = True
        for token in tokens:
            if token.type == "link_open":
                target = self._target(str(token.attrs["href"]), folder)
                is_open = target is not None
                token.attrs["href"] = target or ""
            elif token.type == "image":
                token.attrs["src"] = self._target(str(token.attrs["src"]), folder) or ""
            if is_open or token.type not in ("link_open", "link_close"):
                yield token

    def _target(self, link: str, folder: str) -> str | None:
        if link.startswith(("https://", "#")):
            return link
        path, mark, anchor = link.partition("#")
        name = posixpath.normpath(posixpath.join(folder, path))
        return f"{MANUAL_PATH}/{name}{mark}{anchor}" if name in self.names else None


def _title(tokens: Sequence[Token]) -> str:
    """Return the text of the first heading."""
    return next((_plain(tokens[at + 1]) for at in _headings(tokens)), "")


def _give_anchors(tokens: Sequence[Token]) -> None:
    """Name headings as other readers of Markdown do, so that links to them work here, too."""
    seen: Counter[str] = Counter()
    for at in _headings(tokens):
        name = _NOT_IN_ANCHORS.sub("", _plain(tokens[at + 1]).lower()).replace(" ", "-")
        tokens[at].attrs["id"] = f"{name}-{seen[name]}" if seen[name] else name
        seen[name] += 1


def _headings(tokens: Sequence[Token]) -> Iterator[int]:
    return (at for at, token in enumerate(tokens) if token.type == "heading_open")


def _plain(token: Token) -> str:
    parts = token.children or ()
    return "".join(part.content for part in parts if part.type in ("text", "code_inline"))
