"""Invariants that hold once all faults are healed and the cluster has come to rest."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any

from msgspec import Struct

from controlplane.commands.node.fencing import FENCE
from controlplane.scheduler.moves import loss_blocker
from controlplane.state.cluster_state import ClusterState
from shared.derived.ceph_images import image_of_volume
from shared.derived.disk_merges import mergeable_pairs
from shared.derived.snapshot_memory import is_memory_file, memories, memory_files
from shared.derived.vm_properties import (
    LOCATED,
    PLACED,
    all_files,
    attempt_generation,
    condition,
    disk_of_file,
    is_deleted,
    may_have_run,
    names_volume,
    nodes_of,
    own_files,
    switches_pool,
    with_next_settings,
)
from shared.journals.clones import CloneJournal
from shared.journals.migration import DrainJournal
from shared.model import Node, NodeState, Operation, Power, Vm
from shared.parts.cloud_instance import InstanceState
from shared.parts.node_power import ended_boot
from shared.records.standbys import copy_file
from tests.sim.invariants.live_changes import changes_have_settled
from tests.sim.observers.deleted_replay import data_files, item_of, possible_files
from tests.sim.observers.replay import Replay, attempt_is_open


class Found(Struct, frozen=True, kw_only=True):
    """The actual state of one node when everything has come to rest.

    ``running`` (also paused, by whomever) and ``defined`` are generations by VM id; ``volumes`` are
    names, and ``over`` says what some of them lie over. ``is_gone``: its power is off for ever.
    """

    node: str
    running: dict[str, int]
    paused: tuple[str, ...]
    defined: dict[str, int]
    volumes: tuple[str, ...]
    shared_volumes: tuple[str, ...] = ()
    over: dict[str, str] = {}
    is_gone: bool = False


def everything_settles(replay: Replay, nodes: Iterable[Found]) -> Iterator[str]:
    """I5, I24: No operation is open, every node is ready, and what is there is as recorded."""
    found = {node.node: node for node in nodes}
    gone = {name for name, node in found.items() if node.is_gone}
    waiting = {vm.id for vm in replay.vms.values() if _waits_for_newest_data(vm, replay, gone)}
    switching = {vm.id for vm in replay.vms.values() if _switches_on_lost_node(vm, replay, gone)}
    waiting |= switching
    # Until their deadline, clones queue behind whatever holds their original.
    queued = {
        operation.target
        for operation in replay.operations.values()
        if isinstance(operation.saga, CloneJournal) and operation.saga.original in waiting
    }
    waiting |= queued
    for operation in replay.operations.values():
        if operation.target in waiting or _waits_for_lost_node(operation, replay, gone):
            continue
        left = operation.saga.left if isinstance(operation.saga, DrainJournal) else ()
        if left and waiting >= {each.vm for each in left}:
            continue  # It ends once the last VM has left the node.
        yield f"{operation.id} ({operation.kind} of {operation.target}) is still open"
    for node in replay.nodes.values():
        if found[node.name].is_gone:
            if ended_boot(node.boot_id) is None:
                yield f"{node.name} has no power, and is not recorded as off"
        elif node.state is not NodeState.READY:
            yield f"{node.name} is {node.state.value}"
    for vm in replay.vms.values():
        if vm.status.backup is not None and vm.id not in switching | queued:
            yield f"{vm.id} is still claimed by {vm.status.backup.operation}"
        if vm.id not in waiting and _keeps_temporary_snapshot(vm, replay, gone):
            yield f"{vm.id} still has the temporary snapshot of a clone"
        if vm.id not in waiting:
            yield from _settled_vm(vm, replay, found)
    yield from standbys_have_settled(replay, found)
    yield from deletions_have_settled(replay, found)
    yield from changes_have_settled(replay)
    for each in found.values():
        if not each.is_gone:
            yield from nothing_is_left_over(replay, each)
        yield from snapshots_are_kept(replay, each)


def _waits_for_lost_node(operation: Operation, replay: Replay, gone: set[str]) -> bool:
    """Return whether an operation waits until its deadline for a node that never returns."""
    vm = replay.vms.get(operation.target)
    node = replay.nodes.get(operation.target if vm is None else vm.status.node or "")
    is_known = operation.kind == FENCE or operation.saga is None
    return node is not None and node.name in gone and is_known and not (vm and vm.deleting)


def _keeps_temporary_snapshot(vm: Vm, replay: Replay, gone: set[str]) -> bool:
    """Return whether a VM has one, and does not wait for a lost node to change its disks."""
    waits = any(replay.names.get(node_id) in gone for node_id in nodes_of(vm))
    return not waits and any(each.temporary for each in vm.disks.snapshots)


def _switches_on_lost_node(vm: Vm, replay: Replay, gone: set[str]) -> bool:
    """Return whether only a node that never returns knows in which pool a VM's disk is."""
    return switches_pool(vm) and replay.names.get(vm.status.node or "") in gone


def _waits_for_newest_data(vm: Vm, replay: Replay, gone: set[str]) -> bool:
    """Return whether a VM says that it waits for a lost destination, to which disks were copied.

    Only a person can give up what may be there.
    """
    claim, located = vm.status.migration, condition(vm, LOCATED)
    if claim is None or not claim.copied or located is None or located.status:
        return False
    return claim.destination is not None and replay.nodes[claim.destination].name in gone


def nothing_is_left_over(replay: Replay, found: Found) -> Iterator[str]:
    """I8: No domain and no volume is on a node whose VM is not bound there."""
    here = {
        vm.id
        for vm in replay.vms.values()
        if vm.status.node is not None and replay.nodes[vm.status.node].name == found.node
    }
    for vm_id in found.defined:
        if vm_id not in here:
            yield f"{found.node} has a stray domain of {vm_id}"
    vms = [replay.vms[vm_id] for vm_id in here]
    wanted = {file.name for vm in vms for file in own_files(vm.id, vm.spec, vm.disks)}
    # An attached volume may lie over the files of a copy.
    wanted |= {file.name for vm in vms for file in all_files(vm.id, vm.spec, vm.disks)}
    wanted |= {file.name for vm in vms for file in memory_files(vm.disks)}
    yield from _lost_or_stray_memory(replay, found, vms)
    wanted |= _salvaged_files(replay, found) | _files_of_copies(replay, found)
    wanted |= _kept_files(replay, found)
    for volume in found.volumes:
        is_orphan = (found.node, disk_of_file(volume)) in replay.abandoned_attaches
        if volume not in wanted and not _is_of_a_volume(replay, volume) and not is_orphan:
            yield f"{found.node} has a stray volume {volume}"
    needed = _salvaged_files(replay, None) | _kept_files(replay, None)
    needed |= {f.name for vm in replay.vms.values() for f in own_files(vm.id, vm.spec, vm.disks)}
    needed |= _files_of_copies(replay, found, anywhere=True)
    for volume in found.shared_volumes:
        if _is_of_a_volume(replay, volume) or volume in needed or image_of_volume(volume):
            continue
        if is_memory_file(volume):
            continue
        if volume.rpartition("-")[0] not in replay.vms:
            yield f"the shared pool has a stray volume {volume}"
        elif _is_stray_copy(replay, volume):
            yield f"the shared pool has {volume}, which is no file of its VM's disks"


def _lost_or_stray_memory(replay: Replay, found: Found, here: list[Vm]) -> Iterator[str]:
    for vm in here:
        for memory in memories(vm.disks) if not vm.deleting else ():
            if memory.stored_mib and memory.file.name not in (
                *found.volumes,
                *found.shared_volumes,
            ):
                yield f"{found.node} lacks {memory.file.name}"
    kept = _kept_files(replay, None)
    for volume in sorted(set(filter(is_memory_file, found.shared_volumes)) - kept):
        vm = replay.vms.get(volume.partition("+")[0])
        is_away = vm is not None and any(replay.nodes[node].is_off for node in nodes_of(vm))
        if not is_away and (vm is None or all(f.name != volume for f in memory_files(vm.disks))):
            yield f"the shared pool has a stray volume {volume}"


def _is_stray_copy(replay: Replay, volume: str) -> bool:
    """Return whether a move has left a file in the shared pool, although its node is there."""
    vm = replay.vms[volume.rpartition("-")[0]]
    is_away = any(replay.nodes[node_id].is_off for node_id in nodes_of(vm))
    return not is_away and all(each.name != volume for each in own_files(vm.id, vm.spec, vm.disks))


def _is_of_a_volume(replay: Replay, file: str) -> bool:
    """Return whether a file belongs to a volume that was not purged."""
    return names_volume(file) and disk_of_file(file) not in replay.kept.purged


def _kept_files(replay: Replay, found: Found | None) -> set[str]:
    """Return the files that the deleted VMs and volumes of a node, or of any, may have."""
    return {
        name
        for deleted in replay.kept.records.values()
        if found is None or replay.names.get(deleted.node) == found.node
        for name in possible_files(item_of(deleted))
    }


def deletions_have_settled(replay: Replay, found: dict[str, Found]) -> Iterator[str]:
    """I45: Nodes that live have the kept files, purges have ended, and no secret is left over."""
    for deleted in replay.kept.records.values():
        node = found.get(replay.names.get(deleted.node, ""))
        if node is not None and node.is_gone:
            continue
        # After a restore, a node that never returns may have undeleted it.
        waits = deleted.epoch != replay.kept.epoch and any(n.is_gone for n in found.values())
        if deleted.purge is not None:
            if not waits:
                yield f"{deleted.id} is still being purged"
        elif node is not None and deleted in replay.kept.kept():
            if deleted.used_bytes is None and not (deleted.doubted_in or waits):
                yield f"{node.node} has not recorded the deletion of {deleted.id}"
            lost = data_files(item_of(deleted)) - {*node.volumes, *node.shared_volumes}
            lost -= replay.decisions.erased_before_loss  # A restored record may still name them.
            if deleted.vm is not None:
                # Its node may have merged these without a report. An undelete follows the headers.
                disks = deleted.vm.disks
                lost -= {upper for f in disks.files for _, upper in mergeable_pairs(disks, f.files)}
                # A migration whose record was lost has copied a whole chain into its top file.
                flat = (f.files for f in disks.files if f.files[-1] not in node.over)
                lost -= set() if disks.snapshots else {low for chain in flat for low in chain[:-1]}
            if deleted.volume is not None and deleted.volume.unconfirmed_top is not None:
                lost.discard(deleted.volume.unconfirmed_top.file)
            if lost and (deleted.vm is None or _had_disks(replay, deleted.vm)):
                yield f"{node.node} lacks {min(lost)} of the deleted {deleted.id}"
    vms = (*replay.vms.values(), *(d.vm for d in replay.kept.records.values() if d.vm))
    used = {key for vm in vms for key in (vm.id, vm.seed, with_next_settings(vm).seed)}
    for key in sorted(replay.kept.secrets - used):
        yield f"the secrets in {key} belong to no VM"


def _had_disks(replay: Replay, vm: Vm) -> bool:
    """A migration defines the domain of a VM that has never started, and creates no disks."""
    if vm.id in replay.presumed_run:
        return replay.has_started(vm.id)
    return may_have_run(vm)


def _salvaged_files(replay: Replay, found: Found | None) -> set[str]:
    """Return the files of the disks that VMs have left on a node, or on any."""
    return {
        name
        for volume in replay.volumes.values()
        if volume.salvage is not None
        and (found is None or replay.names.get(volume.node or "") == found.node)
        for name in (*volume.files, *volume.salvage.other_files)
    }


def _files_of_copies(replay: Replay, found: Found, *, anywhere: bool = False) -> set[str]:
    """Return the files that the recorded copies on a node read, or those on all nodes."""
    needed = set()
    for series in replay.series.values():
        copies = series.copies if anywhere or replay.names.get(series.node) == found.node else ()
        for name in (copy_file(series.id, d.name, copy.id) for copy in copies for d in copy.disks):
            needed |= {name, *_files_below(name, found)}
    return needed


def _files_below(name: str, found: Found) -> Iterator[str]:
    while name := found.over.get(name, ""):
        yield name


def standbys_have_settled(replay: Replay, found: dict[str, Found]) -> Iterator[str]:
    """I28: Nodes that live have all recorded copies and salvaged disks, and no deleted series."""
    for series in replay.series.values():
        node = found.get(replay.names.get(series.node, ""))
        if node is None or node.is_gone:
            continue
        if series.deleting:
            yield f"{node.node} has not deleted {series.id}"
        for name in sorted(_files_of_copies(replay, node) - {*node.volumes, *node.shared_volumes}):
            yield f"{node.node} lacks {name}, which a recorded copy reads"
    for volume in replay.volumes.values():
        node = found.get(replay.names.get(volume.node or "", ""))
        if volume.salvage is None or node is None or node.is_gone:
            continue
        if volume.salvage.tops or not {*node.volumes, *node.shared_volumes} >= {*volume.files}:
            yield f"{node.node} does not have the salvaged volume {volume.name}"


def snapshots_are_kept(replay: Replay, found: Found) -> Iterator[str]:
    """I3, I22: Where a VM is, there is every file of its snapshots, over what it was taken over."""
    there = {*found.volumes, *found.shared_volumes}
    # A node that is lost for ever may have deleted merged files before its report.
    unreported = {name for node, name in replay.merged if node == found.node and found.is_gone}
    for vm in replay.vms.values():
        if vm.status.node is None or replay.nodes[vm.status.node].name != found.node:
            continue
        for snapshot in vm.disks.snapshots:
            for each in snapshot.files:
                files = tuple(
                    name for name in each.files if name in there or name not in unreported
                )
                if not there.issuperset(files):
                    yield f"{found.node} has lost files of {snapshot.name} of {vm.name}"
                elif not all(_lies_over(found, files, *pair) for pair in pairwise(files)):
                    yield f"{found.node} has other files below {snapshot.name} of {vm.name}"


def _lies_over(found: Found, chain: tuple[str, ...], below: str, name: str) -> bool:
    """A node that was lost during a merge never reports it, so a header may skip a merged file."""
    allowed = chain[: chain.index(name)] if found.is_gone else (below,)
    return found.over.get(name) in allowed


def replicas_agree(replay: Replay, states: dict[str, ClusterState]) -> Iterator[str]:
    """I16: Every replica's memory is what etcd holds: nothing was dropped on the way."""
    for name, state in states.items():
        tables: tuple[tuple[str, dict[str, Any], dict[str, Any]], ...] = (
            ("VMs", replay.vms, state.vms),
            ("nodes", replay.nodes, state.nodes),
            ("operations", replay.operations, state.operations),
        )
        for what, stored, remembered in tables:
            if stored != {record_id: kept.record for record_id, kept in remembered.items()}:
                yield f"{name} remembers other {what} than etcd has"


def acknowledged_is_kept(
    replay: Replay, replica: str, found: dict[str, Operation | None]
) -> Iterator[str]:
    """I3: Every acknowledged operation can be read at every replica, with its result."""
    for operation_id in replay.acknowledged:
        kept, ended = found.get(operation_id), replay.finished.get(operation_id)
        if kept is None:
            yield f"{replica} does not know {operation_id}, which was acknowledged"
        elif ended is not None and kept.state is not ended.state:
            yield f"{replica} has {operation_id} as {kept.state.value}, not {ended.state.value}"


def _settled_vm(vm: Vm, replay: Replay, found: dict[str, Found]) -> Iterator[str]:
    if is_deleted(vm):
        for left in vm.status.leftovers:
            if not found[replay.names[left.node]].is_gone:
                yield f"{left.node} may still have files of {vm.id}, which was deleted"
        return
    if vm.cloud is not None:
        yield from _settled_instance(vm, vm.cloud.state)
        return
    node_id = vm.status.node
    node = None if node_id is None else found.get(replay.nodes[node_id].name)
    running = None if node is None else node.running.get(vm.id)
    if vm.status.migration is not None:
        yield f"{vm.name} is still claimed by {vm.status.migration.operation}"
    for left in vm.status.leftovers:
        if left.empty and found[replay.names[left.node]].is_gone:
            continue  # The files there are deleted when the node returns.
        yield f"{left.node} may still hold generation {left.generation} of {vm.name}"
    if vm.deleting:
        yield f"{vm.name} is still being deleted"
    elif vm.spec.power is Power.STOPPED:
        if running is not None:
            yield f"{vm.name} is wanted stopped and runs"
        if attempt_is_open(vm):
            yield f"{vm.name} is wanted stopped, its attempt is open"
    elif node is not None and node.is_gone:
        yield from _waits_for_its_node(vm, replay.nodes[node_id or ""])
    elif running is None:
        # Its first start was cut off, so only a person can say that its TPM had no secrets.
        lacks_tpm = vm.status.fault is not None and vm.status.fault.code == "tpm_state_missing"
        if not lacks_tpm or replay.has_started(vm.id):
            yield f"{vm.name} is wanted {vm.spec.power.value} and does not run"
    elif running != attempt_generation(vm):
        yield f"{vm.name} runs as generation {running}, recorded is {attempt_generation(vm)}"
    elif node is not None and (vm.spec.power is Power.PAUSED) != (vm.id in node.paused):
        yield f"{vm.name} is wanted {vm.spec.power.value} and is not"
    elif vm.status.power_seen.value != vm.spec.power.value:
        yield f"{vm.name} is {vm.spec.power.value}, recorded is {vm.status.power_seen.value}"


def _settled_instance(vm: Vm, state: InstanceState) -> Iterator[str]:
    if vm.deleting:
        yield f"{vm.name} is still being deleted"
    elif state not in (InstanceState.RUNNING, InstanceState.STOPPED, InstanceState.GONE):
        yield f"{vm.name} is {state.value} at its provider"


def _waits_for_its_node(vm: Vm, node: Node) -> Iterator[str]:
    """I24: Of a lost node's VMs only those wait for its return that cannot run elsewhere."""
    placed = condition(vm, PLACED)
    if not loss_blocker(vm, node):
        yield f"{vm.name} could run elsewhere, and waits for {node.name}, which is off"
    elif vm.status.unproven is not None and node.name in vm.status.unproven.why:
        return  # After a restore, its record names the node that has never reported.
    elif placed is None or placed.status:
        yield f"{vm.name} waits for {node.name}, which is off, and does not say so"
