"""Tests that the command reads the answers of older and newer releases."""

from __future__ import annotations

import importlib
import json
from typing import Any

import msgspec
import pytest
from msgspec import Struct

from controlplane.api.openapi import build_document
from controlplane.registry import ROUTES
from tests.reference import sdk_views
from tests.reference.user_surface import list_of

Fields = dict[str, dict[str, Any]]

# Any text can be this, and a moment must be like it.
TEXT = "2026-11-20T12:00:00Z"
NEW_WORD = "of-a-newer-release"
KINDS = list(sdk_views.places())


def answers_of_this_release() -> Fields:
    schemas = build_document("", ROUTES, closed_enums=True)["components"]["schemas"]
    return {name: schemas[name]["properties"] for name in schemas if "properties" in schemas[name]}


def answers_of(release: str) -> Fields:
    found: Fields = {}
    for line in list_of(release).read_text().splitlines():
        if line.startswith("api schema ") and ": " in line:
            name, _, schema = line.removeprefix("api schema ").partition(": ")
            kind, _, field = name.partition(".")
            found.setdefault(kind, {})[field] = json.loads(schema)
    return found


def sample(schema: dict[str, Any], known: Fields) -> Any:
    """Return a value that is not empty; a word that no release knows for an enum."""
    if "$ref" in schema:
        fields = known.get(schema["$ref"].rpartition("/")[2])
        return NEW_WORD if fields is None else sample_object(fields, known)
    if "anyOf" in schema:
        return sample(schema["anyOf"][0], known)
    if "enum" in schema:
        return NEW_WORD if isinstance(schema["enum"][0], str) else 10**6
    if schema.get("format") == "date":
        return TEXT.partition("T")[0]
    match schema.get("type"):
        case "array":
            return [sample(schema["items"], known)]
        case "object":
            return {"key": sample(schema.get("additionalProperties") or {}, known)}
    values = {"string": TEXT, "integer": 10**15, "number": 1.5, "boolean": True}
    return values.get(schema.get("type", ""), TEXT)


def sample_object(fields: dict[str, Any], known: Fields) -> dict[str, Any]:
    return {name: sample(schema, known) for name, schema in fields.items()}


@pytest.mark.parametrize("release", ["0.5.0", "newer"])
def test_command_reads_each_field_of_a_release(release: str) -> None:
    known = answers_of_this_release() if release == "newer" else answers_of(release)
    read = [kind for kind in KINDS if kind.__name__ in known]
    assert len(read) > 100
    for kind in read:
        sent = sample_object(known[kind.__name__], known)
        found = msgspec.to_builtins(msgspec.convert({**sent, "newer_field": [1]}, own(kind)))
        assert all(found[name] for name in sent if name in found), kind.__name__


def test_command_reads_answers_without_fields() -> None:
    for kind in KINDS:
        assert msgspec.json.decode(b"{}", type=own(kind)) is not None


def own(kind: type[Struct]) -> type[Struct]:
    """Return the command's type for one of the API."""
    place = sdk_views.places()[kind]
    module = importlib.import_module("sdk.errors" if place == "errors" else f"sdk.views.{place}")
    found: type[Struct] = getattr(module, kind.__name__)
    return found
