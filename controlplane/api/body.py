"""Parses and validates bodies and query strings, and lists every error at once.

Three steps: parse JSON into plain values, check them against the schema (all faults, with JSON
pointers), convert them to the Struct. Sizes are checked before any work that grows with them, since
the same event loop renews the leader's lease.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator
from functools import cached_property
from typing import Any, Generic, TypeVar
from urllib.parse import parse_qsl

import msgspec
from msgspec import Struct
from starlette.types import Receive

from controlplane.api.schema import Schema, input_schema
from controlplane.api.validation import faults_of, pointer
from shared.errors import (
    Disconnected,
    FieldError,
    MalformedRequest,
    PayloadTooLarge,
    TextUnreadable,
    ValidationFailed,
)
from shared.text.documents import parse_json
from shared.text.text_files import decode_text
from shared.text.units import MIB

# The largest valid VM is below 30 kB; the limit leaves room for later routes.
BODY_BYTES_MAX = MIB
# A client on a bad line sends 30 kB in far less; an endless body must not hold a task.
BODY_TIMEOUT_S = 30.0
# The largest valid VM has 300 values; checking this many takes about 30 ms.
VALUES_MAX = 2000
# JSON Schema checking and decoding recurse; the deepest valid request has five levels.
DEPTH_MAX = 32
# More errors would only make the answer longer.
ERRORS_MAX = 100
QUERY_FIELDS_MAX = 64
# Clients repeat few short queries, and to check one takes as long as a tenth of a list.
QUERIES_CACHED_MAX = 100
CACHED_QUERY_BYTES_MAX = 200
_INTEGER = re.compile(r"-?[0-9]{1,18}")

T = TypeVar("T", bound=Struct)


class Reader(Generic[T]):
    """Checks plain values against one Struct's schema and converts them to the Struct."""

    def __init__(self, kind: type[T], immutable: frozenset[str] = frozenset()) -> None:
        self.kind = kind
        self._immutable = immutable
        self._queries: dict[bytes, T] = {}

    # Most routes of a replica never get a request.
    @cached_property
    def _schema(self) -> Schema:
        return input_schema(self.kind)

    @cached_property
    def _properties(self) -> dict[str, Schema]:
        return dict(self._schema["$defs"][self.kind.__name__]["properties"])

    @cached_property
    def _empty(self) -> T | None:
        return None if self._schema["$defs"][self.kind.__name__]["required"] else self.kind()

    def body(self, raw: bytes) -> T:
        """Return the Struct in a body; an empty body counts as an empty object.

        Raises MalformedRequest, PayloadTooLarge, ValidationFailed.
        """
        if not raw and self._empty is not None:
            return self._empty
        return self._take(_parse(raw) if raw else {}, ())

    def form(self, raw: bytes) -> T:
        """Return the Struct in a form, whose other fields are ignored. Raises as ``query``."""
        return self._take(
            {name: text for name, text in _fields(raw) if name in self._properties}, ()
        )

    def query(self, raw: bytes) -> T:
        """Return the Struct in a query string. Raises MalformedRequest, ValidationFailed."""
        if not raw and self._empty is not None:
            return self._empty
        cached = self._queries.get(raw)
        if cached is not None:
            return cached
        found = self._read_query(raw)
        if len(raw) <= CACHED_QUERY_BYTES_MAX:
            if len(self._queries) >= QUERIES_CACHED_MAX:
                self._queries.clear()
            self._queries[raw] = found
        return found

    def _read_query(self, raw: bytes) -> T:
        values: dict[str, Any] = {}
        faults: list[FieldError] = []
        for name, text in _fields(raw):
            schema = self._properties.get(name, {})
            if schema.get("type") == "array":
                values.setdefault(name, []).append(text)
            elif name in values:
                faults.append(FieldError(pointer((name,)), "duplicate", "is given twice"))
            else:
                values[name] = _plain(text, schema)
        return self._take(values, tuple(faults))

    def _take(self, document: Any, faults: tuple[FieldError, ...]) -> T:
        found = dict.fromkeys(faults)
        for fault in faults_of(document, self._schema):
            found[self._located(fault)] = None
            if len(found) >= ERRORS_MAX:
                break
        if found:
            raise ValidationFailed(tuple(found)[:ERRORS_MAX])
        try:
            return msgspec.convert(document, self.kind)
        except msgspec.ValidationError as error:
            fault = FieldError("", "not_allowed", str(error))
            raise ValidationFailed((fault,)) from error

    def _located(self, fault: FieldError) -> FieldError:
        """Return a fault; an unknown field of a patch that the object has becomes ``immutable``."""
        if fault.code == "unknown_field" and fault.pointer in self._immutable:
            return FieldError(fault.pointer, "immutable", "cannot be changed")
        return fault


async def read_body(receive: Receive, content_length: bytes | None) -> bytes:
    """Return a request's whole body. Raises PayloadTooLarge, MalformedRequest, Disconnected."""
    if content_length is not None and content_length.isdigit():
        _check_size(int(content_length[:20]))
    parts: list[bytes] = []
    size = 0
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            while True:
                message = await receive()
                if message["type"] == "http.disconnect":
                    raise Disconnected(
                        "the client disconnected before it had sent the whole request"
                    )
                part = message.get("body", b"")
                size += len(part)
                _check_size(size)
                parts.append(part)
                if not message.get("more_body", False):
                    return b"".join(parts)
    except TimeoutError:
        raise MalformedRequest(
            f"the body did not arrive completely within {BODY_TIMEOUT_S:g} s"
        ) from None


async def body_pieces(receive: Receive) -> AsyncGenerator[bytes]:
    """Yield the pieces of a body of any size. Raises Disconnected if it ends early."""
    more = True
    while more:
        try:
            async with asyncio.timeout(BODY_TIMEOUT_S):
                message = await receive()
        except TimeoutError:
            raise Disconnected(f"no body data was received for {BODY_TIMEOUT_S:g} s") from None
        if message["type"] == "http.disconnect":
            raise Disconnected("the client disconnected before it had sent the whole request")
        yield message.get("body", b"")
        more = message.get("more_body", False)


def _check_size(size: int) -> None:
    if size > BODY_BYTES_MAX:
        raise PayloadTooLarge(f"the body is larger than {BODY_BYTES_MAX} bytes")


def _parse(raw: bytes) -> Any:
    try:
        document = msgspec.json.decode(raw)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, ValueError):
        document = _parse_as_saved(raw)
    _check_extent(document)
    return document


def _parse_as_saved(raw: bytes) -> Any:
    """Return the document in a body that is a saved file: in UTF-16, or with a byte-order mark."""
    try:
        return parse_json(decode_text(raw, "the body"), "the body")
    except TextUnreadable as error:
        raise MalformedRequest(str(error)[:300]) from error


def _check_extent(document: Any) -> None:
    """Refuse a document that is larger or deeper than any valid one, before costly checks."""
    waiting = [(document, 1)]
    for seen, (value, depth) in enumerate(waiting):
        if depth > DEPTH_MAX:
            raise MalformedRequest(f"the body has more than {DEPTH_MAX} nested levels")
        if len(waiting) > VALUES_MAX:
            raise PayloadTooLarge(f"the body has more than {VALUES_MAX} values")
        if isinstance(value, dict):
            waiting.extend((child, depth + 1) for child in value.values())
        elif isinstance(value, list):
            waiting.extend((child, depth + 1) for child in value)
        assert seen <= VALUES_MAX, "the list is checked before each step"


def _fields(raw: bytes) -> list[tuple[str, str]]:
    try:
        return parse_qsl(
            raw.decode("ascii"),
            keep_blank_values=True,
            strict_parsing=bool(raw),
            errors="strict",
            max_num_fields=QUERY_FIELDS_MAX,
        )
    except ValueError as error:
        raise MalformedRequest("the query string cannot be parsed") from error


def _plain(text: str, schema: Schema) -> str | int | bool:
    """Return a parameter's text as the type of its schema, if possible; else unchanged."""
    # The schema of an optional parameter is a choice between its type and null.
    types = {choice.get("type") for choice in schema.get("anyOf", (schema,))}
    if "integer" in types and _INTEGER.fullmatch(text):
        return int(text)
    if "boolean" in types and text in ("true", "false"):
        return text == "true"
    return text
