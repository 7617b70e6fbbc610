"""Builds JSON Schemas from the Structs, to check requests and for the OpenAPI document.

Schemas of requests are strict: no unknown fields, and no enum value ``unknown``. Schemas of answers
are open, because a newer release may add fields, and values of enums.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from msgspec import Struct

Schema = dict[str, Any]

# OpenEnum decodes unknown values to this one; clients must not send it.
_UNKNOWN = "unknown"
# Lists the values of an open enum. Generators ignore it, so their clients accept any value.
KNOWN_VALUES = "x-extensible-enum"


def components(kinds: Iterable[type[Struct]], ref_template: str) -> dict[str, Schema]:
    """Return the schemas of Structs and of all their parts, by name."""
    _, found = msgspec.json.schema_components(list(kinds), ref_template=ref_template)
    return found


def input_components(kinds: Iterable[type[Struct]], ref_template: str) -> dict[str, Schema]:
    """Return strict schemas: without unknown fields and without the enum value ``unknown``."""
    found = components(kinds, ref_template)
    for schema in found.values():
        if "properties" in schema:
            schema["additionalProperties"] = False
        if "enum" in schema:
            schema["enum"] = [value for value in schema["enum"] if value != _UNKNOWN]
    return found


def input_schema(kind: type[Struct]) -> Schema:
    """Return one self-contained strict schema."""
    found = input_components([kind], "#/$defs/{name}")
    return {"$ref": f"#/$defs/{kind.__name__}", "$defs": found}


def open_enums(schemas: dict[str, Schema]) -> None:
    """Make each enum a string or an integer with known values, except the tags of a union."""
    parts = [part for schema in schemas.values() for part in _parts(schema)]
    tags = {
        id(schemas[ref.rpartition("/")[2]]["properties"][union["propertyName"]])
        for part in parts
        if (union := part.get("discriminator"))
        for ref in union["mapping"].values()
    }
    for part in parts:
        if "enum" in part and id(part) not in tags:
            values = part[KNOWN_VALUES] = part.pop("enum")
            part["type"] = "string" if isinstance(values[0], str) else "integer"
            known = f"Known values: {', '.join(map(str, values))}. Later releases may add others."
            part["description"] = f"{part.get('description', '')}\n\n{known}".lstrip()


def _parts(schema: Schema) -> Iterator[Schema]:
    """Yield a schema and those within it, without following references."""
    yield schema
    inner = [schema.get(key) for key in ("items", "additionalProperties", "propertyNames")]
    inner += [*schema.get("anyOf", ()), *schema.get("prefixItems", ())]
    for part in (*inner, *schema.get("properties", {}).values()):
        if isinstance(part, dict):
            yield from _parts(part)
