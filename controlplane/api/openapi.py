"""Builds the OpenAPI 3.1 document from the table of routes and their Structs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from msgspec import Struct

from controlplane.api.answer import BYTES
from controlplane.api.preconditions import IDEMPOTENCY_KEY, KEY_LENGTH_MAX, KEY_PATTERN, PATCH_TYPES
from controlplane.api.rate_limits import RateClass
from controlplane.api.route import BASE, Route
from controlplane.api.schema import Schema, components, input_components, open_enums
from controlplane.services.context import Permission
from controlplane.services.etags import IF_MATCH
from controlplane.services.schemas.image_views import ImageView
from controlplane.services.schemas.node_views import NodeView
from controlplane.services.schemas.requests import (
    WAIT_MAX_S,
    DryRunQuery,
    NoBody,
    NoQuery,
    PageQuery,
)
from controlplane.services.schemas.views import OperationView, VmView
from shared.model import Problem

VERSION = "3.1.0"
OBJECT_DEFAULT = "x-novacron-default"
# None has been chosen yet. Generators of clients need an identifier.
_LICENCE = {"name": "see README.md, Licence", "identifier": "LicenseRef-See-README"}
_VIEWS = "#/components/schemas/{name}"
# Requests and answers have separate schemas, even if they share a Struct.
_INPUTS = "#/components/schemas/{name}Input"
_PROBLEM = {"$ref": "#/components/responses/Problem"}
# Without the format, generated clients treat bytes as text.
_BINARY: Schema = {"type": "string", "format": "binary"}
_IF_MATCH: Schema = {
    "name": IF_MATCH,
    "in": "header",
    "required": False,
    "description": "change the object only if it has one of these ETags; 412 otherwise",
    "schema": {"type": "string"},
}
_WRITE_HEADERS: list[Schema] = [
    {
        "name": IDEMPOTENCY_KEY,
        "in": "header",
        "required": False,
        "description": (
            "makes retries safe: the same request with the same key within 24 hours takes effect "
            "once, and returns the first result (Idempotency-Replayed: true)"
        ),
        "schema": {"type": "string", "maxLength": KEY_LENGTH_MAX, "pattern": KEY_PATTERN},
    },
    {
        "name": "Prefer",
        "in": "header",
        "required": False,
        "description": (
            "wait=N: respond once the operation has finished, or after N seconds (at most "
            f"{WAIT_MAX_S})"
        ),
        "schema": {"type": "string"},
    },
    _IF_MATCH,
]
_READ_HEADERS: list[Schema] = [
    {
        "name": "If-None-Match",
        "in": "header",
        "required": False,
        "description": "an ETag that the client has: 304 without a body if the object is unchanged",
        "schema": {"type": "string"},
    },
]
_DOWNLOAD_PARAMETERS: list[Schema] = [
    {
        "name": name,
        "in": place,
        "required": False,
        "description": text,
        "schema": {"type": "string"},
    }
    for name, place, text in (
        ("tenant", "query", "the tenant, for a link, which cannot set X-Novacron-Tenant"),
        ("Range", "header", "one range of bytes, such as bytes=1024-"),
        ("If-Range", "header", "an ETag: the range counts only if the file still has it"),
    )
]
_SUMMARIES = {
    "400": "The request is malformed",
    "401": "The token is missing or not valid",
    "403": "The token's role lacks the permission",
    "404": "The object does not exist",
    "409": "The object's state does not allow the request",
    "410": "The cursor has expired: list from the start",
    "412": "The object has changed since the ETag in If-Match",
    "415": "The body has an unsupported media type",
    "416": "The range begins after the end of the file",
    "413": "The body is too large",
    "422": "The request is not valid; errors lists every problem",
    "429": "The client has exceeded a limit; see code and Retry-After",
    "500": "An internal error; the replica's log has the details",
    "503": "The request cannot be served now; see retryable and Retry-After",
}


def build_document(version: str, routes: Sequence[Route], *, closed_enums: bool = False) -> Schema:
    """Return the document; ``version`` is the release that serves it.

    ``closed_enums`` is for clients that only meet this release, such as the console.
    """
    views: list[type[Struct]] = [r.view for r in routes if r.view is not None]
    views += [route.plan_view for route in routes]
    views += [route.rows for route in routes if route.rows is not None]
    inputs = [route.body for route in routes if route.body is not NoBody]
    inputs += [route.query for route in routes]
    # Generators name a class after its title, and drop the routes of a second one with that title.
    found = {
        f"{name}Input": schema | {"title": f"{name}Input"}
        for name, schema in input_components(inputs, _INPUTS).items()
    }
    schemas = components([*views, Problem], _VIEWS)
    if not closed_enums:
        open_enums(schemas)
    schemas |= found
    _move_object_defaults(schemas)
    paths: dict[str, Schema] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schemas)
    for name in {f"{route.query.__name__}Input" for route in routes}:
        schemas.pop(name, None)  # queries are listed parameter by parameter
    return {
        "openapi": VERSION,
        "info": {"title": "NovaCron", "version": version, "license": _LICENCE},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {"Problem": _problem_response("A problem (RFC 9457)")},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _move_object_defaults(schemas: dict[str, Schema]) -> None:
    """Move each default that is an object to an extension: openapi-generator makes it bad Go."""
    for schema in schemas.values():
        for field in schema.get("properties", {}).values():
            if "$ref" in field and isinstance(field.get("default"), dict):
                field[OBJECT_DEFAULT] = field.pop("default")


def _operation(route: Route, schemas: dict[str, Schema]) -> Schema:
    operation: Schema = {
        "operationId": _operation_id(route),
        "summary": route.summary,
        "tags": [_tag(route)],
        "parameters": [
            *_path_parameters(route),
            *_query_parameters(route, schemas),
            *(_write_headers(route) if route.changes else ()),
            *((_IF_MATCH,) if _stores_document(route) else ()),
            *(_READ_HEADERS if _has_etag(route) and route.method == "GET" else ()),
            *(_DOWNLOAD_PARAMETERS[: None if route.ranges else 1] if route.downloads else ()),
        ],
        "responses": {
            str(route.status): _success(route),
            **({"206": _success(route)} if route.ranges else {}),
            **_done_at_once(route),
            **_unchanged(route),
            **_problems(route),
        },
        "security": [] if route.permission is None else [{"token": []}],
    }
    if route.permission is not None:
        operation["x-novacron-permission"] = route.permission.value
    if route.or_permission is not None:
        operation["x-novacron-or-permission"] = route.or_permission.value
    if route.method in ("POST", "PUT", "PATCH") and route.body is not NoBody:
        schema = {"$ref": _INPUTS.format(name=route.body.__name__)}
        kinds = PATCH_TYPES if route.method == "PATCH" else ("application/json",)
        if route.form:
            kinds = ("application/x-www-form-urlencoded",)
        operation["requestBody"] = {
            "required": bool(schemas[f"{route.body.__name__}Input"].get("required")),
            "content": {kind: {"schema": schema} for kind in kinds},
        }
    if route.uploads:
        operation["requestBody"] = {"required": True, "content": {BYTES: {"schema": _BINARY}}}
    if _stores_document(route):
        operation["requestBody"] = {"required": True, "content": _json({"type": "object"})}
    return operation


def _write_headers(route: Route) -> list[Schema]:
    if not route.answers_once:
        return _WRITE_HEADERS
    key, *others = _WRITE_HEADERS
    ignored = {"description": "ignored: the response is not stored", "schema": {"type": "string"}}
    return [key | ignored, *others]


def _path_parameters(route: Route) -> list[Schema]:
    return [
        {
            "name": name,
            "in": "path",
            "required": True,
            "description": "an id" if name == "operation" else "an id or a name",
            "schema": {"type": "string"},
        }
        for name in re.findall(r"{(\w+)}", route.path)
    ]


def _query_parameters(route: Route, schemas: dict[str, Schema]) -> list[Schema]:
    if route.query is NoQuery:
        return []
    properties: dict[str, Any] = schemas[f"{route.query.__name__}Input"]["properties"]
    return [
        {"name": name, "in": "query", "required": False, "schema": _not_null(schema)}
        for name, schema in properties.items()
    ]


def _not_null(schema: Schema) -> Schema:
    """Return a parameter's schema without null, which a query string cannot express."""
    choices = [c for c in schema.get("anyOf", ()) if c.get("type") != "null"]
    return choices[0] if len(choices) == 1 else schema


def _success(route: Route) -> Schema:
    if route.view is None:
        content: Schema = {route.text: {"schema": {"type": "string"}}}
        if route.text == "application/json":
            content = {route.text: {"schema": {"type": "object"}}}
        elif route.text == BYTES or route.text.startswith("image/"):
            content = {route.text: {"schema": _BINARY}}
    else:
        answers: list[type[Struct]] = [route.view]
        answers += [route.plan_view] if route.plans and route.status != 201 else []
        answers += [] if route.rows is None else [route.rows]
        refs = [{"$ref": _VIEWS.format(name=_name(answer))} for answer in answers]
        # An empty list of rows is also one of whole objects.
        content = _json({"anyOf": refs} if len(refs) > 1 else refs[0])
        if route.several:
            content = _json({"type": "array", "items": refs[0]})
    if route.follows:
        content["text/event-stream"] = {"schema": {"type": "string"}}
    response: Schema = {"description": route.summary, "content": content}
    headers: Schema = {}
    if route.status == 202:
        headers["Location"] = {"description": "the operation", "schema": {"type": "string"}}
    if _has_etag(route):
        headers["ETag"] = {
            "description": "the ETag of the returned object",
            "schema": {"type": "string"},
        }
    if route.status == 202:
        headers["Preference-Applied"] = {
            "description": "the part of Prefer that was applied",
            "schema": {"type": "string"},
        }
    if route.changes:
        headers["Idempotency-Replayed"] = {
            "description": "the request was a repeat; this is the first result",
            "schema": {"type": "string", "enum": ["true"]},
        }
    if headers:
        response["headers"] = headers
    return response


def _done_at_once(route: Route) -> Schema:
    """Return the answer 200 of an asynchronous write: the finished operation, or a plan."""
    if route.status == 201 and route.plans:
        plan: Schema = {"$ref": _VIEWS.format(name=_name(route.plan_view))}
        if route.general_dry_run and route.view is not None:
            # openapi-generator decodes every success, also the 201, as the lowest status.
            plan = {"oneOf": [{"$ref": _VIEWS.format(name=_name(route.view))}, plan]}
        return {"200": {"description": "The plan (dry_run)", "content": _json(plan)}}
    if route.status != 202:
        return {}
    views = [_VIEWS.format(name=_name(OperationView))]
    if issubclass(route.query, DryRunQuery):
        views.append(_VIEWS.format(name=_name(route.plan_view)))
    schema = {"oneOf": [{"$ref": ref} for ref in views]}
    description = "The finished operation (Prefer: wait), or the plan (dry_run)"
    return {"200": {**_success(route), "description": description, "content": _json(schema)}}


def _unchanged(route: Route) -> Schema:
    if route.method != "GET" or not _has_etag(route):
        return {}
    return {"304": {"description": "The object still has the ETag in If-None-Match"}}


def _json(schema: Schema) -> Schema:
    return {"application/json": {"schema": schema}}


def _has_etag(route: Route) -> bool:
    """Return whether the answer is one object with a revision."""
    return route.document or route.view in (VmView, NodeView, OperationView, ImageView)


def _stores_document(route: Route) -> bool:
    return route.document and route.method == "PUT"


def _problems(route: Route) -> Schema:
    statuses = ["400", "422", "500", "503"]
    if route.rate_class is not RateClass.FREE:
        statuses.append("429")
    if route.permission is not None:
        statuses += ["401", "403"]
    if "{" in route.path or route.query is not NoQuery:
        statuses.append("404")
    if route.method != "GET" or route.text.startswith("text/plain"):
        statuses += ["409", "413"]
    if route.method == "GET" and (route.downloads or route.permission is Permission.VMS_EXPORT):
        statuses.append("409")
    if route.ranges:
        statuses.append("416")
    if issubclass(route.query, PageQuery):
        statuses.append("410")
    if route.changes or _stores_document(route):
        statuses.append("412")
    if route.method == "PATCH":
        statuses.append("415")
    if route.path == "/readyz":
        statuses.remove("503")
    problems = {status: {**_problem_response(_SUMMARIES[status])} for status in sorted(statuses)}
    if route.path == "/readyz":
        problems["503"] = _success(route)
    return {**problems, "default": _PROBLEM}


def _problem_response(description: str) -> Schema:
    schema = {"$ref": _VIEWS.format(name=Problem.__name__)}
    return {"description": description, "content": {"application/problem+json": {"schema": schema}}}


def _operation_id(route: Route) -> str:
    words = route.path.removeprefix(BASE)
    parts = [part.strip("{}").replace("-", "_") for part in words.split("/") if part]
    if words is route.path:
        parts.insert(0, _tag(route))
    return "_".join([route.method.lower(), *parts])


def _tag(route: Route) -> str:
    parts = route.path.split("/")
    return parts[3] if route.path.startswith(BASE) else "process"


def _name(view: type[Struct]) -> str:
    return view.__name__
