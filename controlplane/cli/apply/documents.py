"""Parses YAML, JSON and TOML files into plain values, and finds the line of a value."""

from __future__ import annotations

import datetime
import json
import re
import tomllib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial
from typing import Any, NamedTuple

import yaml
from msgspec import Struct

from sdk.objects.shapes import FieldPath
from shared.text.documents import lookalike

# 2,000 large VMs have a tenth of this. Aliases count with their content, so they cannot multiply.
VALUES_MAX = 2_000_000
# Four times the largest file. Each alias of a text is copied into plans and requests.
CHARACTERS_MAX = 32 * 2**20
# The deepest valid object has six levels.
DEPTH_MAX = 32
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_TOML_TABLE = re.compile(r"\s*(\[\[?)([^\]\[]+)\]\]?\s*(#.*)?")
_TOML_KEY = re.compile(r"""\s*((?:[\w-]+|"[^"]*"|\.| )+?)\s*=""")


class Plain(str):
    """A YAML scalar without quotes. Its field decides its type, so ``22:00`` stays text."""


class Document(Struct, frozen=True):
    """The values of a file, as a list: YAML can have several. ``line_of`` takes a path in it."""

    values: list[Any]
    line_of: Callable[[FieldPath], int]


class BadSyntax(Exception):
    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


def parse_yaml(text: str) -> Document:
    """Raises BadSyntax."""
    builder = _Builder()
    try:
        for event in yaml.parse(text, Loader=_LOADER):
            builder.take(event)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        line = mark.line + 1 if mark else text.count("\n", 0, getattr(error, "position", 0)) + 1
        is_tab = "\t" in "".join(text.split("\n")[line - 1 : line])
        cause = getattr(error, "problem", None) or getattr(error, "reason", "")
        hint = "; indent with spaces, not tabs" if is_tab else lookalike(text)
        raise BadSyntax(line, f"is not YAML: {cause}{hint}") from error
    return Document(builder.root, partial(_line_in_tree, builder.root))


def parse_json(text: str) -> Document:
    """Raises BadSyntax."""

    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        fields = dict(pairs)
        if len(fields) < len(pairs):
            parse_yaml(text.replace("\t", " "))  # raises with the key and its line
            raise BadSyntax(1, "an object has a key twice")
        return fields

    @cache
    def lines() -> Callable[[FieldPath], int]:
        with suppress(BadSyntax):  # Nearly all JSON is YAML, whose parser reports lines.
            return parse_yaml(text.replace("\t", " ")).line_of
        return lambda _: 1

    def line_of(path: FieldPath) -> int:
        return lines()(path)

    try:
        return Document([json.loads(text, object_pairs_hook=unique)], line_of)
    except json.JSONDecodeError as error:
        raise BadSyntax(error.lineno, f"is not JSON: {error.msg}{lookalike(text)}") from error
    except (RecursionError, ValueError) as error:
        raise BadSyntax(1, "is nested too deeply, or has a number that is too long") from error


def parse_toml(text: str) -> Document:
    """Raises BadSyntax."""
    try:
        table = _with_text_dates(tomllib.loads(text))
    except (ValueError, RecursionError) as error:
        found = re.search(r" \(at line (\d+), column \d+\)", str(error))
        line = int(found[1]) if found else text.rstrip().count("\n") + 1
        cause = str(error).partition(" (at ")[0]
        raise BadSyntax(line, f"is not TOML: {cause}{lookalike(text)}") from error
    lines = cache(lambda: dict(reversed(list(_toml_lines(text)))))

    def line_of(path: FieldPath) -> int:
        prefixes = (path[1:end] for end in range(len(path), 0, -1))
        return next((lines()[prefix] for prefix in prefixes if prefix in lines()), 1)

    return Document([table], line_of)


PARSERS = {".yaml": parse_yaml, ".yml": parse_yaml, ".json": parse_json, ".toml": parse_toml}


class _Mapping(dict[str, Any]):
    __slots__ = ("key", "lines", "merged")

    def __init__(self) -> None:
        self.lines: dict[str | int, int] = {}
        self.key: str | None = None
        self.merged: set[str] = set()


class _Sequence(list[Any]):
    __slots__ = ("lines",)

    def __init__(self) -> None:
        self.lines: dict[str | int, int] = {}


class _Size(NamedTuple):
    """An amount of content, in which each alias counts with what it stands for."""

    values: int = 0
    characters: int = 0


class _Builder:
    """Builds values from the events of a YAML parser. It runs no constructor of any tag."""

    def __init__(self) -> None:
        self.root = _Sequence()
        self._open: list[_Mapping | _Sequence] = [self.root]
        self._starts: list[tuple[Any, _Size]] = []
        self._anchors: dict[str, tuple[Any, _Size]] = {}
        self._total = _Size()

    def take(self, event: Any) -> None:
        kind = type(event)
        if kind is yaml.ScalarEvent:
            text = event.value if event.style or event.tag else Plain(event.value)
            self._complete(event, text, _Size(1, len(text)))
        elif kind in (yaml.MappingStartEvent, yaml.SequenceStartEvent):
            if len(self._open) > DEPTH_MAX:
                raise BadSyntax(_line(event), f"has more than {DEPTH_MAX} nested levels")
            self._open.append(_Mapping() if kind is yaml.MappingStartEvent else _Sequence())
            self._starts.append((event, self._total))
        elif kind in (yaml.MappingEndEvent, yaml.SequenceEndEvent):
            start, before = self._starts.pop()
            total, self._total = self._total, before
            size = _Size(total.values - before.values + 1, total.characters - before.characters)
            self._complete(start, self._open.pop(), size)
        elif kind is yaml.AliasEvent:
            if event.anchor not in self._anchors:
                raise BadSyntax(_line(event), "has an alias without an anchor: put text in quotes")
            self._add(_line(event), *self._anchors[event.anchor])

    def _complete(self, event: Any, value: Any, size: _Size) -> None:
        if event.tag not in (None, "tag:yaml.org,2002:str"):
            raise BadSyntax(_line(event), "has a YAML tag (!…), which is not supported")
        if event.anchor:
            self._anchors[event.anchor] = (value, size)
        self._add(_line(event), value, size)

    def _add(self, line: int, value: Any, size: _Size) -> None:
        total = self._total
        self._total = total = _Size(total.values + size.values, total.characters + size.characters)
        if total.values > VALUES_MAX:
            raise BadSyntax(line, f"has more than {VALUES_MAX:,} values")
        if total.characters > CHARACTERS_MAX:
            message = f"has more than {CHARACTERS_MAX:,} characters with its aliases expanded"
            raise BadSyntax(line, f"{message}: shorten the repeated text")
        parent = self._open[-1]
        if isinstance(parent, _Sequence):
            parent.lines[len(parent)] = line
            parent.append(value)
        elif parent.key is None:
            if not isinstance(value, str):
                raise BadSyntax(line, "has a key that is not text: put {{ and [ in quotes")
            if value in parent and value not in parent.merged:
                raise BadSyntax(line, f"has the key {value!r} twice; is a --- or a - missing?")
            parent.key = str(value)
            parent.merged.discard(value)
            parent.lines[parent.key] = line
        else:
            key, parent.key = parent.key, None
            if key == "<<":
                _merge(parent, value, line)
            else:
                parent[key] = value


def _merge(parent: _Mapping, value: Any, line: int) -> None:
    for source in value if isinstance(value, list) else [value]:
        if not isinstance(source, _Mapping):
            raise BadSyntax(line, "<< needs a mapping, or a list of mappings")
        for key in [key for key in source if key not in parent]:
            parent[key], parent.lines[key] = source[key], source.lines[key]
            parent.merged.add(key)


def _line(event: Any) -> int:
    return int(event.start_mark.line) + 1


def _line_in_tree(value: Any, path: FieldPath) -> int:
    """Return the line of a value or, if it is missing, of its nearest parent."""
    line = 1
    for part in path:
        if part not in getattr(value, "lines", ()):
            break
        line, value = value.lines[part], value[part]
    return line


def _toml_lines(text: str) -> Iterator[tuple[FieldPath, int]]:
    """Yield the path and line of each table and key; tomllib reports none."""
    counts: dict[FieldPath, int] = {}
    table: FieldPath = ()
    for number, line in enumerate(text.split("\n"), start=1):
        if header := _TOML_TABLE.fullmatch(line):
            *parents, last = _toml_parts(header[2])
            table = ()
            for part in parents:
                table = (*table, part)
                table = (*table, counts[table] - 1) if table in counts else table
            table = (*table, last)
            yield table, number
            if header[1] == "[[":
                counts[table] = counts.get(table, 0) + 1
                table = (*table, counts[table] - 1)
                yield table, number
        elif key := _TOML_KEY.match(line):
            yield (*table, *_toml_parts(key[1])), number


def _toml_parts(key: str) -> list[str]:
    return [part.strip('"') for part in re.findall(r'"[^"]*"|[\w-]+', key)] or [""]


def _with_text_dates(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_text_dates(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_with_text_dates(item) for item in value]
    return value.isoformat() if isinstance(value, datetime.date | datetime.time) else value
