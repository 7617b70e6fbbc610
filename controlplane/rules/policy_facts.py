"""Lists what admission rules and event rules can read, besides the facts of placement rules. Pure.

A fact of an admission rule changes only when a user changes the VM, except for its backups.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import to_builtins

from controlplane.rules.facts import NODE_FACTS, VM_FACTS, Dialect, Fact, RuledCell
from shared.model import Node, Vm
from shared.records.history_entries import Event

# The age of a VM's last backup if it has none, so that each upper bound fails.
NEVER_H = 1_000_000


class BackupFacts(NamedTuple):
    plans: list[str]
    age_h: int


class JudgedVm(NamedTuple):
    """A VM, with what its record lacks. ``name_of`` resolves the id of an image or a network."""

    vm: Vm
    tenant: str
    cell: RuledCell
    name_of: Callable[[str], str]
    backups: Callable[[Vm], BackupFacts]


class JudgedEvent(NamedTuple):
    """An event, with the name of its tenant, and with its VM and node as they are now."""

    event: Event
    tenant: str
    vm: JudgedVm | None
    node: Node | None


def _disks(seen: JudgedVm) -> list[dict[str, Any]]:
    return [
        {"name": disk.name, "size_gib": disk.size_gib, "pool": disk.pool}
        | ({} if disk.source is None else {"source": {"image": seen.name_of(disk.source.image)}})
        for disk in seen.vm.spec.disks
    ]


def _nics(seen: JudgedVm) -> list[dict[str, Any]]:
    nics = seen.vm.spec.nics
    return [{"network": seen.name_of(nic.network), "groups": [*nic.groups]} for nic in nics]


def _own(kind: str, read: Callable[[Vm], Any]) -> Fact:
    return Fact(kind, lambda seen: read(seen.vm))


ADMISSION_FACTS: dict[str, Fact] = {
    **VM_FACTS,
    "vm.name": _own("string", lambda vm: vm.name),
    "vm.description": _own("string", lambda vm: vm.description),
    "vm.flavor": _own("string", lambda vm: vm.flavor or ""),
    "vm.protected": _own("bool", lambda vm: vm.protected),
    "vm.expires": _own("bool", lambda vm: vm.expiry is not None),
    "vm.vm_group": _own("string", lambda vm: vm.member.group_name if vm.member else ""),
    "vm.cloud": _own("string", lambda vm: vm.cloud.cloud_name if vm.cloud else ""),
    "vm.spec.boot.secure_boot": _own("bool", lambda vm: vm.spec.boot.secure_boot),
    "vm.spec.hardware.tpm": _own("bool", lambda vm: vm.spec.hardware.tpm),
    "vm.spec.guest.ssh_keys": _own("list<string>", lambda vm: [*vm.spec.guest.ssh_keys]),
    "vm.spec.disks": VM_FACTS["vm.spec.disks"]._replace(read=_disks),
    "vm.spec.nics": VM_FACTS["vm.spec.nics"]._replace(read=_nics, fields=("network", "groups")),
    "vm.backup.plans": Fact("list<string>", lambda seen: seen.backups(seen.vm).plans),
    "vm.backup.age_h": Fact("int", lambda seen: seen.backups(seen.vm).age_h),
}
ADMISSION = Dialect("admission rules", ADMISSION_FACTS)
# Few VMs have the same values of these.
INDIVIDUAL = ("vm.name", "vm.description")


def _of_part(part: str, facts: dict[str, Fact]) -> dict[str, Fact]:
    """Return facts that are read from an event's VM or node; None if it has none."""

    def reading(fact: Fact) -> Callable[[JudgedEvent], Any]:
        return lambda seen: None if (own := getattr(seen, part)) is None else fact.read(own)

    return {name: fact._replace(read=reading(fact)) for name, fact in facts.items()}


EVENTS = Dialect(
    "event rules",
    {
        "event.kind": Fact("string", lambda seen: seen.event.kind),
        "event.by": Fact("string", lambda seen: seen.event.by),
        "event.object_name": Fact("string", lambda seen: seen.event.name),
        "event.tenant": Fact("string", lambda seen: seen.tenant),
        "event.data": Fact("map<string,dyn>", lambda seen: to_builtins(seen.event.data)),
        **_of_part("vm", ADMISSION_FACTS),
        **_of_part("node", {"node.name": Fact("string", lambda node: node.name), **NODE_FACTS}),
    },
)
