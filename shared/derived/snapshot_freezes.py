"""Keeps a snapshot from counting as quiesced if its guest may never have been frozen. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import AttemptState, DisksBefore, Vm


def without_missed_freeze(stored: Vm | None, vm: Vm) -> Vm:
    """Return a VM whose unconfirmed snapshot is not quiesced if the ``stored`` attempt is over.

    A node then takes the snapshot of the disks as the guest has left them.
    """
    if stored is None or _live(stored) in (0, _live(vm)):
        return vm
    return without_freeze(vm, stored.disks_before)


def without_freeze(vm: Vm, before: DisksBefore | None) -> Vm:
    """Return a VM whose snapshot is not quiesced, if it has got one since ``before``."""
    if before is None or not vm.disks.snapshots:
        return vm
    *older, newest = vm.disks.snapshots
    if not newest.quiesced or any(known.id == newest.id for known in before.state.snapshots):
        return vm
    snapshots = (*older, replace(newest, quiesced=False))
    return replace(vm, disks=replace(vm.disks, snapshots=snapshots))


def _live(vm: Vm) -> int:
    """Return the generation of a VM's attempt; 0 if that has ended."""
    attempt = vm.status.attempt
    return 0 if attempt is None or attempt.state is AttemptState.ENDED else attempt.generation
