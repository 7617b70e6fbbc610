"""Checks declared fields against their shape, and finds all errors at once."""

from __future__ import annotations

import difflib
import math
import re
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any

from msgspec import Struct

from .shapes import FieldPath, Shape, pointer_of

_TYPES: dict[str, tuple[tuple[type, ...], str]] = {
    "string": ((str,), "text (put it in quotes)"),
    "integer": ((int,), "a whole number"),
    "number": ((int, float), "a number"),
    "boolean": ((bool,), "true or false"),
    "array": ((list,), "a list"),
    "map": ((dict,), "a mapping of keys to values"),
    "object": ((dict,), "a mapping of fields to values"),
}
_SIZES = {"Length": "characters", "Items": "items", "Properties": "entries"}


class InvalidField(Struct, frozen=True):
    """An error in declared fields. The message never contains the value."""

    path: FieldPath
    message: str

    @property
    def pointer(self) -> str:
        return pointer_of(self.path)


def field_errors(value: Any, shape: Shape, path: FieldPath = ()) -> Iterator[InvalidField]:
    """Yield the errors of a value and of everything in it."""
    if shape.type == "any" or (value is None and shape.nullable):
        return
    types, expected = _TYPES[shape.type]
    if type(value) not in types or (isinstance(value, float) and not math.isfinite(value)):
        yield InvalidField(path, f"must be {expected}")
        return
    if shape.choices and value not in shape.choices:
        yield InvalidField(path, f"must be one of: {', '.join(map(str, shape.choices))}")
    elif shape.limits and (message := _broken_limit(value, shape)):
        yield InvalidField(path, message)
    if shape.type == "object":
        yield from _object_errors(value, shape, path)
    elif shape.item is not None:
        for key, item in value.items() if shape.type == "map" else enumerate(value):
            if shape.key is not None:
                yield from field_errors(key, shape.key, (*path, key))
            yield from field_errors(item, shape.item, (*path, key))


def nearest(word: str, known: Iterable[str]) -> str:
    """Return a hint with the known word that is most like a misspelled one, or with all of them."""
    words = sorted(known)
    longer = [other for other in words if other.startswith(f"{word}_")]
    found = longer or difflib.get_close_matches(word.lower(), words, n=1)
    return f"did you mean {found[0]}?" if found else f"known are {', '.join(words)}"


def _object_errors(value: dict[str, Any], shape: Shape, path: FieldPath) -> Iterator[InvalidField]:
    for name in shape.required:
        if name not in value:
            yield InvalidField((*path, name), "is required")
    for name, item in value.items():
        if name in shape.fields:
            yield from field_errors(item, shape.fields[name], (*path, name))
            continue
        parents = [parent for parent, inner in shape.fields.items() if name in inner.fields]
        hint = f"did you mean {parents[0]}.{name}?" if parents else nearest(name, shape.fields)
        yield InvalidField((*path, name), f"is unknown; {hint}")


def _broken_limit(value: Any, shape: Shape) -> str:
    for keyword, limit in shape.limits.items():
        if keyword == "pattern":
            # Python's $ would also accept a line feed at the end.
            if not re.search(limit[:-1] + r"\Z" if limit.endswith("$") else limit, value):
                return (
                    f"must be {shape.description}" if shape.description else f"must match {limit}"
                )
        elif keyword == "format":
            if parse_time(value) is None:
                return "must be a date and time with a zone, such as 2030-01-31T17:00:00Z"
        else:
            unit = _SIZES.get(keyword[3:])
            amount = len(value) if unit else value
            if amount < limit if keyword.startswith("min") else amount > limit:
                bound = f"at {'least' if keyword.startswith('min') else 'most'} {limit}"
                return f"must have {bound} {unit}" if unit else f"must be {bound}"
    return ""


def parse_time(text: str) -> datetime | None:
    """Return a time with a zone, or None for any other text."""
    try:
        time = datetime.fromisoformat(text.upper())
    except ValueError:
        return None
    return time if time.tzinfo else None
