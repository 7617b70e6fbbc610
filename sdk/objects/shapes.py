"""Describes the fields of each kind of object, as generated from the API's types."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec import Struct

# A JSON object: declared fields, a request body or a view.
Fields = dict[str, Any]
# The place of a value in such an object: keys and list indexes.
FieldPath = tuple[str | int, ...]


class Shape(Struct, frozen=True, kw_only=True):
    """The type of a value. An ``object`` has ``fields``; an ``array`` and a ``map`` have ``item``.

    ``limits`` are keywords of JSON Schema. ``default`` is None if there is none. ``meaning``
    explains a field of a request to users; ``description`` is that of its type.
    """

    type: Literal["string", "integer", "number", "boolean", "array", "map", "object", "any"]
    nullable: bool = False
    default: Any = None
    description: str = ""
    meaning: str = ""
    choices: tuple[Any, ...] = ()
    limits: dict[str, Any] = {}
    required: tuple[str, ...] = ()
    fields: dict[str, Shape] = {}
    key: Shape | None = None
    item: Shape | None = None

    def at(self, *path: str | int) -> Shape | None:
        """Return the shape of a nested value, or None if there is no such field."""
        shape: Shape | None = self
        for part in path:
            shape = shape and (shape.item or shape.fields.get(str(part)))
        return shape


class ApiKind(Struct, frozen=True, kw_only=True):
    """A collection of the API. ``dry_runs`` are the methods that have a dry run."""

    name: str
    secrets: frozenset[str]
    dry_runs: frozenset[str]
    request: Shape
    patch: Shape | None
    view: Shape


def load_api_kinds() -> list[ApiKind]:
    content = Path(__file__).with_name("kinds.json").read_bytes()
    return msgspec.json.decode(content, type=list[ApiKind])


def pointer_of(path: FieldPath) -> str:
    """Return a path as a JSON pointer (RFC 6901)."""
    return "".join("/" + str(part).replace("~", "~0").replace("/", "~1") for part in path)


def value_at(value: Any, path: FieldPath) -> Any:
    """Return a nested value; None if it or one of its parents is missing."""
    for part in path:
        if isinstance(value, list):
            value = value[part] if isinstance(part, int) and part < len(value) else None
        else:
            value = value.get(part) if isinstance(value, dict) else None
    return value


def set_at(fields: Fields, path: FieldPath, value: Any) -> None:
    """Set a nested field, and create the objects above it."""
    for part in path[:-1]:
        fields = fields.setdefault(str(part), {})
    fields[str(path[-1])] = value


def without(fields: Fields, *names: str) -> Fields:
    return {name: value for name, value in fields.items() if name not in names}


def projected(value: Any, shape: Shape) -> Any:
    """Return a value without the fields that its shape lacks."""
    if isinstance(value, list) and shape.item is not None:
        return [projected(item, shape.item) for item in value]
    if isinstance(value, dict) and shape.type == "object":
        known = shape.fields
        return {name: projected(value[name], known[name]) for name in known if name in value}
    return value
