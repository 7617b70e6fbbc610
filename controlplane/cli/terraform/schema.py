"""Derives the schemas of resources and data sources from the shapes of the API's kinds."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgpack
import msgspec

from controlplane.cli.terraform import plugin_pb2 as pb
from controlplane.cli.terraform.descriptions import description
from controlplane.cli.terraform.values import from_json
from sdk.objects import Kind
from sdk.objects.shapes import FieldPath, Fields, Shape, without

PENDING = "pending_operation"
_TEXT = Shape(type="string")
_PRIMITIVES = {"integer": "number", "number": "number", "boolean": "bool"}
_NESTINGS = {"object": pb.Nested.SINGLE, "array": pb.Nested.LIST, "map": pb.Nested.MAP}
# Terraform's own arguments of a resource. A field of such a name gets its kind as a prefix.
_RESERVED = (
    "connection",
    "count",
    "depends_on",
    "for_each",
    "lifecycle",
    "provider",
    "provisioner",
)
# They change with updates, so a resource's state would always be out of date.
_VOLATILE = ("revision", "updated_at", "live_change", "source_may_run")


def _text(description: str) -> Shape:
    return Shape(type="string", description=description)


# Arguments that only the provider reads.
OPTIONS = {
    "allow_replace": Shape(
        type="boolean",
        description="Allow a loss of the object's data, and its replacement while it is in use.",
    ),
    "allow_stop": Shape(type="boolean", description="Allow changes that shut the VM down."),
    "timeouts": Shape(
        type="object",
        fields={
            verb: _text(f"The time to {verb} it. Default: `30m`.")
            for verb in ("create", "update", "delete")
        },
        description="How long to wait, such as 90s, 30m or 2h.",
    ),
}
_TENANT = _text("The name or id of the tenant; by default the provider's.")
_SETTINGS = {
    "endpoints": Shape(type="array", item=_TEXT, description="The URLs of the replicas."),
    "token": _text("An API key."),
    "ca_file": _text("The file with the cluster's CA certificate."),
    "context": _text("The name of a login that `novacron login` has saved."),
    "cell": _text("The cell of a federation to work in, through its hub."),
    "tenant": _text("The tenant of new resources and of data sources."),
}


class ResourceType:
    """A kind as a resource and a data source. Inside the provider, fields have the API's names."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        prefix = kind.name.replace("-", "_")
        self.name = f"novacron_{prefix}"
        self._renamed = {name: f"{prefix}_{name}" for name in _RESERVED}
        self.read_only = without(kind.view.fields, *kind.shape.fields, "tenant", *_VOLATILE)
        self._tenant = {"tenant": _TENANT} if kind.has_tenant else {}
        self._sensitive = kind.secrets.union(kind.shown_once)
        shown = kind.shape.fields | self._tenant | self.read_only
        pending = {PENDING: _text("The creation that the next apply waits for, if any.")}
        self.shape = Shape(type="object", fields=shown | OPTIONS | pending)
        self.data_shape = Shape(type="object", fields=without(shown, *self._sensitive))

    def resource_schema(self) -> pb.Schema:
        attributes = []
        for name, shape in self.shape.fields.items():
            if name in OPTIONS:
                use = "optional"
            elif name in self.kind.shape.required:
                use = "required"
            else:
                use = "computed" if name in (*self.read_only, PENDING) else "defaulted"
            attribute = _attribute(self._renamed.get(name, name), shape, use)
            self._describe(attribute, (name,), shape)
            attribute.sensitive = name in self._sensitive
            attributes.append(attribute)
        for path in self.kind.secret_paths:
            siblings: Iterable[pb.Attribute] = attributes
            for part in path:
                attribute = next(sibling for sibling in siblings if sibling.name == part)
                siblings = attribute.nested.attributes
            attribute.sensitive = True
        return pb.Schema(block={"attributes": attributes})

    def _describe(self, attribute: pb.Attribute, path: FieldPath, shape: Shape) -> None:
        attribute.description = description(self.kind, path, shape)
        element, within = (shape.item, (*path, 0)) if shape.item else (shape, path)
        for inner in attribute.nested.attributes:
            self._describe(inner, (*within, inner.name), element.fields[inner.name])

    def data_schema(self) -> pb.Schema:
        uses = {self.kind.identity: "required", "tenant": "defaulted"}
        attributes = [
            _attribute(self._renamed.get(name, name), shape, uses.get(name, "computed"))
            for name, shape in self.data_shape.fields.items()
        ]
        return pb.Schema(block={"attributes": attributes})

    def decode(self, value: pb.Value) -> Any:
        """Return a resource's attributes, or None for a resource that does not exist."""
        return self._with_api_names(msgpack.unpackb(value.msgpack) if value.msgpack else None)

    def encode(self, state: Fields | None) -> pb.Value:
        renamed = state and {self._renamed.get(name, name): value for name, value in state.items()}
        return pb.Value(msgpack=msgpack.packb(renamed))

    def upgraded(self, stored: bytes) -> Fields:
        """Return a saved state in this release's schema, which may have other attributes."""
        attributes = msgspec.json.Decoder(float_hook=str).decode(stored)
        state: Fields = from_json(self._with_api_names(attributes), self.shape)
        return state

    def attribute_path(self, path: FieldPath) -> pb.Path:
        """Return the longest start of a path that the schema has."""
        steps: list[Fields] = []
        shape = self.shape
        for part in path:
            if (inner := shape.at(part)) is None:
                break
            if shape.type == "object":
                steps.append({"attribute": part if steps else self._renamed.get(str(part), part)})
            elif shape.type == "map":
                steps.append({"key": str(part)})
            elif str(part).isdecimal():
                steps.append({"index": int(part)})
            shape = inner
        return pb.Path(steps=steps)

    def label(self, path: FieldPath) -> str:
        """Return a path as a configuration spells it, such as ``spec.disks[0].pool``."""
        parts = (f"[{part}]" if str(part).isdecimal() else f".{part}" for part in path[1:])
        return self._renamed.get(str(path[0]), str(path[0])) + "".join(parts)

    def _with_api_names(self, attributes: Fields | None) -> Fields | None:
        names = {renamed: name for name, renamed in self._renamed.items()}
        return attributes and {names.get(name, name): value for name, value in attributes.items()}


def provider_schema() -> pb.Schema:
    attributes = [_attribute(name, shape, "optional") for name, shape in _SETTINGS.items()]
    for attribute in attributes:
        attribute.sensitive = attribute.name == "token"
    return pb.Schema(block={"attributes": attributes})


def _attribute(name: str, shape: Shape, use: str) -> pb.Attribute:
    """``use`` is required, optional, computed, or defaulted: computed unless it is configured."""
    attribute = pb.Attribute(
        name=name,
        description=shape.description,
        required=use == "required",
        optional=use in ("optional", "defaulted"),
        computed=use in ("computed", "defaulted"),
    )
    element = shape.item or shape
    if element.type != "object" or use == "computed":
        attribute.type = msgspec.json.encode(_type_of(shape))
        return attribute
    # A list is managed as a whole, so the provider fills in nothing within its elements.
    inner_use = "optional" if shape.item or use == "optional" else "defaulted"
    attribute.nested.nesting = _NESTINGS[shape.type]
    attribute.nested.attributes.extend(
        _attribute(field, inner, "required" if field in element.required else inner_use)
        for field, inner in element.fields.items()
    )
    return attribute


def _type_of(shape: Shape) -> Any:
    if shape.type == "object":
        return ["object", {name: _type_of(inner) for name, inner in shape.fields.items()}]
    if shape.item is not None:
        return ["list" if shape.type == "array" else "map", _type_of(shape.item)]
    return _PRIMITIVES.get(shape.type, "string")
