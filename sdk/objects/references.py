"""Finds the other objects that declared fields refer to."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .shapes import FieldPath

# The API names a field after the kind that it refers to.
_KIND_BY_FIELD = {
    "flavor": "flavor",
    "floating_ip": "floating-ip",
    "groups": "security-group",
    "image": "image",
    "network": "network",
    "networks": "network",
    "of_tenant": "tenant",
    "outside": "network",
    "pool": "pool",
    "provider": "identity-provider",
    "router": "router",
    "service_account": "service-account",
    "ssh_keys": "ssh-key",
    "target": "backup-target",
    "targets": "backup-target",
    "template": "template",
    "tenant": "tenant",
    "tenants": "tenant",
    "vm": "vm",
    "vm_group": "vm-group",
}
# The keys of these fields belong to users or to other systems.
_OPAQUE = frozenset({"labels", "node_labels", "selector", "match", "ceph", "container"})


def referred_kind(path: FieldPath) -> str | None:
    """Return the kind of object that the text at a path names, if any."""
    names = [part for part in path if isinstance(part, str)]
    if not names or _OPAQUE.intersection(names):
        return None
    return "network" if names[0] == "networks" else _KIND_BY_FIELD.get(names[-1])


def references(value: Any, path: FieldPath = ()) -> Iterator[tuple[FieldPath, str, str]]:
    """Yield the path, the kind, and the name or id of each reference in declared fields."""
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from references(item, (*path, key))
    elif isinstance(value, str) and (kind := referred_kind(path)):
        yield path, kind, value
