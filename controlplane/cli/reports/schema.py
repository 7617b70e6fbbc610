"""Derives a GraphQL schema, with its resolvers, from the API's OpenAPI document.

Each paged list is a field of ``Query``. A field that names another object becomes that object, and
its own value moves to ``FIELD_ref``. Enums are strings, since later releases add values. Every
field is nullable, so that a list that cannot be read removes nothing else from the result.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Any

import graphql as gql

from controlplane.cli.core.client import BASE
from controlplane.cli.reports.lists import Lists, Row, value_at

Json = dict[str, Any]
Info = gql.GraphQLResolveInfo[Lists]

LONG = gql.GraphQLScalarType("Long", description="An integer of up to 64 bits.")
JSON = gql.GraphQLScalarType("JSON", description="A map, such as labels, or a value of any type.")
_SCALARS = {"string": gql.GraphQLString, "number": gql.GraphQLFloat, "boolean": gql.GraphQLBoolean}
# The list whose objects a field names. ``Type.field`` overrides ``field``; None is no join.
_JOINS: dict[str, str | None] = {
    **{kind: f"{kind}s" for kind in ("flavor", "image", "network", "node", "pool", "router")},
    **{kind: f"{kind}s" for kind in ("template", "tenant", "vault", "vm", "volume")},
    "floating_ip": "floating-ips",
    "ssh_keys": "ssh-keys",
    "vm_group": "vm-groups",
    "BackupView.plan": "backup-plans",
    "BackupView.target": "backup-targets",
    "MigrationView.destination": "nodes",
    "MigrationView.source": "nodes",
    "NicSpec.groups": "security-groups",
    "RouterView.networks": "networks",
    "RouterView.outside": "networks",
    # These name objects of other systems.
    "CephSource.pool": None,
    "PeerMigrationView.vm": None,
}
# Joins of nested fields that an object also has as its own.
_SHORTCUTS = {"VmView": {"node": ("status", "node")}}
# Parameters for paging and for shorter views.
_NOT_ARGUMENTS = ("limit", "cursor", "view")


def build_schema(document: Json) -> gql.GraphQLSchema:
    """Return the schema of an OpenAPI document; its resolvers need ``Lists`` as their context."""
    return _SchemaBuilder(document).build()


class _SchemaBuilder:
    def __init__(self, document: Json) -> None:
        self._schemas: dict[str, Json] = document["components"]["schemas"]
        self._types: dict[str, gql.GraphQLObjectType] = {}
        self._routes: dict[str, Json] = {}
        # By list: the name of its items' schema.
        self._items: dict[str, str] = {}
        for path, methods in document["paths"].items():
            name, route = path.removeprefix(f"{BASE}/"), methods.get("get", {})
            if "/" not in name and any(p["name"] == "cursor" for p in route.get("parameters", ())):
                page = route["responses"]["200"]["content"]["application/json"]["schema"]
                # The first of several views is the full one.
                page = self._schemas[_referred(page.get("anyOf", [page])[0])]
                self._routes[name] = route
                self._items[name] = _referred(page["properties"]["items"]["items"])

    def build(self) -> gql.GraphQLSchema:
        roots = {_identifier(name): self._root(name) for name in sorted(self._routes)}
        return gql.GraphQLSchema(gql.GraphQLObjectType("Query", roots))

    def _root(self, name: str) -> gql.GraphQLField:
        arguments = {"limit": gql.GraphQLArgument(gql.GraphQLInt, description="The first so many.")}
        for parameter in self._routes[name]["parameters"]:
            if parameter["in"] == "query" and parameter["name"] not in _NOT_ARGUMENTS:
                kind = self._type(parameter["schema"])
                arguments[_identifier(parameter["name"])] = gql.GraphQLArgument(
                    gql.GraphQLInt if kind is LONG else kind,
                    description=parameter["schema"].get("description"),
                    out_name=parameter["name"],
                )
        summary = self._routes[name].get("summary")
        return gql.GraphQLField(self._list(name), arguments, partial(_fetch, name), None, summary)

    def _list(self, name: str) -> gql.GraphQLList[gql.GraphQLObjectType]:
        return gql.GraphQLList(self._object(self._items[name]))

    def _type(self, schema: Json) -> Any:
        if name := _referred(schema):
            schema = self._schemas[name]
            if schema.get("properties"):
                return self._object(name)
        options = [option for option in schema.get("anyOf", ()) if option.get("type") != "null"]
        if len(options) == 1:
            return self._type(options[0])
        if schema.get("type") == "array":
            return gql.GraphQLList(self._type(schema.get("items") or {}))
        if "enum" in schema and all(isinstance(value, str) for value in schema["enum"]):
            return gql.GraphQLString
        kind = str(schema.get("type"))
        return LONG if kind == "integer" else _SCALARS.get(kind, JSON)

    def _object(self, name: str) -> gql.GraphQLObjectType:
        if name not in self._types:
            self._types[name] = gql.GraphQLObjectType(
                _identifier(name),
                partial(self._fields, name),
                description=self._schemas[name].get("description"),
            )
        return self._types[name]

    def _fields(self, name: str) -> dict[str, gql.GraphQLField]:
        fields = {}
        for key, schema in self._schemas[name]["properties"].items():
            kind = self._type(schema)
            is_object = gql.is_object_type(gql.get_named_type(kind))
            resolve = partial(_read, key, schema.get("default"), is_object)
            about = schema.get("description") or schema.get("format")
            fields[_identifier(key)] = gql.GraphQLField(kind, resolve=resolve, description=about)
        for key, (path, target) in self._joins(name).items():
            kind = self._object(self._items[target])
            if own := fields.get(key):
                fields[f"{key}_ref"] = own
                kind = self._list(target) if gql.is_list_type(own.type) else kind
            fields[key] = gql.GraphQLField(kind, resolve=partial(_join, path, target))
        for source, item in self._items.items():
            for key, (path, target) in self._joins(item).items():
                if self._items[target] == name and _JOINS.get(key) == target:
                    resolve = partial(_reverse_join, source, path, target)
                    field = gql.GraphQLField(self._list(source), resolve=resolve)
                    fields.setdefault(_identifier(source), field)
        return fields

    def _joins(self, name: str) -> dict[str, tuple[tuple[str, ...], str]]:
        """Return the fields of a schema that name other objects, each with its path and list."""
        paths: dict[str, tuple[str, ...]] = {
            key: (key,)
            for key, schema in self._schemas[name]["properties"].items()
            if (key in _JOINS or f"{name}.{key}" in _JOINS)
            and gql.get_named_type(self._type(schema)) is gql.GraphQLString
        }
        return {
            key: (path, target)
            for key, path in (paths | _SHORTCUTS.get(name, {})).items()
            if (target := _JOINS.get(f"{name}.{key}", _JOINS.get(key))) and target in self._items
        }


def _fetch(name: str, _: None, info: Info, /, limit: int | None = None, **filters: Any) -> Any:
    if limit is not None and limit < 1:
        raise gql.GraphQLError(f"limit is {limit}: use 1 or more, or omit it")
    query = tuple(
        (key, str(value).lower() if isinstance(value, bool) else value)
        for key, given in sorted(filters.items())
        for value in (given if isinstance(given, list) else [given])
        if value is not None
    )
    return info.context.rows(name, query, limit)


def _read(key: str, default: Any, is_object: bool, row: Row, _: Info) -> Any:
    value = row.fields.get(key, default)
    return _as_rows(value, row.tenant) if is_object else value


def _as_rows(value: Any, tenant: str | None) -> Any:
    if isinstance(value, list):
        return [_as_rows(item, tenant) for item in value]
    return None if value is None else Row(value, value.get("tenant") or tenant)


def _join(path: tuple[str, ...], target: str, row: Row, info: Info) -> Any:
    value = value_at(row, path)
    if isinstance(value, list):
        return [info.context.find(target, reference, row.tenant) for reference in value]
    return info.context.find(target, value, row.tenant) if value else None


def _reverse_join(source: str, path: tuple[str, ...], target: str, row: Row, info: Info) -> Any:
    return info.context.referring(source, path, target, row)


def _referred(schema: Json) -> str:
    return str(schema.get("$ref", "")).rpartition("/")[2]


def _identifier(name: str) -> str:
    """Return a name that GraphQL allows: ``ssh-keys`` becomes ``ssh_keys``."""
    return re.sub(r"^(?=\d)|^__+", "_", re.sub(r"\W", "_", name, flags=re.ASCII))
