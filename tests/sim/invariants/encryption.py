"""Invariants of disk encryption: where data, keys and secrets may be."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import SimEvent
from tests.sim.observers.key_events import DataInClear, KeyLost, KeyMisdirected, SecretStored
from tests.sim.observers.replay import Replay


def encrypted_data_keeps_its_key(before: Replay, event: SimEvent) -> Iterator[str]:
    """I51: A tenant's new disks have its key, and so has every file that gets their data."""
    if isinstance(event, DataInClear):
        yield event.complaint


def key_outlives_its_files(before: Replay, event: SimEvent) -> Iterator[str]:
    """I51: No VM, volume, standby copy or undeletable VM has a file with a destroyed key."""
    if isinstance(event, KeyLost):
        yield event.complaint


def key_follows_its_disks(before: Replay, event: SimEvent) -> Iterator[str]:
    """I51: A node is sent a passphrase only if it has, or is about to get, a disk with that key."""
    if isinstance(event, KeyMisdirected):
        yield event.complaint


def secrets_are_sealed(before: Replay, event: SimEvent) -> Iterator[str]:
    """I18: No record, operation, event or audit record has a passphrase or token in clear."""
    if isinstance(event, SecretStored):
        yield event.complaint
