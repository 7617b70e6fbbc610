"""Holds the keys of the node's encrypted disks, in memory only."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from shared.parts.attachments import DiskState
from shared.parts.encryption.disk_keys import DesiredKey, KeyMissing


class NodeKeys:
    """``is_used``: a leader has named a key, so files in the node's pools may be encrypted.

    Only the leader's word removes a key. One that the leader does not know stays: its records may
    be from a backup that is older than the key.
    """

    def __init__(self) -> None:
        self.is_used = False
        self._keys: dict[str, DesiredKey] = {}

    async def configure(self, keys: Iterable[DesiredKey], forget: Collection[str]) -> None:
        """Take some keys, and forget others. Running guests need none of them."""
        self.is_used = True
        self._keys |= {key.id: key for key in keys if key.passphrase}
        for key in forget:
            self._keys.pop(key, None)

    async def held(self) -> dict[str, bytes]:
        """Return the encrypted record of each key here, by id; empty where only libvirt has it."""
        return {key.id: key.record for key in self._keys.values()}

    def check(self, disks: DiskState) -> None:
        """Raise KeyMissing unless the node has the keys of a VM's disks."""
        for entry in disks.keys:
            self.passphrase(entry.key)

    def passphrase(self, key: str) -> str:
        """Raises KeyMissing."""
        if key not in self._keys:
            raise KeyMissing(
                f"the VM's node does not have {key}, with which its disks are encrypted: see "
                "novacron tenant key show"
            )
        return self._keys[key].passphrase
