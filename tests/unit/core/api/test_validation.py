"""Compares the API's validation with the library ``jsonschema``, for every kind of request."""

from __future__ import annotations

import random
from collections.abc import Iterator

import jsonschema
import pytest

from controlplane.api.schema import input_schema
from controlplane.api.validation import faults_of
from controlplane.registry import ROUTES

KINDS = sorted(
    {kind for route in ROUTES for kind in (route.body, route.query)},
    key=lambda kind: (kind.__module__, kind.__name__),
)
CHECKED = {
    *("$ref", "anyOf", "type", "enum", "minimum", "maximum", "pattern", "format"),
    *("properties", "required", "additionalProperties", "propertyNames", "items"),
    *("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"),
}
ANNOTATIONS = {"$defs", "default", "description", "title"}
# Without 2.0 and a final newline, where we are stricter on purpose.
ODD = (
    None,
    True,
    0,
    1,
    -1,
    2.5,
    10**12,
    "",
    "web-1",
    "Not Valid!",
    "x" * 300,
    [],
    [1],
    {},
    {"": 1},
)
DOCUMENTS_PER_KIND = 25


def parts_of(schema: dict) -> Iterator[dict]:
    yield schema
    inner = [*schema.get("$defs", {}).values(), *schema.get("properties", {}).values()]
    inner += schema.get("anyOf", ())
    inner += [schema[k] for k in ("items", "propertyNames", "additionalProperties") if k in schema]
    for part in inner:
        if part is not False:
            yield from parts_of(part)


def document_for(schema: dict, definitions: dict, rng: random.Random) -> object:
    """Return a value near the limits of a schema, on either side of them."""
    if "$ref" in schema:
        return document_for(definitions[schema["$ref"].rpartition("/")[2]], definitions, rng)
    if "anyOf" in schema:
        return document_for(schema["anyOf"][0], definitions, rng)
    limits = [limit for keyword, limit in schema.items() if keyword.startswith(("min", "max"))]
    near, kind = rng.choice(limits or [1]) + rng.choice((-1, 0, 1)), schema.get("type")
    if rng.random() < 0.15:
        return rng.choice(ODD)
    if "properties" in schema:
        fields = rng.sample(sorted(schema["properties"]), min(len(schema["properties"]), 3))
        return {name: document_for(schema["properties"][name], definitions, rng) for name in fields}
    if kind == "object":
        item = document_for(schema.get("additionalProperties", {}), definitions, rng)
        return {rng.choice(("a", "A B")) + str(n): item for n in range(min(near, 70))}
    if kind == "array":
        return [document_for(schema["items"], definitions, rng)] * min(near, 9)
    if kind == "string":
        return "a" * min(near, 5000)
    return rng.choice(schema.get("enum", [near]))


def places(error: jsonschema.ValidationError) -> Iterator[str]:
    """Yield the pointers that an error of the library stands for."""
    path = "".join(f"/{part}" for part in error.absolute_path)
    if error.validator == "anyOf":
        for inner in error.context:
            if inner.schema.get("type") != "null":
                yield from places(inner)
    elif error.validator == "required":
        yield from (f"{path}/{n}" for n in error.validator_value if n not in error.instance)
    elif error.validator == "additionalProperties":
        yield from (f"{path}/{n}" for n in error.instance if n not in error.schema["properties"])
    elif "propertyNames" in error.absolute_schema_path:
        yield f"{path}/{error.instance}"
    elif error.schema.get("format") is None or error.validator == "type":
        yield path


def test_requests_use_only_the_keywords_that_are_checked() -> None:
    for part in (part for kind in KINDS for part in parts_of(input_schema(kind))):
        assert part.keys() <= CHECKED | ANNOTATIONS
        assert part.get("anyOf", [{}, {"type": "null"}])[1:] == [{"type": "null"}]
        assert part.get("format", "date-time") == "date-time"
        assert isinstance(part.get("type", ""), str)


def test_faults_are_where_the_library_finds_them() -> None:
    rng, faulty = random.Random(1), 0
    for kind in KINDS:
        schema = input_schema(kind)
        library = jsonschema.Draft202012Validator(schema)
        for _ in range(DOCUMENTS_PER_KIND):
            document = document_for(schema, schema["$defs"], rng)
            ours = {f.pointer for f in faults_of(document, schema) if "date and" not in f.message}
            theirs = {place for error in library.iter_errors(document) for place in places(error)}
            assert ours == theirs, (kind, document)
            faulty += bool(ours)

    assert 0.2 < faulty / (len(KINDS) * DOCUMENTS_PER_KIND) < 0.95


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        ({"type": "integer"}, 2.0),
        ({"pattern": "^[a-z]+$"}, "web\n"),
        ({"format": "date-time"}, "2030-01-31T17:00:00"),
        ({"enum": [1]}, True),
    ],
)
def test_is_as_strict_as_the_decoder(schema: dict, value: object) -> None:
    assert len(list(faults_of(value, {**schema, "$defs": {}}))) == 1
