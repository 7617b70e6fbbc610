"""Lists what a node has before its update, and what it lacks afterwards. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from controlplane.fencing.rules import MachineFacts, same_machine
from controlplane.state.cluster_state import ClusterState
from shared.model import Node
from shared.parts.inventory import Inventory
from shared.parts.virtualization import KVM
from shared.records.networks import Network

REPLICA, MEMBER = "its replica of the control plane", "its etcd member"


def traits(state: ClusterState, node: Node, machine: MachineFacts) -> dict[str, int]:
    """Return how many of each thing a node has, by the names that users read."""
    found = {REPLICA: len(replicas_on(machine)), MEMBER: sum(members_on(machine))}
    if node.machine is not None and (uuid := node.machine.firmware_uuid):
        found[f"its machine (UUID {uuid})"] = 1  # The boot of a copy proves no update.
    if (inventory := node.inventory) is not None:
        found |= dict.fromkeys(_facilities(state, node, inventory), 1)
        found |= {f"device {device.name}": device.count for device in inventory.devices}
        found |= {f"huge pages of {p.size_mib} MiB": p.total for p in inventory.hugepages}
    return {name: count for name, count in found.items() if count}


def missing(had: Mapping[str, int], has: Mapping[str, int]) -> list[str]:
    return [
        f"{name} ({has[name]} of {count})" if name in has else name
        for name, count in had.items()
        if has.get(name, 0) < count
    ]


def is_impaired(state: ClusterState, node: Node) -> bool:
    """Return whether a node's report may lack something that the node will have again."""
    if node.inventory is None or node.faults:
        return True
    if node.maintenance is None or not node.maintenance.is_evacuated:
        return False
    had = {name: n for name, n in node.maintenance.had.items() if name not in (REPLICA, MEMBER)}
    machine = MachineFacts(
        node="", address="", boot_id="", leader_boot_id="", replicas=(), members=()
    )
    return bool(missing(had, traits(state, node, machine)))


def with_aliases(machine: MachineFacts) -> MachineFacts:
    """Give the node's address to etcd's members at an address of a replica on its machine."""
    aliases = [
        at for replica in machine.replicas if machine.runs(replica) for at in replica.addresses
    ]
    members = tuple(
        replace(member, address=machine.address)
        if any(same_machine(alias, member.address) for alias in aliases)
        else member
        for member in machine.members
    )
    return replace(machine, members=members)


def hosts_control_plane(machine: MachineFacts) -> bool:
    return bool(replicas_on(machine) or members_on(machine))


def replicas_on(machine: MachineFacts) -> list[str]:
    return [replica.name for replica in machine.replicas if machine.runs(replica)]


def members_on(machine: MachineFacts) -> list[bool]:
    """Return for each etcd member on the machine whether it responds."""
    return [member.answers for member in machine.members if machine.hosts(member)]


def control_plane_need(machine: MachineFacts) -> str:
    """Return why the control plane would stop without the machine; empty if it would not."""
    here, total = members_on(machine), len(machine.members)
    elsewhere = sum(member.answers for member in machine.members) - sum(here)
    if here and elsewhere <= total // 2:
        return (
            f"etcd would lose its quorum: {elsewhere} of its {total} members respond on other "
            "machines (novacron cluster members)"
        )
    if 0 < len(replicas_on(machine)) == len(machine.replicas):
        return "no replica of the control plane runs on another machine (novacron cluster status)"
    return ""


def is_indispensable(machine: MachineFacts) -> bool:
    """Return whether etcd needs the machine even while all of its members respond."""
    here, total = len(members_on(machine)), len(machine.members)
    return here > 0 and total - here <= total // 2


def _facilities(state: ClusterState, node: Node, inventory: Inventory) -> Iterator[str]:
    if inventory.virtualization == KVM:
        yield "KVM"
    if not node.faults:
        yield "a working libvirt"
    models, bridges = {*inventory.cpu.models}, {bridge.name for bridge in inventory.bridges}
    # Only those in use are required: new microcode removes models. Afterwards all count, since
    # their use may have ended.
    if node.maintenance is None:
        models &= _models_in_use(state, node)
        bridges &= {stored.record.bridge for stored in state.all_of(Network)}
    yield from (f"CPU model {model}" for model in sorted(models))
    unusable = {*inventory.pool_faults, *inventory.stalled_pools}
    for pool in inventory.pools:
        if not pool.unavailable and pool.name not in unusable:
            yield f"storage pool {pool.name}"
            if pool.mounted:
                yield f"the mount of storage pool {pool.name}"
    yield from (f"network {name}" for name in inventory.networks)
    yield from (f"bridge {name}" for name in sorted(bridges))
    if (ovn := inventory.ovn) is not None:
        if not ovn.fault and node.ovn_behind_since is None:
            yield "overlay networks"
        yield from (f"uplink {uplink.name}" for uplink in ovn.uplinks if not uplink.fault)


def _models_in_use(state: ClusterState, node: Node) -> set[str]:
    cluster = state.cluster()
    models = {stored.record.status.cpu for stored in state.vms.values()}
    return models if cluster is None else models | {cluster.cpu.model_on(node.labels)}
