"""Says which files of a VM's disks no snapshot needs to be separate. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from msgspec.structs import replace

from shared.derived.vm_properties import disk_of_file
from shared.model import Vm
from shared.parts.attachments import DiskFiles, DiskState
from shared.parts.disk_moves import DiskPivot
from shared.records.volumes import Volume


def mergeable_pairs(state: DiskState, chain: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield each two neighbouring files of a backing chain that can be merged, the lower first.

    The last file of the chain, which the guest writes to, is never among them.
    """
    tops = {file.files[-1] for snapshot in state.snapshots for file in snapshot.files}
    tops |= held_files(state)
    chains = [file.files for file in state.files]
    chains += [file.files for snapshot in state.snapshots for file in snapshot.files]
    over: dict[str, set[str]] = {}
    for files in chains:
        for lower, upper in pairwise(files):
            over.setdefault(lower, set()).add(upper)
    # The lowest files of a disk that came from a standby, or was salvaged, have other names.
    recorded = {name for files in chains for name in files}
    # Another tool that has put its file on top may still read those below.
    inherited = recorded if chain and chain[-1] in recorded else ()
    own = [
        name
        for name in chain[:-1]
        if name in inherited or disk_of_file(name) == disk_of_file(chain[-1])
    ]
    for lower, upper in pairwise(own):
        if lower not in tops and len(over.get(lower, ())) < 2 and len(over.get(upper, ())) < 2:
            yield lower, upper


def has_mergeable_files(state: DiskState) -> bool:
    """Return whether the record names files that the VM's node has yet to merge."""
    return any(
        len(file.files) > 2 and any(mergeable_pairs(state, file.files)) for file in state.files
    )


def held_files(state: DiskState) -> set[str]:
    """Return the files that a clone reads, and that no merge may change."""
    held = (file for snapshot in state.snapshots if snapshot.temporary for file in snapshot.files)
    return {name for each in held for name in each.files}


def after_pivot(state: DiskState, *, is_made: bool) -> DiskState:
    """Return a state without its pivot; a new file takes its place in every backing chain.

    That includes the chains of the changes that were accepted while the pivot was open.
    """
    pivot, move = state.pivot, state.move
    if pivot is None:
        return state
    names = files_after_pivot((pivot.old,), pivot, is_made=is_made)

    def replaced(name: str) -> tuple[str, ...]:
        return names if name == pivot.old else (name,)

    def updated(chains: tuple[DiskFiles, ...]) -> tuple[DiskFiles, ...]:
        return tuple(
            replace(chain, files=tuple(new for name in chain.files for new in replaced(name)))
            for chain in chains
        )

    if move is not None:  # it has reserved copies of both files
        gone = {pivot.old, pivot.new}.difference(names)
        move = replace(move, files=tuple(file for file in move.files if file.original not in gone))
    return replace(
        state,
        pivot=None,
        move=move,
        files=updated(state.files),
        snapshots=tuple(replace(saved, files=updated(saved.files)) for saved in state.snapshots),
        discarded=tuple(
            replace(file, name=name) for file in state.discarded for name in replaced(file.name)
        ),
    )


def without_pivot(vm: Vm, *, is_made: bool) -> Vm:
    """Return a VM with the files that its open pivot has left."""
    if (before := vm.disks_before) is not None:
        refused = before.refused and after_pivot(before.refused, is_made=is_made)
        before = replace(before, state=after_pivot(before.state, is_made=is_made), refused=refused)
    return replace(vm, disks=after_pivot(vm.disks, is_made=is_made), disks_before=before)


def files_after_pivot(
    files: tuple[str, ...], pivot: DiskPivot, *, is_made: bool
) -> tuple[str, ...]:
    """Return a backing chain as a pivot has left it."""
    if not is_made or pivot.old not in files:
        return files
    index = files.index(pivot.old)
    return (*files[: index + pivot.is_overlay], pivot.new, *files[index + 1 :])


def possible_files(volume: Volume) -> tuple[str, ...]:
    """Return a detached volume's files, lowest first, with both of an open pivot."""
    if volume.pivot is None:
        return volume.files
    return files_after_pivot(volume.files, replace(volume.pivot, is_overlay=True), is_made=True)


def possible_tops(state: DiskState, top: str) -> tuple[str, ...]:
    """Return the names of which a disk's pool has at least one: a pivot may replace its top."""
    pivot = state.pivot
    return (top, pivot.new) if pivot is not None and pivot.old == top else (top,)
