"""Runs the agent's own guest: to learn whether KVM works, and whether libvirt starts guests."""

from __future__ import annotations

import asyncio
import functools

from agent.libvirt.connection import LibvirtLink
from agent.libvirt.settings import LibvirtSettings
from shared.parts.virtualization import KvmFinding


class OwnGuests:
    """``settings.kvm`` is the first finding, if an earlier process has made it."""

    def __init__(self, link: LibvirtLink, settings: LibvirtSettings) -> None:
        self._link = link
        self._settings = settings
        self._kvm = settings.kvm
        self._probe: asyncio.Task[KvmFinding] | None = None
        # There is one such guest, with one disk.
        self._guest = asyncio.Lock()

    async def kvm(self) -> KvmFinding:
        """Return the result of the KVM probe; concurrent callers wait for the same probe."""
        return self._kvm or await self.probe_again()

    async def probe_again(self) -> KvmFinding:
        """Probe KVM again; the last result stays valid meanwhile, and if the probe fails to run.

        The probe goes on if its caller gives up. A second one beside it would lose its disk when
        the first ends.
        """
        if self._probe is None:
            self._probe = asyncio.create_task(self._probe_kvm())
            self._probe.add_done_callback(self._note_probe)
        return await asyncio.shield(self._probe)

    async def refusal(self) -> str:
        """Return why libvirt starts no guest; empty if it does."""
        from agent.libvirt.probe import refusal_of_guest

        pool, domain_type = self._settings.console_pool, (await self.kvm()).virtualization
        start = functools.partial(refusal_of_guest, pool=pool, domain_type=domain_type)
        async with self._guest:
            return await self._link.act(start)

    async def _probe_kvm(self) -> KvmFinding:
        from agent.libvirt.probe import probe_kvm

        async with self._guest:
            return await self._link.act(functools.partial(probe_kvm, settings=self._settings))

    def _note_probe(self, probe: asyncio.Task[KvmFinding]) -> None:
        self._probe = None
        if not probe.cancelled() and probe.exception() is None:
            self._kvm = probe.result()
