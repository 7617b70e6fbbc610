"""Keeps a snapshot from counting as quiesced if its guest may never have been frozen. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import AttemptState, Vm


def without_missed_freeze(stored: Vm | None, vm: Vm) -> Vm:
    """Return a VM whose unconfirmed snapshot is not quiesced if the ``stored`` attempt is over.

    A node then takes the snapshot of the disks as the guest has left them.
    """
    *older, newest = vm.disks.snapshots
    if stored is None or stored.disks_before is None or _live(stored) in (0, _live(vm)):
        return vm
    if not newest.quiesced or any(
        known.id == newest.id for known in stored.disks_before.state.snapshots
    ):
        return vm
    snapshots = (*older, replace(newest, quiesced=False))
    return replace(vm, disks=replace(vm.disks, snapshots=snapshots))


def _live(vm: Vm) -> int:
    """Return the generation of a VM's attempt; 0 if that has ended."""
    attempt = vm.status.attempt
    return 0 if attempt is None or attempt.state is AttemptState.ENDED else attempt.generation
