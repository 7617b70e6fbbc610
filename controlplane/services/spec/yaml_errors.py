"""Finds the fault, with its line, that would keep a guest from reading a YAML text.

It reads only the parser's events and builds no values, so that neither repeated aliases nor deep
nesting cost more than the text's own length.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator
from typing import Any

import yaml
from msgspec import Struct

from shared.text.documents import lookalike

# libyaml's parser is ten times as fast as the Python one, which is used if libyaml is missing.
LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

# Reading this many takes about 30 ms of the event loop, which also renews the leader's lease. The
# rest of a longer text, such as a list of thousands of values, is not checked.
EVENTS_MAX = 10_000

# Tags that safe loaders accept; any other tag makes them refuse the whole text.
_TAG_PREFIX = "tag:yaml.org,2002:"
_TAGS = frozenset(
    f"{_TAG_PREFIX}{name}"
    for name in (
        *("null", "bool", "int", "float", "binary", "timestamp"),
        *("omap", "pairs", "set", "str", "seq", "map", "python/unicode"),
    )
) | {"!", None}
_MERGE = "<<"
_FORBIDDEN = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x84\x86-\x9f\ufeff\ufffe\uffff]")
_KINDS = {
    yaml.MappingStartEvent: "mapping",
    yaml.SequenceStartEvent: "list",
    yaml.ScalarEvent: "single value",
}


class YamlFault(Exception):
    """An error as a sentence with its line."""


class _Open(Struct):
    """An open mapping or list; ``keys`` are a mapping's keys so far, with their lines."""

    keys: dict[str, int] | None
    is_at_key: bool = True


def check_yaml(text: str, kind: str) -> frozenset[str]:
    """Return the top-level keys of a text, which must be of ``kind`` (mapping or list) or empty.

    Raises YamlFault.
    """
    strange = _FORBIDDEN.search(text)
    if strange is not None:
        line = text.count("\n", 0, strange.start()) + 1
        code = f"U+{ord(strange[0]):04X}"
        raise YamlFault(f"line {line} has a character that YAML does not allow ({code}): delete it")
    try:
        return _Reading(kind).read(yaml.parse(text, Loader=LOADER))
    except yaml.MarkedYAMLError as error:
        raise YamlFault(_reason(text, error)) from error


class _Reading:
    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._open: list[_Open] = []
        self._anchors: set[str] = set()
        self._documents = 0
        self._top: dict[str, int] = {}

    def read(self, events: Iterator[Any]) -> frozenset[str]:
        for event in itertools.islice(events, EVENTS_MAX):
            if isinstance(event, yaml.DocumentStartEvent):
                self._documents += 1
                if self._documents > 1:
                    raise _fault(event, "begins a second document (---), and only one is read")
            elif isinstance(event, yaml.CollectionEndEvent):
                self._open.pop()
            elif isinstance(event, yaml.NodeEvent):
                self._node(event)
        return frozenset(self._top)

    def _node(self, event: Any) -> None:
        is_alias = isinstance(event, yaml.AliasEvent)
        if is_alias and event.anchor not in self._anchors:
            raise _fault(event, "has an alias without an anchor: quote text that begins with *")
        if event.anchor is not None:
            self._anchors.add(event.anchor)
        if not is_alias and event.tag not in _TAGS:
            raise _fault(event, "has a tag that cloud-init lacks: quote text that begins with !")
        self._place(event)
        if isinstance(event, yaml.CollectionStartEvent):
            keys = {} if self._open else self._top
            self._open.append(_Open(keys if isinstance(event, yaml.MappingStartEvent) else None))

    def _place(self, event: Any) -> None:
        """Check a value by its position: top level, key, or other."""
        if not self._open:
            found = _KINDS.get(type(event))
            is_empty = isinstance(event, yaml.ScalarEvent) and not event.value
            if found != self._kind and not is_empty:
                raise _fault(event, f"begins a {found}, but the whole text must be a {self._kind}")
            return
        parent = self._open[-1]
        if parent.keys is None:
            return
        if parent.is_at_key:
            self._key(event, parent.keys)
        parent.is_at_key = not parent.is_at_key

    def _key(self, event: Any, keys: dict[str, int]) -> None:
        if isinstance(event, yaml.CollectionStartEvent):
            raise _fault(event, 'has {…} or […] as a key: put quotes around it ("{{ … }}")')
        if not isinstance(event, yaml.ScalarEvent) or event.value == _MERGE:
            return
        line = event.start_mark.line + 1
        if event.value != event.value.strip() or not event.value.isprintable():
            code = next(
                f"U+{ord(c):04X}" for c in event.value if c.isspace() or not c.isprintable()
            )
            raise _fault(
                event,
                f"has the character {code} in a key, which looks like a space or is invisible: "
                "delete it",
            )
        if event.value in keys:
            name = event.value[:40]
            raise YamlFault(
                f"line {keys[event.value]}: {name!r} is repeated in line {line}, and only the "
                "last one counts: merge them"
            )
        keys[event.value] = line


def _fault(event: Any, reason: str) -> YamlFault:
    return YamlFault(f"line {event.start_mark.line + 1} {reason}")


def _reason(text: str, error: Any) -> str:
    """Return the line and reason of a parser's error, or the wrong character of an indentation."""
    mark = error.problem_mark or error.context_mark
    lines = text.split("\n")
    line = lines[mark.line] if mark.line < len(lines) else ""
    indent = line[: len(line) - len(line.lstrip())].strip(" ")
    if indent:
        what = "a tab" if indent[0] == "\t" else f"U+{ord(indent[0]):04X}, which looks like a space"
        return f"line {mark.line + 1} is indented by {what}: YAML allows only spaces"
    start = error.context_mark
    since = (
        f" ({error.context} starting at line {start.line + 1})" if start and error.context else ""
    )
    return (
        f"line {mark.line + 1} is not valid YAML: "
        f"{error.problem}{since}{lookalike(line, mark.line + 1)}"
    )
