"""Makes the CustomResourceDefinitions, the Lease, and the service account with its roles."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from controlplane.cli.kubernetes.declarations import secret_pattern
from controlplane.cli.kubernetes.names import (
    GROUP,
    RESOURCE_KINDS,
    SYSTEM_NAMESPACE,
    VERSION,
    Settings,
    plural_of,
)
from sdk.objects import KINDS, Fields, Kind, Shape

_RBAC = "rbac.authorization.k8s.io"
_TEXT, _COUNT = {"type": "string"}, {"type": "integer", "format": "int64"}
_FLAGS = {
    "adopt": "Manage an existing object of this name.",
    "allowStop": "Allow changes that stop a VM, or that replace the members of a VM group.",
    "allowShrink": "Allow changes that delete members or standby copies, or a VM earlier.",
    "allowDetach": "Allow detaching the volume from its VM.",
    "allowReplace": "Allow changes that delete the object and create it again.",
}
_CONDITION = {
    "type": "object",
    "required": ["type", "status"],
    "properties": {
        **dict.fromkeys(("type", "status", "reason", "message"), _TEXT),
        "lastTransitionTime": _TEXT | {"format": "date-time"},
        "observedGeneration": _COUNT,
    },
}
_STATUS = {
    "id": _TEXT | {"description": "The id of the object in NovaCron."},
    "tenant": _TEXT | {"description": "The id of its tenant."},
    "revision": _TEXT | {"description": "A revision of NovaCron at which it existed."},
    "replacements": _COUNT | {"description": "How many objects this resource has had before."},
    "digest": _TEXT | {"description": "Identifies the fields that NovaCron does not return."},
    "failedRestart": _COUNT | {"description": "The generation for which no VM is stopped again."},
    "phase": _TEXT,
    "addresses": {"type": "array", "items": _TEXT},
    "observedGeneration": _COUNT,
    "conditions": {"type": "array", "items": _CONDITION},
}
_COLUMNS = (
    ("Ready", "string", '.status.conditions[?(@.type=="Ready")].status'),
    ("Reason", "string", '.status.conditions[?(@.type=="Ready")].reason'),
    ("Age", "date", ".metadata.creationTimestamp"),
)
_SAME_NAME = {
    "rule": "has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)",
    "message": "name cannot be changed",
}


class Right(Struct, frozen=True):
    """What the controller does with a resource, in a ``namespace`` or else in all."""

    verbs: tuple[str, ...]
    resources: tuple[str, ...]
    group: str = ""
    namespace: str = ""
    name: str = ""


def rights_for(settings: Settings) -> Iterator[Right]:
    yield Right(("get", "list", "patch", "delete"), ("nodes",))
    yield Right(("get", "list", "patch"), ("services",))
    yield Right(("patch",), ("nodes/status", "services/status"))
    yield Right(("create",), ("events",))
    lease = ("coordination.k8s.io", SYSTEM_NAMESPACE, settings.account)
    yield Right(("get", "update"), ("leases",), *lease)
    plurals = tuple(map(plural_of, RESOURCE_KINDS))
    if settings.namespaces:
        # Not by a Role: a namespace's deletion would remove that before the finalizers.
        yield Right(("get", "list", "patch"), plurals, GROUP)
        yield Right(("patch",), tuple(f"{plural}/status" for plural in plurals), GROUP)
    for namespace in settings.namespaces:
        yield Right(("get",), ("secrets",), "", namespace)


def manifests_for(settings: Settings) -> Iterator[Fields]:
    yield from map(_definition, RESOURCE_KINDS)
    own = {"name": settings.account, "namespace": SYSTEM_NAMESPACE}
    yield {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": own}
    # The right to create a Lease could not be limited to this one.
    yield {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": own}
    rules: dict[str, list[Fields]] = {}
    for right in rights_for(settings):
        rule = {"apiGroups": [right.group], "resources": right.resources, "verbs": right.verbs}
        rules.setdefault(right.namespace, []).append(
            rule | ({"resourceNames": [right.name]} if right.name else {})
        )
    for namespace, listed in rules.items():
        kind = "Role" if namespace else "ClusterRole"
        head = {"apiVersion": f"{_RBAC}/v1", "kind": kind}
        metadata = {"name": settings.account} | ({"namespace": namespace} if namespace else {})
        yield head | {"metadata": metadata, "rules": listed}
        yield head | {
            "kind": f"{kind}Binding",
            "metadata": metadata,
            "roleRef": {"apiGroup": _RBAC, "kind": kind, "name": settings.account},
            "subjects": [{"kind": "ServiceAccount", **own}],
        }


def schema_of(shape: Shape) -> Fields:
    """Return a structural schema. It has no defaults, which would make every field managed."""
    schema: Fields = {"type": "object" if shape.type == "map" else shape.type, **shape.limits}
    if description := shape.meaning or shape.description:
        schema["description"] = description
    if shape.nullable:
        schema["nullable"] = True  # Otherwise Kubernetes drops a null.
    if shape.choices:
        schema["enum"] = [*shape.choices, *[None] * shape.nullable]
    if shape.type == "object":
        schema["properties"] = {name: schema_of(field) for name, field in shape.fields.items()}
        schema |= {"required": list(shape.required)} if shape.required else {}
    elif shape.item is not None:
        schema["items" if shape.type == "array" else "additionalProperties"] = schema_of(shape.item)
    return schema


def _definition(name: str) -> Fields:
    spec = _spec_schema(KINDS[RESOURCE_KINDS[name]])
    columns = [*_COLUMNS]
    if name == "Vm":
        columns.insert(2, ("Address", "string", ".status.addresses[0]"))
    version = {
        "name": VERSION,
        "served": True,
        "storage": True,
        "subresources": {"status": {}},
        "additionalPrinterColumns": [
            {"name": title, "type": kind, "jsonPath": path} for title, kind, path in columns
        ],
        "schema": {
            "openAPIV3Schema": {
                "type": "object",
                "required": ["spec"],
                "properties": {"spec": spec, "status": {"type": "object", "properties": _STATUS}},
            }
        },
    }
    names = {"kind": name, "plural": plural_of(name), "categories": ["novacron"]}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural_of(name)}.{GROUP}"},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": names, "versions": [version]},
    }


def _spec_schema(kind: Kind) -> Fields:
    schema = schema_of(kind.shape)
    fields = schema["properties"]
    fields["name"]["description"] = "The name in NovaCron; by default that of the resource."
    if required := [name for name in schema.pop("required") if name != "name"]:
        schema["required"] = required
    is_offered = {
        "allowStop": kind.name in ("vm", "vm-group"),
        "allowShrink": kind.name in ("vm", "vm-group"),
        "allowDetach": kind.name == "volume",
        "allowReplace": not kind.holds_data,
    }
    for flag, meaning in _FLAGS.items():
        if is_offered.get(flag, True):
            fields[flag] = {"type": "boolean", "description": meaning}
    fields["deletionPolicy"] = _TEXT | {
        "enum": ["Keep", "Delete"],
        "description": "What becomes of the object when this resource is deleted; by default Keep.",
    }
    if pattern := secret_pattern(kind):
        reference = _record(name=_TEXT | {"minLength": 1}, key=_TEXT)
        fields["secrets"] = {
            "type": "array",
            "description": "Fields whose values are in Secrets of the resource's namespace.",
            "maxItems": 100,
            "items": _record(field=_TEXT | {"pattern": pattern}, secretKeyRef=reference),
        }
    return schema | {"x-kubernetes-validations": [_SAME_NAME]}


def _record(**fields: Fields) -> Fields:
    return {"type": "object", "required": list(fields), "properties": fields}
