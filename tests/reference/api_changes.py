"""Compares two releases' OpenAPI documents, as a client generated from the older one meets them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from controlplane.api.schema import KNOWN_VALUES, Schema


class ApiChanges:
    """``breaks`` says what fails such a client. ``new_values`` are those of open enums."""

    def __init__(self, old: Schema, new: Schema) -> None:
        self._old, self._new = old["components"]["schemas"], new["components"]["schemas"]
        self._compared: set[tuple[str, bool]] = set()
        self.new_values: set[str] = set()
        self.breaks = sorted(set(self._operations(old["paths"], new["paths"])))

    def _operations(self, old: Schema, new: Schema) -> Iterator[str]:
        for path, methods in old.items():
            for method, operation in methods.items():
                place, present = f"{method.upper()} {path}", new.get(path, {}).get(method)
                if present is None:
                    yield f"{place} is gone"
                    continue
                for is_request in (True, False):
                    schemas = _schemas(present, is_request)
                    for name, schema in _schemas(operation, is_request).items():
                        yield from self._compare(
                            f"{place} {name}", schema, schemas.get(name), is_request
                        )

    def _compare(self, place: str, old: Any, new: Any, is_request: bool) -> Iterator[str]:
        if not isinstance(old, dict):
            return
        if not isinstance(new, dict):
            yield f"{place} is gone"
            return
        before, after = _choices(old), _choices(new)
        if is_request:
            yield from (f"{place} no longer takes {kind}" for kind in before.keys() - after.keys())
        else:
            added = after.keys() - before.keys()
            # Another kind of object comes only with a new option, or a new kind of operation.
            if any(kind in self._old for kind in before.keys() & after.keys()):
                added -= self._new.keys()
            yield from (f"{place} may now be {kind}" for kind in added)
        for kind in before.keys() & after.keys():
            if "$ref" not in before[kind]:
                yield from self._contents(place, before[kind], after[kind], is_request)
            elif (kind, is_request) not in self._compared:
                self._compared.add((kind, is_request))
                yield from self._contents(kind, self._old[kind], self._new[kind], is_request)

    def _contents(self, place: str, old: Schema, new: Schema, is_request: bool) -> Iterator[str]:
        before, after = set(old.get("required", ())), set(new.get("required", ()))
        if is_request:
            yield from (f"{place}.{field} is now required" for field in after - before)
            lost = _values(old) - _values(new) if "enum" in new else set()
            yield from (f"{place} no longer takes {value!r}" for value in lost)
        else:
            yield from (f"{place}.{field} may now be missing" for field in before - after)
            added = _values(new) - _values(old)
            if "enum" in old and not _values(new):
                yield f"{place} may now have any value"
            elif "enum" in old:
                yield from (f"{place} has the new value {value!r}" for value in added)
            elif KNOWN_VALUES in old:
                self.new_values |= set(map(str, added))
        fields = new.get("properties", {})
        for field, schema in old.get("properties", {}).items():
            yield from self._compare(f"{place}.{field}", schema, fields.get(field), is_request)
        for key in ("items", "additionalProperties"):
            yield from self._compare(f"{place}[]", old.get(key), new.get(key), is_request)


def _schemas(operation: Schema, is_request: bool) -> dict[str, Schema]:
    """Return the schemas of an operation's parameters and bodies, or of its responses."""
    messages = {"body": operation.get("requestBody", {})} if is_request else operation["responses"]
    parameters = operation["parameters"] if is_request else ()
    return {parameter["name"]: parameter["schema"] for parameter in parameters} | {
        f"{name} {media_type}": content.get("schema", {})
        for name, message in messages.items()
        for media_type, content in message.get("content", {}).items()
    }


def _choices(schema: Schema) -> dict[str, Schema]:
    """Return the alternatives of a schema by their names or types."""
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        return {kind: inner for choice in choices for kind, inner in _choices(choice).items()}
    if "$ref" in schema:
        return {schema["$ref"].rpartition("/")[2]: schema}
    if "enum" in schema:
        return {"string" if isinstance(schema["enum"][0], str) else "integer": schema}
    return {schema.get("type", "anything"): schema}


def _values(schema: Schema) -> set[str | int]:
    return set(schema.get("enum") or schema.get(KNOWN_VALUES, ()))
