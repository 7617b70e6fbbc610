"""Checks plain values against the JSON Schemas of ``schema.py``, and names every fault.

It knows only the keywords that msgspec generates for our requests; a test lists them.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator
from datetime import datetime
from typing import Annotated, Any

import msgspec

from controlplane.api.schema import Schema
from shared.errors import FieldError

Path = tuple[str | int, ...]

_POINTER_MAX = 200
# 2.0 is no integer, as for msgspec's decoder.
_TYPES: dict[str, tuple[type, ...]] = {
    "null": (type(None),),
    "boolean": (bool,),
    "integer": (int,),
    "number": (int, float),
    "string": (str,),
    "array": (list,),
    "object": (dict,),
}
# The type whose size each keyword limits, and the unit.
_SIZES: dict[str, tuple[type, str]] = {
    "minLength": (str, "characters"),
    "maxLength": (str, "characters"),
    "minItems": (list, "items"),
    "maxItems": (list, "items"),
    "minProperties": (dict, "entries"),
    "maxProperties": (dict, "entries"),
}
_DATE = "must be a date and time with a zone, such as 2030-01-31T17:00:00Z"


def faults_of(document: Any, schema: Schema) -> Iterator[FieldError]:
    """Yield the faults of a document; ``schema`` is self-contained."""
    return _Checker(schema["$defs"]).faults(document, schema, ())


def pointer(path: Path) -> str:
    """Return a JSON pointer (RFC 6901), cut if it is very long."""
    parts = (str(part).replace("~", "~0").replace("/", "~1") for part in path)
    whole = "".join(f"/{part}" for part in parts)
    return whole if len(whole) <= _POINTER_MAX else whole[:_POINTER_MAX] + "…"


class _Checker:
    def __init__(self, definitions: dict[str, Schema]) -> None:
        self._definitions = definitions

    def faults(self, value: Any, schema: Schema, path: Path) -> Iterator[FieldError]:
        for keyword, rule in schema.items():
            if keyword == "$ref":
                yield from self.faults(value, self._definitions[rule.rpartition("/")[2]], path)
            elif keyword == "anyOf":
                # The only choice is that of an optional value, between its type and null.
                yield from () if value is None else self.faults(value, rule[0], path)
            elif (fault := _fault(keyword, value, schema)) is not None:
                yield FieldError(pointer(path), *fault)
            elif isinstance(value, dict):
                yield from self._of_object(keyword, value, schema, path)
            elif isinstance(value, list) and keyword == "items":
                for index, item in enumerate(value):
                    yield from self.faults(item, rule, (*path, index))

    def _of_object(
        self, keyword: str, value: dict[str, Any], schema: Schema, path: Path
    ) -> Iterator[FieldError]:
        rule = schema[keyword]
        if keyword == "properties":
            for name in filter(value.__contains__, rule):
                yield from self.faults(value[name], rule[name], (*path, name))
        elif keyword == "required":
            for name in rule:
                if name not in value:
                    yield FieldError(pointer((*path, name)), "missing", "is required")
        elif keyword == "propertyNames":
            for name in value:
                yield from self.faults(name, rule, (*path, name))
        elif keyword == "additionalProperties":
            known = schema.get("properties", ())
            for name in (name for name in value if name not in known):
                if rule is False:
                    yield FieldError(pointer((*path, name)), "unknown_field", "is unknown")
                else:
                    yield from self.faults(value[name], rule, (*path, name))


def _fault(keyword: str, value: Any, schema: Schema) -> tuple[str, str] | None:
    """Return the code and message if a value itself violates a keyword."""
    rule, kind = schema[keyword], type(value)
    if keyword == "type" and kind not in _TYPES[rule]:
        return "wrong_type", f"must be of type {rule}"
    if keyword == "enum" and not any(type(choice) is kind and choice == value for choice in rule):
        return "not_allowed", f"must be one of: {', '.join(map(str, rule))}"
    if keyword in _SIZES and kind is _SIZES[keyword][0]:
        return _fault_of_size(keyword, len(value), rule)
    if keyword == "minimum" and kind in (int, float) and value < rule:
        return "too_small", f"must be at least {rule}"
    if keyword == "maximum" and kind in (int, float) and value > rule:
        return "too_large", f"must be at most {rule}"
    return _fault_of_text(keyword, value, schema) if kind is str else None


def _fault_of_size(keyword: str, size: int, limit: int) -> tuple[str, str] | None:
    unit = _SIZES[keyword][1]
    if keyword.startswith("min"):
        return ("too_short", f"must have at least {limit} {unit}") if size < limit else None
    return ("too_long", f"must have at most {limit} {unit}") if size > limit else None


def _fault_of_text(keyword: str, text: str, schema: Schema) -> tuple[str, str] | None:
    rule = schema[keyword]
    if keyword == "pattern" and not _compiled(rule).search(text):
        described = schema.get("description")
        return "bad_format", f"must be {described}" if described else f"must match {rule}"
    if keyword == "format" and rule == "date-time":
        try:
            msgspec.convert(text, Annotated[datetime, msgspec.Meta(tz=True)])
        except msgspec.ValidationError:
            return "bad_format", _DATE
    return None


@functools.cache
def _compiled(pattern: str) -> re.Pattern[str]:
    """Compile a pattern by ECMA's rules: Python's ``$`` would also accept a newline at the end."""
    return re.compile(re.sub(r"\$$", r"\\Z", pattern))
