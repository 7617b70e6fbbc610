"""Reads and edits /etc/network/interfaces, and the files that it includes.

The declared interfaces are in one marked block at the end of the main file.
"""

from __future__ import annotations

import glob
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from .change import ENCODING

MAIN = "/etc/network/interfaces"
BEGIN = "# BEGIN NovaCron: the playbook `network` replaces this block. Edit agent_interfaces."
END = "# END NovaCron"
# In a stanza of the block, the lines after this one are the declaration's `options`.
OPTIONS = "# options"

_TOP_LEVEL = re.compile(r"iface|auto|allow-.*|source(-directory)?|mapping|rename|no-auto-down")
_BLOCK = re.compile(f"^{re.escape(BEGIN)}\n.*?^{re.escape(END)}$\n?", re.M | re.S)
# A backslash continues a line.
_LINE = re.compile(r"(?:[^\n]*\\\n)*[^\n]*\n|[^\n]+")


@dataclass
class Stanza:
    """An ``iface`` stanza. ``lines`` are its options, with hyphens in their keywords."""

    name: str
    method: str
    is_ours: bool
    lines: list[str] = field(default_factory=list)
    options_at: int | None = None

    @property
    def options(self) -> list[str]:
        return [] if self.options_at is None else self.lines[self.options_at :]

    def words(self, *keywords: str) -> list[str]:
        """Return the values of some options."""
        found = (line.split() for line in self.lines)
        return [word for first, *rest in found if first in keywords for word in rest]


def read_files(path: str = MAIN, files: dict[str, str] | None = None) -> dict[str, str]:
    """Return the text of a file and of all that it includes, by path."""
    files = {} if files is None else files
    if path not in files and Path(path).is_file():
        files[path] = Path(path).read_text(**ENCODING)
        for _, words, _ in _lines(files[path]):
            if words[:1] == ["source"] and len(words) > 1:
                for included in sorted(glob.glob(words[1])):  # noqa: PTH207
                    read_files(included, files)
    return files


def parse(files: Mapping[str, str]) -> list[Stanza]:
    stanzas: list[Stanza] = []
    for text in files.values():
        is_ours = False
        for line, words, owner in _lines(text):
            is_ours = {BEGIN: True, END: False}.get(line.strip(), is_ours)
            if owner and words[:1] == ["iface"]:
                stanzas.append(Stanza(owner, " ".join(words[3:4]), is_ours))
            elif owner and words:
                stanzas[-1].lines.append(normal(" ".join(words)))
            elif owner and is_ours and line.strip() == OPTIONS:
                stanzas[-1].options_at = len(stanzas[-1].lines)
    return stanzas


def normal(option: str) -> str:
    keyword, *rest = option.split()
    return " ".join((keyword.replace("_", "-"), *rest))


def unsupported(files: Mapping[str, str]) -> Iterator[str]:
    """Yield the lines outside stanzas that only ifupdown understands, with a remedy."""
    for path, text in files.items():
        defined: set[str] = set()
        for line, words, owner in _lines(text):
            if words[:1] == ["iface"] and ":" not in "".join(words[1:2]):
                defined.add(owner)
            is_start = bool(words) and (words[0] == "auto" or words[0].startswith("allow-"))
            if is_start and (words[0] == "allow-auto" or defined.intersection(words[1:])):
                yield f"`{line.strip()}` in {path}: write `auto NAME` before the stanza"
            if is_start or not words:
                continue
            is_absolute = words[0] == "source" and len(words) == 2 and words[1].startswith("/")
            if (words[0] == "iface" and "inherits" in words) or not (owner or is_absolute):
                yield f"`{line.strip()}` in {path}: remove it, or use `source /ABSOLUTE/PATH/*`"


def with_block(files: Mapping[str, str], owned: Collection[str], block: str) -> dict[str, str]:
    """Return the files with a new block, and without other stanzas of the ``owned`` interfaces."""
    edited = {path: _without(_BLOCK.sub("", text), owned) for path, text in files.items()}
    before = edited.get(MAIN, "auto lo\niface lo inet loopback").rstrip("\n")
    return {**edited, MAIN: f"{before}\n\n{BEGIN}\n{block}{END}\n"}


def for_rollback(files: Mapping[str, str], owned: Collection[str]) -> dict[str, str]:
    """Return the files so that ifupdown2 brings up what Debian's installer has written."""

    def converted(line: str, words: list[str], owner: str) -> str:
        if words[:1] == ["allow-hotplug"] and set(words[1:]) & set(owned):
            return line.replace("allow-hotplug", "auto", 1)
        if words[:1] == ["iface"] and words[2:] == ["inet6", "auto"]:
            return f"iface {words[1]} inet6 manual\n"
        return line

    return {path: "".join(converted(*row) for row in _lines(text)) for path, text in files.items()}


def _without(text: str, owned: Collection[str]) -> str:
    kept = []
    for line, words, owner in _lines(text):
        if words and (words[0] == "auto" or words[0].startswith("allow-")):
            names = [name for name in words[1:] if name.partition(":")[0] not in owned]
            if names != words[1:]:
                line = f"{words[0]} {' '.join(names)}\n" if names else ""
        if not (words and owner in owned):
            kept.append(line)
    return "".join(kept)


def _lines(text: str) -> Iterator[tuple[str, list[str], str]]:
    """Yield each line, its words unless it is a comment, and the interface of its stanza."""
    owner = ""
    for line in _LINE.findall(text):
        words = [] if line.lstrip().startswith("#") else line.replace("\\\n", " ").split()
        if words and _TOP_LEVEL.fullmatch(words[0]):
            # eno1:1 is an alias of eno1.
            owner = words[1].partition(":")[0] if words[0] == "iface" and words[1:] else ""
        yield line, words, owner
