"""Invariants of deleted VMs and volumes: their files stay until a purge, and they return whole."""

from __future__ import annotations

from collections.abc import Iterator

from shared.derived.vm_properties import may_have_run, volume_name
from shared.model import Power, Vm
from shared.records.deleted import Deleted, PurgeCause
from shared.records.history_entries import AuditRecord, Event
from shared.records.volumes import Volume
from tests.sim.components.clocks import RATES
from tests.sim.observers.deleted_replay import data_files, item_of
from tests.sim.observers.events import (
    Committed,
    Erased,
    Resumed,
    SimEvent,
    SpaceWithheld,
    Started,
    WrongUndelete,
)
from tests.sim.observers.replay import Replay


def kept_files_await_their_purge(before: Replay, event: SimEvent) -> Iterator[str]:
    """I45: A deletion that keeps the disks deletes none of their files before a committed purge."""
    if not isinstance(event, Erased) or not event.volume or event.merged:
        return
    kept = [(item_of(deleted), deleted.node) for deleted in before.kept.kept()]
    vm = before.vms.get(event.vm_id)
    if vm is not None and vm.deletion is not None and not vm.deletion.is_recorded:
        # After a restore, its node may still follow the order of a deletion that was final.
        is_final = before.has_earlier(event.node, ("remove", vm.id, ""))
        kept += [] if is_final or vm.status.migration else [(vm, vm.status.node or "")]
    for item, node_id in kept:
        if _is_file_of(before, event, item, node_id) and not _is_image_copy(before, event, item):
            yield f"{event.node} deletes {event.volume}, and nobody has purged {item.id}"


def live_files_are_never_purged(before: Replay, event: SimEvent) -> Iterator[str]:
    """I45: No purge deletes a file of a VM or volume that exists, or that a restore has lost."""
    if not isinstance(event, Erased) or not event.volume or event.merged:
        return
    for deleted in before.kept.records.values():
        if deleted.purge is None or not _is_file_of(before, event, item_of(deleted), deleted.node):
            continue
        if deleted.id in before.kept.undeleted:
            yield f"{event.node} purges {event.volume}, and {deleted.id} was undeleted"
        for vm in before.vms.values():
            if not vm.deleting and _is_file_of(before, event, vm, vm.status.node or ""):
                yield f"{event.node} purges {event.volume}, which {vm.name} has"
    for volume in before.volumes.values():
        # The files of an attached one are merged and moved like those of any disk.
        is_at_rest = volume.id in before.kept.undeleted and volume.vm is None
        if is_at_rest and _is_file_of(before, event, volume, volume.node or ""):
            yield f"{event.node} deletes {event.volume}, and {volume.name} was undeleted"


def deleted_vm_never_runs(before: Replay, event: SimEvent) -> Iterator[str]:
    """I45: A VM is recorded as deleted only when no guest of it runs, and none starts then.

    Only a node that the VM has left may carry out a failed start late. The deletion waits for that
    node's cleanup, and so does a start after an undelete.
    """
    if isinstance(event, Started | Resumed):
        is_deleted = any(deleted.id == event.vm_id for deleted in before.kept.kept())
        vm = before.vms.get(event.vm_id)
        is_awaited = vm is not None and any(
            before.names.get(left.node) == event.node and event.generation <= left.generation
            for left in vm.status.leftovers
            if not left.empty
        )
        if is_deleted and not is_awaited and (event.vm_id, event.generation) not in before.disowned:
            yield f"{event.vm_id} runs on {event.node}, and is a deleted VM"
    for _, vm_id, record in event.records if isinstance(event, Committed) else ():
        # A restored deletion that was in progress may have been undone since.
        is_known = vm_id in before.kept.records or vm_id in before.kept.undeleted
        if isinstance(record, Deleted) and not is_known:
            node = before.names.get(record.node, "")
            generation = before.running.get((node, vm_id))
            if generation is not None and (vm_id, generation) not in before.disowned:
                yield f"{vm_id} is recorded as deleted, and its guest runs on {node}"


def undelete_starts_nothing(before: Replay, event: SimEvent) -> Iterator[str]:
    """I45: A VM returns stopped, above all its generations, and never once its purge has begun."""
    if not isinstance(event, Committed):
        return
    audited = {(e.action, e.object) for e in event.history if isinstance(e, AuditRecord)}
    for item in before.kept.returning(event):
        if before.kept.records[item.id].purge is not None:
            yield f"{item.id} returns, although its purge has begun"
        if not isinstance(item, Vm) or ("vm.undelete", item.id) not in audited:
            continue
        starts = item.spec.power is not Power.STOPPED or item.status.attempt is not None
        if starts and ("vm.start", item.id) not in audited:
            yield f"the undelete of {item.id} starts it"
        if item.expiry is not None or item.member is not None:
            yield f"{item.id} returns with its expiry or its group"
        if any(vm == item.id and used >= item.status.generation for vm, used in before.started):
            yield f"{item.id} returns with generation {item.status.generation}, which was used"


def undeleted_vm_has_its_data(before: Replay, event: SimEvent) -> Iterator[str]:
    """I45: An undeleted VM has the disks, snapshots, TPM and UEFI variables of its last guest."""
    if isinstance(event, WrongUndelete):
        yield event.complaint


def kept_disks_cost_no_space(before: Replay, event: SimEvent) -> Iterator[str]:
    """I45: A VM fits where an equal one was deleted, and its pool does not stay full."""
    if isinstance(event, SpaceWithheld):
        yield event.complaint


def retention_is_served(before: Replay, event: SimEvent) -> Iterator[str]:
    """I45: Nothing is purged by age before its retention is over, whatever date a clock shows."""
    for entry in event.history if isinstance(event, Committed) else ():
        if isinstance(entry, Event) and entry.data.get("cause") == PurgeCause.AGE.value:
            assert isinstance(event, Committed), "only commits have a history"
            kept_s, keep_s = event.time_s - before.kept.since_s[entry.object], before.kept.keep_s
            if kept_s * max(RATES) < keep_s:
                yield f"{entry.object} is purged after {kept_s:.0f} s of {keep_s} s"


def _is_image_copy(replay: Replay, erased: Erased, item: Vm | Volume) -> bool:
    """Return whether a file only has an image's data. A deletion removes an unfinished copy."""
    if not isinstance(item, Vm) or may_have_run(item) or replay.has_started(item.id):
        return False
    return any(erased.volume == volume_name(item.id, origin.disk) for origin in item.origins)


def _is_file_of(replay: Replay, erased: Erased, item: Vm | Volume, node_id: str) -> bool:
    is_there = erased.shared or replay.names.get(node_id) == erased.node
    return is_there and erased.volume in data_files(item)
