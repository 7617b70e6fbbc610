"""Renders ``sdk/objects/kinds.json``: the kinds that users can declare, from the route table.

A kind is a collection whose objects can be created, read and deleted.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from controlplane.api.route import BASE, Route
from controlplane.api.schema import Schema, components, input_components
from controlplane.registry import ROUTES
from controlplane.services.schemas.requests import DryRunQuery
from controlplane.services.schemas.views import VmView
from tests.reference.field_meanings import add_meanings

# Imports and maintenance runs are jobs with an end. A cloud's limits guard against automation.
# Cells and peers are made with tokens that work once, and a recovery plan needs a peer.
NOT_OBJECTS = frozenset(
    {"cells", "clouds", "imports", "maintenance-runs", "peers", "recovery-plans"}
)
LIMITS = (
    *("minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems"),
    *("minProperties", "maxProperties", "pattern", "format"),
)


def render() -> str:
    """Return the whole file."""
    return f"{_indented(list(_kinds()), 0)}\n"


def _kinds() -> Iterator[dict[str, Any]]:
    for create in ROUTES:
        collection = create.path.removeprefix(f"{BASE}/")
        if create.method != "POST" or "/" in collection or collection in NOT_OBJECTS:
            continue
        item = {route.method: route for route in ROUTES if _is_item(route, create)}
        if "GET" not in item or "DELETE" not in item:
            continue
        view, patch = item["GET"].view, item.get("PATCH")
        assert view is not None
        assert create.view is not None
        # The answer to a creation may add a secret to the view.
        view = create.view if issubclass(create.view, view) else view
        request = _shape_of(create.body, input_components)
        changes = None if patch is None else _shape_of(patch.body, input_components)
        # The types of a VM's view explain its spec, for templates too.
        explaining = VmView if collection == "templates" else view
        others = [changes or {}, _shape_of(explaining, input_components)]
        add_meanings(collection.removesuffix("s"), request, others)
        add_meanings(collection.removesuffix("s"), changes or {}, [], request.get("fields", ()))
        shown = _shape_of(view, components)
        shown["fields"].pop("notes", None)  # Only the dry run of a deletion has any.
        yield {
            "name": collection.removesuffix("s"),
            "secrets": sorted(create.secrets),
            "dry_runs": [
                r.method for r in (create, patch, item["DELETE"]) if r and _has_dry_run(r)
            ],
            "request": request,
            "patch": changes,
            "view": shown,
        }


def _is_item(route: Route, create: Route) -> bool:
    parent, _, last = route.path.rpartition("/")
    return parent == create.path and last.startswith("{")


def _has_dry_run(route: Route) -> bool:
    return issubclass(route.query, DryRunQuery)


def _shape_of(struct: type[Struct], find_schemas: Any) -> dict[str, Any]:
    schemas = find_schemas([struct], "{name}")
    return _shape(schemas[struct.__name__], schemas, is_request=find_schemas is input_components)


def _shape(schema: Schema, schemas: dict[str, Schema], *, is_request: bool) -> dict[str, Any]:
    """Return a JSON Schema as a ``Shape`` of the SDK; only requests keep limits and texts."""
    choices = [choice for choice in schema.get("anyOf", ()) if choice.get("type") != "null"]
    nullable = len(choices) < len(schema.get("anyOf", ()))
    if len(choices) == 1:
        schema = {**choices[0], **schema}
    schema = {**schemas.get(schema.get("$ref", ""), {}), **schema}
    shape: dict[str, Any] = {"type": schema.get("type", "any")}
    if "enum" in schema:
        shape["type"] = "integer" if isinstance(schema["enum"][0], int) else "string"
    if nullable:
        shape["nullable"] = True
    if schema.get("default") not in (None, {}):
        shape["default"] = schema["default"]
    if is_request:
        limits = {name: schema[name] for name in LIMITS if name in schema}
        text = " ".join(schema.get("description", "").replace("``", "`").split())
        more = {"choices": schema.get("enum"), "limits": limits, "description": text}
        shape |= {name: value for name, value in more.items() if value}

    def part(inner: Schema) -> dict[str, Any]:
        return _shape(inner, schemas, is_request=is_request)

    if "properties" in schema:
        if is_request and schema["required"]:
            shape["required"] = schema["required"]
        shape["fields"] = {name: part(inner) for name, inner in schema["properties"].items()}
    elif shape["type"] == "object":
        shape |= {"type": "map", "item": part(schema.get("additionalProperties", {}))}
        if is_request and "propertyNames" in schema:
            shape["key"] = part({"type": "string", **schema["propertyNames"]})
    elif shape["type"] == "array":
        shape["item"] = part(schema.get("items") or {})
    return shape


def _indented(value: Any, depth: int) -> str:
    """Return JSON with one line for each field, so that a change is a readable diff."""
    flat = json.dumps(value, ensure_ascii=False)
    has_fields = isinstance(value, dict) and all(isinstance(v, dict) for v in value.values())
    if '"fields": {' not in flat and not (has_fields and value):
        return flat
    indent = " " * (depth + 1)
    if isinstance(value, list):
        lines, brackets = [_indented(item, depth + 1) for item in value], "[]"
    else:
        lines = [f'"{name}": {_indented(item, depth + 1)}' for name, item in value.items()]
        brackets = "{}"
    body = f",\n{indent}".join(lines)
    return f"{brackets[0]}\n{indent}{body}\n{indent[1:]}{brackets[1]}"
