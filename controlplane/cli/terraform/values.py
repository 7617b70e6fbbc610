"""Converts between Terraform's values and the API's JSON.

A Terraform object has every attribute of its type, with null for those that are not set. Any value
can be unknown until the apply. A number that a float cannot hold exactly travels as text.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import msgpack

from sdk.objects.shapes import FieldPath, Shape, pointer_of, value_at

# Other extension types are unknown values with constraints, such as "not null".
UNKNOWN = msgpack.ExtType(0, b"\0")
# Larger than any size or count, so that an unknown number never looks like a reduction.
_STAND_IN_NUMBER = 2**53


def is_unknown(value: Any) -> bool:
    return isinstance(value, msgpack.ExtType)


def unknown_paths(value: Any, path: FieldPath = ()) -> Iterator[FieldPath]:
    if is_unknown(value):
        yield path
    elif isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from unknown_paths(item, (*path, key))


def overlap(first: FieldPath, second: FieldPath) -> bool:
    """Return whether two paths are equal, or one leads into the other."""
    return first[: len(second)] == second[: len(first)]


def from_json(value: Any, shape: Shape) -> Any:
    """Return JSON as a Terraform value. What another release has in another form becomes null."""
    if value is None:
        return None
    if shape.type == "any":
        return value if isinstance(value, str) else json.dumps(value)
    if shape.type == "object" and isinstance(value, dict):
        return {name: from_json(value.get(name), inner) for name, inner in shape.fields.items()}
    if shape.type == "map" and shape.item and isinstance(value, dict):
        return {key: from_json(item, shape.item) for key, item in value.items()}
    if shape.type == "array" and shape.item and isinstance(value, list):
        return [from_json(item, shape.item) for item in value]
    if isinstance(value, dict | list) or shape.type in ("object", "map", "array"):
        return None
    # As text, 1.1 equals the 1.1 of a configuration, which has more than a float's precision.
    return repr(value) if isinstance(value, float) else value


def to_json(value: Any, shape: Shape, prior: Any = None, path: FieldPath = ()) -> Any:
    """Return a Terraform value as JSON, without the attributes that are null.

    An unknown value becomes one that differs from ``prior``, so that a comparison finds the worst
    that it can cause.
    """
    if is_unknown(value):
        return _stand_in(shape, value_at(prior, path), path)
    if isinstance(value, dict) and shape.type == "object":
        return {
            name: to_json(value[name], inner, prior, (*path, name))
            for name, inner in shape.fields.items()
            if value.get(name) is not None
        }
    if isinstance(value, dict) and shape.item:
        return {key: to_json(item, shape.item, prior, (*path, key)) for key, item in value.items()}
    if isinstance(value, list) and shape.item:
        return [to_json(item, shape.item, prior, (*path, at)) for at, item in enumerate(value)]
    if isinstance(value, str) and shape.type in ("integer", "number", "any"):
        return json.loads(value)
    return value


def _stand_in(shape: Shape, prior: Any, path: FieldPath) -> Any:
    if shape.type == "object":
        return {
            name: _stand_in(inner, value_at(prior, (name,)), (*path, name))
            for name, inner in shape.fields.items()
        }
    if shape.item is not None:
        item = _stand_in(shape.item, None, (*path, 0))
        return [item] if shape.type == "array" else {"(unknown)": item}
    if shape.type in ("integer", "number"):
        return _STAND_IN_NUMBER
    return not prior if shape.type == "boolean" else f"(unknown {pointer_of(path)})"


def resolve_unknowns(planned: Any, actual: Any) -> Any:
    """Return a planned value with the actual ones for its unknown parts.

    Terraform rejects a result that differs from the plan in any other part.
    """
    if is_unknown(planned):
        return actual
    if isinstance(planned, dict):
        return {
            name: resolve_unknowns(value, value_at(actual, (name,)))
            for name, value in planned.items()
        }
    return planned


def overlay(base: Any, top: Any, shape: Shape) -> Any:
    """Return JSON with the fields of ``top`` over those of ``base``; lists and maps are whole."""
    if shape.type != "object" or not (isinstance(base, dict) and isinstance(top, dict)):
        return top
    known = shape.fields.keys() & top.keys()
    return base | {name: overlay(base.get(name), top[name], shape.fields[name]) for name in known}
