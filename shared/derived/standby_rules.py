"""Decides which VMs a standby is for, and whether their copies are recent enough. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta

from msgspec import Struct

from shared.derived.disk_claims import backup_tie, incomplete_disks
from shared.derived.vm_properties import (
    has_migrated,
    is_held_for_revert,
    is_standby_vm,
    may_have_run,
    transit_hold,
    unknown_node,
)
from shared.journals.peers import LEAVING_STAGES
from shared.model import Node, Vm
from shared.parts.node_power import NodeLoss
from shared.records.backups import Backup
from shared.records.standbys import INTERVALS_MAX, Standby, StandbyCopy, StandbyDisk, StandbySeries

REWOUND = "predates a snapshot revert, a restore or the attachment of a used volume"


class StandbyCopyRef(Struct, frozen=True):
    """A copy, and the series that has it."""

    series: StandbySeries
    copy: StandbyCopy


def covers(standby: Standby, vm: Vm) -> bool:
    if standby.tenant != vm.tenant or vm.deleting or vm.temporary or vm.cloud is not None:
        return False
    return standby.vm == vm.id if standby.vm else standby.labels.items() <= vm.labels.items()


def standby_of(standbys: Iterable[Standby], vm: Vm) -> Standby | None:
    """Return the standby that counts for a VM: its own, else the most frequent, else the oldest."""
    covering = (standby for standby in standbys if covers(standby, vm))
    return min(covering, key=lambda each: (not each.vm, each.every_s, each.id), default=None)


def why_without_copies(vm: Vm, node: Node | None) -> str:
    """Return why a VM that a standby covers gets no copies; empty if it does. ``node`` is its."""
    if vm.adoption is not None:
        return "it was adopted, and its definition exists only on its node"
    if has_migrated(vm):
        return "it has migrated to another cluster"
    if vm.moved is not None:
        return "it has moved to a cloud"
    if is_standby_vm(vm):
        return "it is a recovery plan's standby VM, and gets copies after its failover"
    if not vm.spec.disks:
        return "it has no disks"
    if node is None or not may_have_run(vm):
        return "it has never run, so its disks have no data"
    if all(disk.pool in node.shared_pools for disk in vm.spec.disks):
        return (
            "all its disks are in shared pools, so it survives a node failure without replication"
        )
    return ""


def disks_to_copy(
    standby: Standby, vm: Vm, node: Node, known: Iterable[StandbyDisk]
) -> tuple[StandbyDisk, ...]:
    """Return a VM's disks, each with the pool for its copies; ``node`` is the VM's.

    ``known`` disks keep their pool. Shared disks are copied, too, or the VM would start with disks
    of two moments; they go to the pool of its first local one.
    """
    pools = {disk.name: disk.pool for disk in known}
    local = {disk.name: disk.pool for disk in vm.spec.disks if disk.pool not in node.shared_pools}
    first = next(iter(local.values()), "default")
    return tuple(
        StandbyDisk(
            name=disk.name,
            pool=pools.get(disk.name) or standby.pool or local.get(disk.name, first),
            size_gib=disk.size_gib,
            volume=disk.volume,
            key=vm.disks.key_of(disk.name),
        )
        for disk in vm.spec.disks
    )


def present_series(series: Iterable[StandbySeries]) -> StandbySeries | None:
    """Return the one of a VM's series that gets new copies."""
    return next((each for each in series if not (each.superseded or each.deleting)), None)


def usable_copies(series: Iterable[StandbySeries]) -> list[StandbyCopyRef]:
    """Return the copies in a VM's series that it can start from, oldest first."""
    found = [
        StandbyCopyRef(each, copy) for each in series if not each.deleting for copy in each.copies
    ]
    return sorted(found, key=lambda ref: (ref.copy.at, ref.copy.id))


def copies_elsewhere(series: Iterable[StandbySeries], vm: Vm) -> list[StandbyCopyRef]:
    """Return the copies that would survive the loss of a VM's node, oldest first."""
    return usable_copies(each for each in series if each.node != vm.status.node)


def copy_nodes(series: Iterable[StandbySeries]) -> tuple[str, ...]:
    """Return the nodes that store or receive a VM's copies."""
    return tuple(each.node for each in series if each.node and not each.deleting)


def same_node_notes(series: Iterable[StandbySeries], node: Node) -> tuple[str, ...]:
    """Return a warning if a VM moves to the node that has all its copies."""
    if {ref.series.node for ref in usable_copies(series)} != {node.id}:
        return ()
    return (
        f"its only standby copies are also on {node.name}: it would not survive the loss of that "
        "node until another node has a copy",
    )


def lacks_nothing(copy: StandbyCopy, vm: Vm) -> bool:
    """Return whether a VM has been stopped, and its disks unchanged, ever since a copy."""
    same = (copy.generation, copy.change) == (vm.status.generation, vm.disks.change)
    return copy.at_rest and same


def missing_disks(copy: StandbyCopy, vm: Vm) -> list[str]:
    """Return the names of the disks that a VM got after a copy was made."""
    copied = {(disk.name, disk.volume) for disk in copy.disks}
    return [disk.name for disk in vm.spec.disks if (disk.name, disk.volume) not in copied]


def why_outdated(copy: StandbyCopy, vm: Vm) -> str:
    """Return how a copy differs from a VM's disks beyond the guest's writes; empty if it does not.

    The text continues a sentence whose subject is the copy.
    """
    gaps = []
    if missing := missing_disks(copy, vm):
        gaps.append(f"lacks disk{'s' if len(missing) > 1 else ''} {', '.join(missing)}")
    if vm.disks.rewound > copy.change:
        gaps.append(REWOUND)
    return " and ".join(gaps)


def missing_time(copy: StandbyCopy, vm: Vm, node: Node | None, now: datetime) -> timedelta:
    """Return how much of a guest's work a copy lacks at most; ``node`` is the VM's."""
    if lacks_nothing(copy, vm):
        return timedelta()
    until = node.off.at if node is not None and node.is_off and node.off is not None else now
    return max(timedelta(), until - copy.at)


def age_max(standby: Standby) -> timedelta:
    return timedelta(seconds=INTERVALS_MAX * standby.every_s)


def is_overdue(
    standby: Standby,
    vm: Vm,
    series: Iterable[StandbySeries],
    backups: Iterable[Backup],
    now: datetime,
) -> bool:
    """Return whether a VM's newest copy is too old, or its first one too late.

    No copy is made during a backup, so the time of the VM's ``backups`` is left out. A VM that has
    been stopped for long has as much time after its start. Only copies on other nodes count.
    Transfers may wait for a migration to another cluster, so only their failure counts then.
    """
    series = [each for each in series if not each.deleting]
    if not series or vm.status.backup is not None:
        return False
    is_leaving = vm.transit is not None and vm.transit.stage in LEAVING_STAGES
    if is_leaving and not any(kept.problem for kept in series):
        return False
    copies = copies_elsewhere(series, vm)
    since = copies[-1].copy.at if copies else min(each.created_at for each in series)
    if copies and copies[-1].copy.at_rest:
        if lacks_nothing(copies[-1].copy, vm):
            return False
        since = max(since, _woken_at(vm, copies[-1].copy))
    excused_s = sum(backup.took_s for backup in backups if backup.at >= since)
    return now - since - timedelta(seconds=excused_s) > age_max(standby)


def why_held(vm: Vm) -> str:
    """Return why a VM could start from no copy even if its node were off; empty if it could."""
    if vm.deleting:
        return "it is being deleted"
    if vm.status.unproven is not None:
        return unknown_node(vm)
    if why := transit_hold(vm) or incomplete_disks(vm):
        return why
    if vm.status.backup is not None and vm.status.backup.restores:
        return f"{vm.status.backup.operation} is restoring its disks: wait for it to finish"
    return backup_tie(vm) if is_held_for_revert(vm) else ""


def why_not_by_itself(
    standby: Standby | None, vm: Vm, node: Node, series: Iterable[StandbySeries], now: datetime
) -> str:
    """Return why a VM would not start from its newest copy unasked, if ``node``, its own, were
    proven off now or is so already; empty if it would.
    """
    copies = usable_copies(each for each in series if each.node != node.id)
    if standby is None or not copies:
        return "no other node has a copy of its disks"
    if not vm.spec.ha.restart:
        return "HA restart is disabled for it (ha.restart is false)"
    if vm.spec.ha.on_node_loss is not NodeLoss.RESTART:
        return "it is set to wait for its node (ha.on_node_loss)"
    if standby.on_node_loss is not NodeLoss.RESTART:
        return f"its standby {standby.name!r} is set to manual failover"
    if outdated := why_outdated(copies[-1].copy, vm):
        return f"its newest copy {outdated}"
    if missing_time(copies[-1].copy, vm, node, now) > age_max(standby):
        return f"its newest copy is older than {INTERVALS_MAX} replication intervals"
    return ""


def _woken_at(vm: Vm, copy: StandbyCopy) -> datetime:
    """Return since when, at the latest, a copy of a stopped VM has been lacking something."""
    attempt = vm.status.attempt
    if attempt is not None and attempt.generation > copy.generation:
        return attempt.permitted_at if attempt.generation == copy.generation + 1 else copy.at
    return vm.updated_at
