"""Lists what a placement rule can read of a VM, of its cell and of a node. Pure.

The names are those of the API. Nothing here changes with the load of a node, since results are
cached until a fact changes; and nothing names a single VM or node, since many then share a result.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from shared.model import Node, Vm
from shared.parts.inventory import Inventory
from shared.records.cluster import Cluster
from shared.records.federation import Cell, Membership

# Expressions compare texts and lists whole: these lengths bound the time that one takes.
TEXT_MAX = 256
LIST_MAX = 256

_encode = msgspec.msgpack.Encoder(order="deterministic").encode
TEXTS = "map<string,string>"
OBJECTS = "list<map<string,dyn>>"
# A list that placement rules cannot read.
CDROMS = "vm.spec.cdroms"


class RuledCell(NamedTuple):
    """This cluster's name and labels in its federation, or those that it kept when it left."""

    name: str = ""
    labels: dict[str, str] = {}  # noqa: RUF012 - never changed

    @classmethod
    def of(cls, own: Membership | Cell | None, cluster: Cluster | None) -> RuledCell:
        """``own`` is the cluster's membership, or its record as the hub."""
        if own is not None:
            return cls(own.name, own.labels)
        return cls() if cluster is None else cls(cluster.cell_name, cluster.cell_labels)


class RuledVm(NamedTuple):
    """A VM, the name of its tenant, whose record has only the id, and its cell.

    The cell's facts are read with the VM's, so every cached result is keyed by them too.
    """

    vm: Vm
    tenant: str
    cell: RuledCell = RuledCell()


class Fact(NamedTuple):
    """The type of a fact in CEL, the function that reads it, and the fields of a list's items."""

    type: str
    read: Callable[[Any], Any]
    fields: tuple[str, ...] = ()


class Dialect(Struct, frozen=True, eq=False):
    """The facts that one kind of rule can read; ``name`` is that kind, for messages."""

    name: str
    facts: Mapping[str, Fact]


class Use(Struct, frozen=True):
    """A fact that an expression reads; of labels only those with ``keys``, or all (None)."""

    name: str
    fact: Fact
    keys: frozenset[str] | None = None


class TooLong(Exception):
    """A node reports a text or list that is too long for rules."""


def _of_vm(read: Callable[[Vm], Any]) -> Callable[[RuledVm], Any]:
    return lambda seen: read(seen.vm)


def _reported(read: Callable[[Inventory], Any]) -> Callable[[Node], Any]:
    def of_node(node: Node) -> Any:
        assert node.inventory is not None, "rules are asked about nodes that have reported"
        return read(node.inventory)

    return of_node


def _disks(vm: Vm) -> list[dict[str, Any]]:
    """Return the VM's disks; one that begins empty has no ``source``."""
    return [
        {"name": disk.name, "size_gib": disk.size_gib, "pool": disk.pool}
        | ({} if disk.source is None else {"source": {"image": disk.source.image}})
        for disk in vm.spec.disks
    ]


VM_FACTS: dict[str, Fact] = {
    "vm.tenant": Fact("string", lambda seen: seen.tenant),
    "vm.labels": Fact(TEXTS, _of_vm(lambda vm: vm.labels)),
    "vm.spec.vcpus": Fact("int", _of_vm(lambda vm: vm.spec.vcpus)),
    "vm.spec.memory_mib": Fact("int", _of_vm(lambda vm: vm.spec.memory_mib)),
    "vm.spec.cpu": Fact("string", _of_vm(lambda vm: vm.spec.cpu or "")),
    "vm.spec.boot.firmware": Fact("string", _of_vm(lambda vm: vm.spec.boot.firmware.value)),
    "vm.spec.disks": Fact(OBJECTS, _of_vm(_disks), ("name", "size_gib", "pool", "source.image")),
    "vm.spec.nics": Fact(
        OBJECTS,
        _of_vm(lambda vm: [{"network": nic.network} for nic in vm.spec.nics]),
        ("network",),
    ),
    "vm.spec.devices": Fact(
        OBJECTS,
        _of_vm(
            lambda vm: [
                {"name": device.name, "amount": device.amount} for device in vm.spec.devices
            ]
        ),
        ("name", "amount"),
    ),
    "vm.spec.placement.node_labels": Fact(TEXTS, _of_vm(lambda vm: vm.spec.placement.node_labels)),
    "vm.spec.ha.restart": Fact("bool", _of_vm(lambda vm: vm.spec.ha.restart)),
    "vm.spec.ha.priority": Fact("int", _of_vm(lambda vm: vm.spec.ha.priority)),
    "cell.name": Fact("string", lambda seen: seen.cell.name),
    "cell.labels": Fact(TEXTS, lambda seen: seen.cell.labels),
}
NODE_FACTS: dict[str, Fact] = {
    "node.labels": Fact(TEXTS, lambda node: node.labels),
    "node.inventory.cpus": Fact("int", _reported(lambda has: has.cpus)),
    "node.inventory.memory_mib": Fact("int", _reported(lambda has: has.memory_mib)),
    "node.inventory.cpu.model": Fact("string", _reported(lambda has: has.cpu.model)),
    "node.inventory.cpu.vendor": Fact("string", _reported(lambda has: has.cpu.vendor)),
    "node.inventory.cpu.flags": Fact("list<string>", _reported(lambda has: [*has.cpu.flags])),
    "node.inventory.cpu.sockets": Fact("int", _reported(lambda has: has.cpu.sockets)),
    "node.inventory.cpu.cores": Fact("int", _reported(lambda has: has.cpu.cores)),
    "node.inventory.cpu.threads": Fact("int", _reported(lambda has: has.cpu.threads)),
    "node.inventory.pools": Fact(
        OBJECTS,
        _reported(
            lambda has: [
                {"name": pool.name, "capacity_gib": pool.capacity_gib, "shared": pool.shared}
                for pool in has.pools
            ]
        ),
        ("name", "capacity_gib", "shared"),
    ),
    "node.inventory.devices": Fact(
        OBJECTS,
        _reported(
            lambda has: [{"name": device.name, "count": device.count} for device in has.devices]
        ),
        ("name", "count"),
    ),
    "node.inventory.networks": Fact("list<string>", _reported(lambda has: [*has.networks])),
    "node.inventory.virtualization": Fact("string", _reported(lambda has: has.virtualization)),
    "node.inventory.versions.agent": Fact("string", _reported(lambda has: has.versions.agent)),
    "node.inventory.versions.libvirt": Fact("string", _reported(lambda has: has.versions.libvirt)),
    "node.inventory.versions.qemu": Fact("string", _reported(lambda has: has.versions.qemu)),
    "node.inventory.versions.kernel": Fact("string", _reported(lambda has: has.versions.kernel)),
}
PLACEMENT = Dialect("placement rules", VM_FACTS | NODE_FACTS)
# The lists that an expression may go through item by item, and the most items of one.
LOOPS = (*(name for name, fact in PLACEMENT.facts.items() if fact.type == OBJECTS), CDROMS)
LOOP_MAX = 32


def read_facts(uses: Iterable[Use], thing: object) -> dict[str, Any]:
    """Return what an expression reads, without the facts that are missing. Raises TooLong."""
    facts = {}
    for use in uses:
        value = use.fact.read(thing)
        if value is None:
            continue
        if use.keys is not None:
            value = {key: value[key] for key in use.keys if key in value}
        if _is_too_long(use.name, value):
            raise TooLong(f"{use.name} is too long for rules")
        facts[use.name] = value
    return facts


def key_of(facts: object) -> bytes:
    """Return a short key that is equal for equal facts."""
    return hashlib.blake2b(_encode(facts), digest_size=16).digest()


def _is_too_long(name: str, value: object) -> bool:
    if isinstance(value, str):
        return len(value) > TEXT_MAX
    if isinstance(value, list):
        return len(value) > (LOOP_MAX if name in LOOPS else LIST_MAX) or any(
            _is_too_long("", each) for each in value
        )
    # Labels are bounded when they are set.
    return isinstance(value, Mapping) and any(_is_too_long("", each) for each in value.values())
