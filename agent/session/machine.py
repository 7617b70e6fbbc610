"""Gathers the evidence by which the leader tells a reboot from a copy of the node's disks.

The fence remembers on which hardware each boot ran. A copy takes that along, and so sees that it is
elsewhere, even if the leader has no record of the node's hardware.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from agent.fence import Boot, Fence
from shared.errors import HypervisorUnavailable
from shared.model import Term
from shared.parts.machines import MachineEvidence, MachineIdentity, is_same_hardware

log = logging.getLogger(__name__)

# Raises HypervisorUnavailable.
ReadIdentity = Callable[[], Awaitable[MachineIdentity]]


class MachineHistory:
    def __init__(self, boot_id: str, fence: Fence, read: ReadIdentity | None) -> None:
        """Without ``read``, as on simulated nodes of the demo, there is no evidence."""
        self._boot_id = boot_id
        self._fence = fence
        self._read = read
        self._boot: Boot | None = None
        self._accepted = asyncio.Event()
        if read is None or any(boot.id == boot_id and boot.had_session for boot in fence.boots):
            self._accepted.set()

    async def wait_accepted(self) -> None:
        """Return once a leader has accepted this boot as the node's."""
        await self._accepted.wait()

    async def evidence(self) -> tuple[MachineEvidence | None, Term]:
        """Persist this boot; return the evidence for a hello, and the term to name in it.

        State whose last session was on other hardware counts as none, so that a leader of 0.7 also
        refuses the copy. Raises HypervisorUnavailable if the identity was never read.
        """
        if self._read is None:
            return None, self._fence.term
        boot = await self._present_boot(self._read)
        await self._record(boot)
        boots = self._fence.boots
        here = [
            other.id
            for other in boots
            if other.id == boot.id or is_same_hardware(other.identity, boot.identity)
        ]
        last = next((other.id for other in reversed(boots) if other.had_session), "")
        evidence = MachineEvidence(
            identity=boot.identity,
            earlier_boots=tuple(boot_id for boot_id in here if boot_id != boot.id),
            last_session=last if last in here else "",
        )
        return evidence, self._fence.term if last == evidence.last_session else Term(0, 0)

    async def note_session(self) -> None:
        """Persist that the leader has accepted this boot."""
        if self._boot is not None:
            await self._record(replace(self._boot, had_session=True))
        self._accepted.set()

    async def _present_boot(self, read: ReadIdentity) -> Boot:
        """Return this boot; a part of its identity that cannot be read now stays as it was."""
        stored = next((boot for boot in self._fence.boots if boot.id == self._boot_id), None)
        known = self._boot or stored or Boot(id=self._boot_id, identity=MachineIdentity())
        try:
            found = await read()
        except HypervisorUnavailable:
            if self._boot is None:
                raise
            return known
        identity = MachineIdentity(
            firmware_uuid=found.firmware_uuid or known.identity.firmware_uuid,
            macs=found.macs or known.identity.macs,
        )
        return replace(known, identity=identity)

    async def _record(self, boot: Boot) -> None:
        """Persist a boot if possible: a node with a full disk still has to connect."""
        self._boot = boot
        try:
            await self._fence.record_boot(boot)
        except HypervisorUnavailable as error:
            log.warning("this boot cannot be recorded: %s", error)
