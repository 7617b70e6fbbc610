"""Gives values the types of their fields, where a file or a variable leaves the type open."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any

from .shapes import Shape

_BOOLEANS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
_INTEGER = re.compile(r"[-+]?(0|[1-9][0-9]{0,17})")
_NUMBER = re.compile(r"[-+]?[0-9]{1,18}(\.[0-9]*)?")


def from_text(text: str, shape: Shape) -> Any:
    """Return the number or truth value that a text means for a field, or else the text."""
    if shape.type == "boolean":
        return _BOOLEANS.get(text.lower(), str(text))
    if shape.type in ("integer", "number") and _INTEGER.fullmatch(text):
        return int(text)
    return float(text) if shape.type == "number" and _NUMBER.fullmatch(text) else str(text)


def converted(value: Any, shape: Shape | None) -> Any:
    """Return a value with numbers and texts as its fields have them; ``validate`` finds the rest.

    A truth value does not become text: nobody knows whether it was written as yes, on or true.
    """
    if shape is None:
        return value
    if isinstance(value, dict):
        return {str(key): converted(item, shape.at(key)) for key, item in value.items()}
    if isinstance(value, list):
        return [converted(item, shape.item) for item in value]
    if isinstance(value, str):
        return from_text(value, shape)
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    return format(Decimal(str(value)), "f") if is_number and shape.type == "string" else value
