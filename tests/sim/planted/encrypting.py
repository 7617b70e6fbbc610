"""Planted bugs of disk encryption."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from agent.hypervisor.keys import NodeKeys
from agent.simulated import backups
from agent.simulated.node import OpenBackup
from controlplane.features.encryption.commands import users
from controlplane.features.encryption.services import keys as services
from controlplane.sessions.keys import KeyAssignments
from shared.derived.key_uses import keys_of
from shared.model import Record
from shared.records.volumes import Volume


def scratch_file_is_in_clear() -> AbstractContextManager[Any]:
    """A backup names no encryption for its scratch files."""

    def in_clear(generation: int, disks: Any, files: Any, keys: tuple[str, ...]) -> OpenBackup:
        return OpenBackup(generation, disks, files, ("",) * len(keys))

    return patch.object(backups, "OpenBackup", in_clear)


def key_is_destroyed_under_a_salvaged_volume() -> AbstractContextManager[Any]:
    """A salvaged volume does not count as a user of its key."""

    def without_salvaged(record: Record) -> set[str]:
        return set() if isinstance(record, Volume) and record.salvage else keys_of(record)

    return patch.object(users, "keys_of", without_salvaged)


def key_is_sent_to_every_node() -> AbstractContextManager[Any]:
    """A key that one node needs is sent to all that are connected."""
    count = KeyAssignments._count

    def count_for_all(assignments: KeyAssignments, node_id: str, key_id: str, step: int) -> None:
        for receiver in sorted({node_id, *assignments._sessions}):
            count(assignments, receiver, key_id, step)

    return patch.object(KeyAssignments, "_count", count_for_all)


def node_never_forgets_a_key() -> AbstractContextManager[Any]:
    """An agent keeps a key after the last disk with it has left."""
    configure = NodeKeys.configure
    return patch.object(NodeKeys, "configure", lambda own, keys, _: configure(own, keys, ()))


def secret_is_stored_unsealed() -> AbstractContextManager[Any]:
    """A key's record gets its passphrase or token as it is."""
    return patch.object(
        services, "with_tenant_secret", lambda _, key, text: replace(key, secret=text.encode())
    )
