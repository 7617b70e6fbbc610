"""Invariants of TPMs and generation IDs."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import SimEvent, TpmRecorded, TpmStarted
from tests.sim.observers.replay import Replay


def guest_finds_its_secret(before: Replay, event: SimEvent) -> Iterator[str]:
    """I35: A guest starts with its last secret, or with that of the snapshot it was reverted to.

    If its file was damaged or its node fenced, it has at least the recorded one.
    """
    if isinstance(event, TpmStarted) and event.secret not in event.acceptable:
        found = f"secret {event.secret}" if event.secret else "a blank TPM"
        yield f"{event.vm_id} starts with {found} instead of one of {event.acceptable}"


def recorded_tpm_never_goes_back(before: Replay, event: SimEvent) -> Iterator[str]:
    """I35: No older state replaces the recorded one, unless the guest has returned to it."""
    if isinstance(event, TpmRecorded) and event.secret < event.replaced and not event.is_newest:
        yield f"secret {event.secret} of {event.vm_id} is written over secret {event.replaced}"


def generation_id_follows_reverts(before: Replay, event: SimEvent) -> Iterator[str]:
    """I35: A guest sees a new generation ID after a revert, never after a migration or restart."""
    if isinstance(event, TpmStarted) and event.is_reverted not in (None, event.has_new_id):
        what = "kept by a revert" if event.is_reverted else "changed without a revert"
        yield f"the generation ID of {event.vm_id} is {what}"
