"""Turns the spec of a custom resource into the fields that the SDK compares."""

from __future__ import annotations

import base64
import hashlib
from copy import deepcopy

import msgspec

from controlplane.cli.kubernetes.kube_api import path_of
from controlplane.cli.kubernetes.task import Refused, Task
from sdk.objects import Fields, Kind
from sdk.objects.containers import ENV, SECRET
from sdk.objects.shapes import FieldPath, set_at, value_at, without

# The fields of a spec that are for the controller.
OPTIONS = (
    *("adopt", "deletionPolicy", "secrets"),
    *("allowDetach", "allowReplace", "allowShrink", "allowStop"),
)
_ENV_PREFIX = ".".join(map(str, ENV)) + "."


def secret_pattern(kind: Kind) -> str:
    """Return the pattern of the fields that can come from a Secret; empty if there are none."""
    parts = kind.shape.fields["cloud_init"].fields if "cloud_init" in kind.secrets else ()
    fields = [rf"cloud_init\.{part}" for part in parts]
    if ENV in kind.secret_paths:
        fields.append(_ENV_PREFIX.replace(".", r"\.") + "[A-Za-z_][A-Za-z0-9_.-]*")
    return f"^({'|'.join(fields)})$" if fields else ""


def name_of(task: Task) -> str:
    return str(task.spec.get("name") or task.metadata["name"])


def plain_fields(task: Task) -> Fields:
    """Return the fields that can be compared without reading a Secret or sending a request."""
    fields = without(task.spec, *OPTIONS, "cloud_init") | {"name": name_of(task)}
    for entry in task.spec.get("secrets", ()):
        if (path := _path_of(entry))[: len(ENV)] == ENV:
            fields = _with_value(fields, path, SECRET)
    return fields


def whole_fields(task: Task) -> Fields:
    """Return all fields, with the values of Secrets. Raises KubeError, Refused."""
    fields = without(task.spec, *OPTIONS) | {"name": name_of(task)}
    for entry in task.spec.get("secrets", ()):
        name, key = entry["secretKeyRef"]["name"], entry["secretKeyRef"]["key"]
        secret = task.kube.send("GET", path_of("Secret", task.metadata["namespace"], name))
        try:
            value = base64.b64decode(secret.get("data", {})[key]).decode()
        except (KeyError, UnicodeDecodeError):
            raise Refused("InvalidSecret", f"the Secret {name} has no text in {key!r}") from None
        fields = _with_value(fields, _path_of(entry), value)
    return fields


def hidden_digest(task: Task) -> str:
    """Return a digest of what NovaCron does not return, without the content of any Secret."""
    spec = task.spec
    hidden = (spec.get("cloud_init"), value_at(spec, ENV), spec.get("secrets"))
    if not any(hidden):
        return "none"
    return hashlib.sha256(msgspec.json.encode(hidden, order="sorted")).hexdigest()[:16]


def with_other_variables(fields: Fields) -> Fields | None:
    """Return earlier fields for a comparison in which each variable has changed."""
    if not (variables := value_at(fields, ENV)):
        return None
    return _with_value({}, ENV, {name: f"not {value}" for name, value in variables.items()})


def _path_of(entry: Fields) -> FieldPath:
    field: str = entry["field"]
    is_variable = field.startswith(_ENV_PREFIX)  # Its name may have dots.
    return (*ENV, field.removeprefix(_ENV_PREFIX)) if is_variable else tuple(field.split("."))


def _with_value(fields: Fields, path: FieldPath, value: object) -> Fields:
    fields = deepcopy(fields)
    for depth in range(1, len(path)):
        if value_at(fields, path[:depth]) is None:
            set_at(fields, path[:depth], {})
    set_at(fields, path, value)
    return fields
