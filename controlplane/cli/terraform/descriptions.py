"""Describes each argument, for editors and for the manual's reference."""

from __future__ import annotations

import json

from sdk.objects import Kind, Shape
from sdk.objects.shapes import FieldPath
from sdk.objects.vms import HOT_PLUG_PORTS


def description(kind: Kind, path: FieldPath, shape: Shape) -> str:
    """Return an argument's meaning, values and default, and what a change of it does."""
    if path[0] not in kind.shape.fields:
        return shape.description
    # An object is compared field by field, and a list as a whole.
    note = "" if shape.type == "object" else kind.change_note(path)
    return " ".join(
        filter(None, (shape.meaning, _values(shape), _default(kind, path, shape), note))
    )


def _values(shape: Shape) -> str:
    element = shape.item or shape
    if element.choices:
        return f"One of {', '.join(f'`{choice}`' for choice in element.choices)}."
    if {"minimum", "maximum"} <= element.limits.keys():
        return f"From {element.limits['minimum']:,} to {element.limits['maximum']:,}."
    return ""


def _default(kind: Kind, path: FieldPath, shape: Shape) -> str:
    default = shape.default
    if default is None and kind.name == "vm" and (shown := kind.view.at(*path)):
        # The request leaves its spec to the template, and then to the defaults of the view.
        default = HOT_PLUG_PORTS if path == ("spec", "hot_plug_ports") else shown.default
    if shape.type == "object" or default in (None, "", [], {}):
        return ""
    return f"Default: `{json.dumps(default)}`."
