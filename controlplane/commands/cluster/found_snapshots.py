"""Drops a restored VM's snapshots that were deleted since the backup, by its node's record copy.

The node may have merged later data into their files, so a revert would not return to their state.
No file is discarded.
"""

from __future__ import annotations

from itertools import pairwise

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.vm.disks import without_files
from controlplane.commands.vm.moved_disks import with_found_pivot
from shared.derived.disk_merges import after_pivot
from shared.derived.vm_properties import all_files, change_of_file, files_of
from shared.model import Vm
from shared.parts.attachments import DiskState, VmSnapshot
from shared.runtime.ids import created_at_of


def with_copied_snapshots(vm: Vm, copy: RecordCopy, node_name: str) -> Vm:
    """Return a VM, found on a node, without the snapshots and merged files that its copy lacks."""
    if not vm.disks.snapshots or not is_newer(copy, vm, node_name):
        return vm
    newer, before = copy.vm, copy.vm.disks_before
    vm = with_found_pivot(vm, {file.name for file in all_files(vm.id, newer.spec, newer.disks)})
    # The node may still make a change that the copy has rolled back.
    refused = () if before is None or before.refused is None else before.refused.snapshots
    copied = {snapshot.id: snapshot for snapshot in (*refused, *newer.disks.snapshots)}
    deleted = {
        snapshot.id
        for snapshot in vm.disks.snapshots
        # The operation of its clone deletes a temporary one.
        if snapshot.id not in copied and not snapshot.temporary and _was_known(copy, snapshot)
    }
    merged = {
        name
        for snapshot in vm.disks.snapshots
        if snapshot.id in copied
        for name in _merged_files(snapshot, copied[snapshot.id])
    }
    vm = replace(vm, disks=_without(vm.disks, deleted, merged))
    if vm.disks_before is None:
        return vm
    state = _without(vm.disks_before.state, deleted, merged)
    return replace(vm, disks_before=replace(vm.disks_before, state=state))


def is_newer(copy: RecordCopy, vm: Vm, node_name: str) -> bool:
    """Return whether a copy describes the disks on a node, and has seen all their snapshots.

    Each snapshot creates files with the number of its change. A VM that was being started from a
    standby copy has other disks in its record copy, and no snapshots.
    """
    recorded = all_files(vm.id, vm.spec, vm.disks)
    if any(change_of_file(file.name) > copy.vm.disks.change for file in recorded):
        return False
    return copy.node == node_name or _lowest_files(copy.vm) == _lowest_files(vm)


def plain_overlays(copy: RecordCopy) -> set[str]:
    """Return the overlays that merges have added, above no snapshot."""
    state = after_pivot(copy.vm.disks, is_made=True)
    tops = {chain.files[-1] for snapshot in state.snapshots for chain in snapshot.files}
    pairs = (pair for chain in state.files for pair in pairwise(chain.files))
    # After an earlier restore, the copy may lack snapshots itself.
    return set() if copy.gaps else {overlay for lower, overlay in pairs if lower not in tops}


def _lowest_files(vm: Vm) -> set[str]:
    return {chain.files[0] for chain in files_of(vm.id, vm.spec, vm.disks)}


def _was_known(copy: RecordCopy, snapshot: VmSnapshot) -> bool:
    """A copy from after a restore of an older backup lacks snapshots that nobody has deleted."""
    return not any(backup_at < created_at_of(snapshot.id) < at for backup_at, at in copy.gaps)


def _merged_files(recorded: VmSnapshot, copied: VmSnapshot) -> set[str]:
    """Return the files that a snapshot's chains have lost; a moved disk has other files."""
    chains = {chain.disk: chain.files for chain in copied.files}
    return {
        name
        for chain in recorded.files
        if (left := chains.get(chain.disk)) and left[0] == chain.files[0]
        for name in chain.files
        if name not in left
    }


def _without(state: DiskState, snapshot_ids: set[str], merged: set[str]) -> DiskState:
    snapshots = tuple(
        replace(snapshot, files=without_files(snapshot.files, merged))
        for snapshot in state.snapshots
        if snapshot.id not in snapshot_ids
    )
    return replace(state, files=without_files(state.files, merged), snapshots=snapshots)
