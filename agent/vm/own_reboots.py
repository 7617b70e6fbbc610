"""Arms guests: lets their next reboot end them, so that they start with their next size.

That start needs this agent and a leader. So a guest is armed only while the leader asks for it in
the present session, and every other one is disarmed, whoever has armed it. Disarming needs neither
a desired state, nor a worker, nor the agent's disk (docs/decisions/0052-own-reboots.md).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging

from agent.hypervisor.port import DomainInfo, Hypervisor
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Desired
from shared.model import ObservedPower

log = logging.getLogger(__name__)

# Finds what libvirt has carried out late, and guests that other tools have moved here.
PERIOD_S = 30.0
AGAIN_S = 1.0
# Disarming takes milliseconds for each guest; a libvirt that hangs must not delay the agent's stop.
STOP_LIMIT_S = 5.0
# Of libvirt's five calls at once; a QEMU that hangs holds one for 30 s.
AT_ONCE_MAX = 3


class OwnReboots:
    def __init__(self, hypervisor: Hypervisor) -> None:
        self._hypervisor = hypervisor
        # Both have generations by the names of domains; the node's VMs bound them.
        self._wanted: dict[str, int] = {}
        self._armed: dict[str, int] = {}
        self._is_stopping = False
        self._due = asyncio.Event()
        self._again: asyncio.TimerHandle | None = None
        self._semaphore = asyncio.Semaphore(AT_ONCE_MAX)
        self._disarming: dict[str, asyncio.Task[None]] = {}
        hypervisor.listen(self._domain_changed)

    def take(self, desired: Desired) -> None:
        """Note what the leader of the present session asks for."""
        if desired.ends_at_reboot and not self._is_stopping:
            self._wanted[desired.domain_name] = desired.generation
        else:
            self.drop(desired.domain_name)

    def drop(self, name: str) -> None:
        self._armed.pop(name, None)
        if self._wanted.pop(name, None) is not None:
            self._due.set()

    def note_restart(self, name: str) -> None:
        """Note that a guest is started again under its generation, and so is not armed."""
        self._armed.pop(name, None)

    def drop_all(self) -> None:
        """Disarm every guest soon: the session has ended."""
        for name in list(self._wanted):
            self.drop(name)

    async def stop(self) -> None:
        """Disarm every guest now, and arm none any more: the agent is being stopped."""
        self._is_stopping = True
        self.drop_all()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_LIMIT_S):
                await self._sweep()
                if self._disarming:
                    await asyncio.wait(self._disarming.values())

    async def arm(self, domain: DomainInfo | None) -> None:
        """Arm a running guest if that is wanted; the caller has its VM's lock."""
        if domain is None or domain.power is not ObservedPower.RUNNING:
            return
        name, generation = domain.name, domain.generation
        if self._wanted.get(name) != generation or self._armed.get(name) == generation:
            return
        if name in self._disarming:
            await asyncio.wait([self._disarming[name]])
        try:
            await self._hypervisor.arm_reboot(name, generation)
            if name in self._wanted:
                self._armed[name] = generation
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("%s: a reboot will not apply its pending resize: %s", name, error)
        finally:
            if name not in self._wanted:
                self._due.set()

    async def before_leaving(self, name: str) -> None:
        """Disarm a guest that migrates or is released: the setting would go with it."""
        if name in await self._hypervisor.armed_reboots():
            await asyncio.wait([self._begin_disarming(name)])

    async def run(self) -> None:
        """Disarm the guests that are not to be armed, until cancelled."""
        try:
            while True:
                self._due.clear()
                await self._sweep()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(PERIOD_S):
                        await self._due.wait()
        finally:
            for task in self._disarming.values():
                task.cancel()

    def _domain_changed(self, name: str) -> None:
        if not name:
            self._due.set()  # libvirtd is back

    async def _sweep(self) -> None:
        try:
            armed = await self._hypervisor.armed_reboots()
        except HypervisorError:
            self._again_soon()
            return
        for name in armed:
            if name not in self._wanted:
                self._begin_disarming(name)

    def _begin_disarming(self, name: str) -> asyncio.Task[None]:
        if name not in self._disarming:
            self._disarming[name] = asyncio.ensure_future(self._disarm(name))
        return self._disarming[name]

    async def _disarm(self, name: str) -> None:
        try:
            async with self._semaphore:
                await self._hypervisor.disarm_reboot(name)
        except HypervisorError as error:
            log.warning("%s: a reboot would still power it off: %s", name, error)
            self._again_soon()
        finally:
            del self._disarming[name]
            self._armed.pop(name, None)

    def _again_soon(self) -> None:
        if self._again is not None:
            self._again.cancel()
        self._again = asyncio.get_running_loop().call_later(AGAIN_S, self._due.set)
