"""Tests that a client generated from the previous release's OpenAPI document keeps working."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from controlplane.api.openapi import build_document
from controlplane.api.schema import KNOWN_VALUES, Schema
from controlplane.registry import ROUTES
from shared.runtime.codec import to_json
from tests import previous_release
from tests.reference.api_changes import ApiChanges
from tests.source_tree import ROOT

PRINT_DOCUMENT = """
import sys
from controlplane.api.openapi import build_document
from controlplane.registry import ROUTES
from shared.runtime.codec import to_json
from shared.version import VERSION
sys.stdout.buffer.write(to_json(build_document(VERSION, ROUTES)))
"""
TEXT, NULL = {"type": "string"}, {"type": "null"}


def test_client_of_the_previous_release_understands_this_one(tmp_path: Path) -> None:
    environment = previous_release.environment(previous_release.unpack(tmp_path))
    command = (sys.executable, "-B", "-c", PRINT_DOCUMENT)
    old = json.loads(subprocess.check_output(command, env=environment))
    assert old["info"]["version"] == previous_release.VERSION

    changes = ApiChanges(old, json.loads(to_json(build_document("", ROUTES))))

    assert changes.breaks == [], "show the nearest old value, and put the new one in a new field"
    notes = (ROOT / "docs" / "upgrade.md").read_text()
    assert [value for value in changes.new_values if f"`{value}`" not in notes] == []


def document(schema: Schema, *, is_request: bool) -> Schema:
    """Return a document with one operation, which takes or returns a list of ``Part``."""
    parts = {"type": "array", "items": {"$ref": "#/components/schemas/Part"}}
    message = {"content": {"application/json": {"schema": parts}}}
    used: Schema = {"requestBody": message} if is_request else {"responses": {"200": message}}
    operation: Schema = {"parameters": [], "responses": {}, **used}
    return {"paths": {"/parts": {"put": operation}}, "components": {"schemas": {"Part": schema}}}


def with_field(schema: Schema, *required: str) -> Schema:
    return {"type": "object", "properties": {"f": schema}, "required": list(required)}


@pytest.mark.parametrize(
    ("is_request", "old", "new", "expected"),
    [
        (False, {"enum": ["a"]}, {KNOWN_VALUES: ["a", "b"]}, "Part has the new value 'b'"),
        (False, {"enum": ["a"]}, TEXT, "Part may now have any value"),
        (False, {"enum": ["a", "b"]}, {KNOWN_VALUES: ["a"]}, None),
        (
            False,
            with_field({"anyOf": [{"enum": ["a"]}, NULL]}),
            with_field({"anyOf": [TEXT | {KNOWN_VALUES: ["a", "b"]}, NULL]}),
            "Part.f has the new value 'b'",
        ),
        (False, with_field(TEXT), {"type": "object"}, "Part.f is gone"),
        (False, with_field(TEXT, "f"), with_field(TEXT), "Part.f may now be missing"),
        (False, with_field(TEXT), with_field({"anyOf": [TEXT, NULL]}), "Part.f may now be null"),
        (True, {"enum": ["a"]}, {"enum": ["b"]}, "Part no longer takes 'a'"),
        (True, with_field(TEXT), with_field(TEXT, "f"), "Part.f is now required"),
        (True, with_field(TEXT), with_field(NULL), "Part.f no longer takes string"),
    ],
)
def test_comparison_finds_what_breaks_a_client(
    is_request: bool, old: Schema, new: Schema, expected: str | None
) -> None:
    changes = ApiChanges(*(document(schema, is_request=is_request) for schema in (old, new)))
    assert changes.breaks == ([expected] if expected else [])


def test_new_value_of_an_open_enum_is_only_listed() -> None:
    old, new = (document({KNOWN_VALUES: list(values)}, is_request=False) for values in ("a", "ab"))
    changes = ApiChanges(old, new)
    assert (changes.breaks, changes.new_values) == ([], {"b"})
