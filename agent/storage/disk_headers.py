"""Compares the headers of a VM's files with the encryption that its record names.

No guest gets a disk whose headers differ from the record, and the leader learns what they say.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

from msgspec import Struct

from agent.fence import Fence
from agent.hypervisor.disk_plan import WantedDisk, wanted_disks
from agent.hypervisor.disks import GuestDisks
from shared.errors import DiskMissing, HypervisorError
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile
from shared.parts.encryption.disk_keys import DiskInClear, DiskKey, KeyMissing

log = logging.getLogger("agent.storage.disk_changes")

# Only another tool changes a header between two changes of the record.
READ_PERIOD_S = 600.0


class _Reading(Struct, frozen=True):
    """The keys that headers had at ``at_s``, while the disks were ``subject``."""

    keys: tuple[DiskKey, ...]
    subject: object
    at_s: float


class DiskHeaders:
    """Does nothing for the VMs of a tenant without a key."""

    def __init__(self, disks: GuestDisks, fence: Fence) -> None:
        self._disks = disks
        self._fence = fence
        self._readings: dict[str, _Reading] = {}

    def seen(self, vm_id: str) -> tuple[DiskKey, ...] | None:
        """Return the key of each disk that has files; None until the headers are read."""
        reading = self._readings.get(vm_id)
        return None if reading is None else reading.keys

    def forget(self, vm_id: str) -> None:
        self._readings.pop(vm_id, None)

    async def observe(self, desired: Desired) -> None:
        """Read the headers of a settled VM if its disks have changed, or after a while."""
        if not desired.reads_headers or desired.adopted or desired.disks_change:
            self.forget(desired.vm_id)
            return
        known, subject = self._readings.get(desired.vm_id), self._subject(desired)
        now_s = asyncio.get_running_loop().time()
        if known is not None and known.subject == subject and now_s < known.at_s + READ_PERIOD_S:
            return
        foreign = {file.disk: file.file for file in self._fence.facts(desired.vm_id).foreign_files}
        try:
            await self._read(desired, foreign)
        except HypervisorError as error:
            log.info("%s: its disks' headers cannot be read now: %s", desired.name, error)
            self.forget(desired.vm_id)

    async def check_start(self, desired: Desired, elsewhere: Mapping[str, PoolFile]) -> None:
        """Raise DiskInClear or KeyMissing unless the headers agree with the record.

        ``elsewhere`` are the files of other tools that the guest would write to, by disk.
        """
        if desired.reads_headers:
            for entry in await self._read(desired, elsewhere):
                _check(entry.disk, desired.disks.key_of(entry.disk), entry.key)

    async def check_attach(self, desired: Desired, disk: WantedDisk) -> None:
        if desired.reads_headers:
            _check(disk.name, disk.key, await self._disks.key_of(disk.pool, disk.files[-1]))

    async def _read(
        self, desired: Desired, foreign: Mapping[str, PoolFile | None]
    ) -> tuple[DiskKey, ...]:
        keys = []
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            top = foreign.get(disk.name, PoolFile(pool=disk.pool, name=disk.files[-1]))
            try:
                key = "" if top is None else await self._disks.key_of(top.pool, top.name)
            except DiskMissing:
                continue
            keys.append(DiskKey(disk.name, key))
        now_s = asyncio.get_running_loop().time()
        self._readings[desired.vm_id] = _Reading(tuple(keys), self._subject(desired), now_s)
        return tuple(keys)

    def _subject(self, desired: Desired) -> object:
        foreign = self._fence.facts(desired.vm_id).foreign_files
        return desired.disks.change, desired.disks.keys, desired.generation, foreign


def _check(disk: str, recorded: str, found: str) -> None:
    if recorded and not found:
        raise DiskInClear(
            f"disk {disk!r} must be encrypted, but one of its files is not, so no guest writes to "
            "it: see docs/encryption.md#a-file-is-in-clear"
        )
    if found != recorded:
        raise KeyMissing(
            f"disk {disk!r} is encrypted with {found}, which its record does not name: see "
            "docs/encryption.md#after-a-restore-of-the-control-plane"
        )
