"""Changes the hardware of running guests, and reports what QEMU has afterwards (decision 91).

Every step follows from a fresh reading of the hardware, so a change can be resumed at any point.
Runs under the VM's lock, and never waits for a guest or a filter: the VM is queued again instead.

Invariants: only the pending change plugs a device or connects a NIC. A refused change is in the
fence before it is reported, and is never tried again: the leader frees what it had reserved.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from agent.definition import definition_of
from agent.fence import Fence
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.workqueue import WorkQueue
from shared.derived.vm_properties import ports_of
from shared.errors import DomainNotFound, HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Desired, VmReport
from shared.model import NicSpec
from shared.parts.live.changes import ChangeKind, LiveChange, LiveHardware, LiveResult, OnlineSize
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

POLL_S = 0.5
RELEASE_LIMIT_S = 60.0 * TIMEOUT_FACTOR
# A guest that is still booting misses the request to release a NIC.
ASK_AGAIN_S = 10.0
# A guest's kernel registers new vCPUs and memory within a second or two.
ONLINE_LIMIT_S = 10.0 * TIMEOUT_FACTOR
# After a reboot or a growth. A guest agent that hangs holds up a worker each time.
ONLINE_ATTEMPTS_MAX = 10
# A failed write of a record copy is repeated after 10 s.
RECORD_LIMIT_S = 15.0 * TIMEOUT_FACTOR
NIC_NOT_RELEASED = "nic_not_released"
_STAYS = "its link is down, and it goes at the next stop"
_IPS_WAIT = "its virtual IPs are recorded but not applied, and its node keeps trying"


class _Progress(Struct, kw_only=True):
    """The work on the change ``key``, which is its epoch and number."""

    key: tuple[int, int]
    began_s: float
    has_acted: bool = False
    asked_s: float | None = None
    result: LiveResult | None = None


class _Guest(Struct, kw_only=True):
    """``boot`` is the count of reboots for which ``online_attempts`` were made."""

    generation: int
    progress: _Progress | None = None
    released: tuple[str, ...] = ()
    boot: int = -1
    online_attempts: int = 0


class LiveChanges:
    def __init__(
        self,
        hypervisor: Hypervisor,
        fence: Fence,
        queue: WorkQueue,
        is_recorded: Callable[[str], bool],
        filter_outcome: Callable[[Desired], str | None],
    ) -> None:
        self._is_recorded = is_recorded
        self._port = hypervisor.hot_plug
        self._filter_outcome = filter_outcome
        self._fence = fence
        self._queue = queue
        self._guests: dict[str, _Guest] = {}

    async def follow(self, desired: Desired, domain: DomainInfo) -> None:
        """Take the next steps for a running guest. Raises HypervisorError if it cannot be read."""
        guest = self._guests.get(desired.vm_id)
        if guest is None or guest.generation != desired.generation:
            guest = self._guests[desired.vm_id] = _Guest(generation=desired.generation)
        guest.released = ()
        if desired.live_change is not None:
            await self._fence.begin_change(desired.vm_id, desired.generation)
        try:
            hardware = await self._disconnect(desired, await self._read(desired))
            if desired.live_change is not None:
                hardware = await self._change(desired, desired.live_change, guest, hardware)
            elif hardware.dimms:
                await self._online_after_reboot(desired, domain, guest, hardware)
        except DomainNotFound:
            self._queue.add(desired.vm_id)  # It has just stopped.
            return
        except HypervisorUnavailable:
            if desired.live_change is not None:
                raise
            return  # A QEMU that hangs is still reported, and checked again at the next resync.
        guest.released = tuple(mac for mac in desired.leaving_nics if hardware.nic(mac) is None)

    def add_to(self, report: VmReport) -> VmReport:
        guest = self._guests.get(report.vm_id)
        if guest is None or guest.generation != report.generation:
            return report
        progress = guest.progress
        result = progress.result if progress and progress.key[0] == report.epoch else None
        return replace(report, live_result=result, released_nics=guest.released)

    def forget(self, vm_id: str) -> None:
        self._guests.pop(vm_id, None)

    async def _read(self, desired: Desired) -> LiveHardware:
        return await self._port.read(desired.domain_name, desired.generation)

    async def _disconnect(self, desired: Desired, hardware: LiveHardware) -> LiveHardware:
        """Set every link down that is to be down, whoever has set it up."""
        down = {mac for mac, nic in _nics_of(desired).items() if nic.link == "down"}
        connected = [nic.mac for nic in hardware.nics if nic.mac in down and nic.link == "up"]
        for mac in connected:
            try:
                await self._port.set_link(desired.domain_name, desired.generation, mac, "down")
            except (HypervisorUnavailable, DomainNotFound):
                raise
            except HypervisorError as error:
                log.warning("%s: the link of %s is still up: %s", desired.name, mac, error)
        return await self._read(desired) if connected else hardware

    async def _change(
        self, desired: Desired, change: LiveChange, guest: _Guest, hardware: LiveHardware
    ) -> LiveHardware:
        """Continue a change, and return the hardware after that."""
        key, now_s = (desired.term.epoch, change.number), asyncio.get_running_loop().time()
        if guest.progress is None or guest.progress.key != key:
            guest.progress = _Progress(key=key, began_s=now_s)
        progress = guest.progress
        if progress.result is not None:
            return hardware
        code, refusal = HypervisorError.code, ""
        sets_ips = _sets_virtual_ips(desired, change)
        needs_copy = (sets_ips and not progress.has_acted) or change.kind is ChangeKind.ADD_NIC
        if self._fence.facts(desired.vm_id).refused_change == change.number:
            refusal = "it failed before the agent restarted: see the agent's log"
        elif needs_copy and not self._is_recorded(desired.vm_id):
            if now_s - progress.began_s < RECORD_LIMIT_S:
                self._queue.add_after(desired.vm_id, POLL_S)
                return hardware
            refusal = "its node cannot store the VM's record copy: see the agent's log"
        else:
            progress.has_acted = True
            try:
                self._fence.check(desired.term, desired.vm_id, desired.revision)
                await self._act(desired, change, progress, hardware)
            except (HypervisorUnavailable, DomainNotFound):
                raise
            except HypervisorError as error:
                code, refusal = error.code, str(error)
            hardware = await self._read(desired)
            if sets_ips and not refusal and hardware.nic(change.mac) is not None:
                if (fault := self._filter_outcome(desired)) is None:
                    return hardware
                refusal = fault
        result = LiveResult(number=change.number, hardware=hardware)
        waited_s = asyncio.get_running_loop().time() - progress.began_s
        unapplied = _IPS_WAIT if refusal and sets_ips else ""
        if missing := _missing(desired, change, hardware) or unapplied:
            if change.kind is ChangeKind.REMOVE_NIC and not refusal and waited_s < RELEASE_LIMIT_S:
                self._queue.add_after(desired.vm_id, POLL_S)
                return hardware
            code = NIC_NOT_RELEASED if change.kind is ChangeKind.REMOVE_NIC else code
            result = replace(result, code=code, refusal=": ".join(filter(None, (missing, refusal))))
            log.warning("%s: %s", desired.name, result.refusal)
            await self._fence.refuse_change(desired.vm_id, change.number)
        elif change.kind is ChangeKind.RESOURCES and change.plugs:
            online = await self._bring_online(desired)
            if _is_partly_offline(hardware, online) and waited_s < ONLINE_LIMIT_S:
                self._queue.add_after(desired.vm_id, POLL_S)
                return hardware
            result = replace(result, online=online)
            guest.online_attempts = 0  # Its guest agent may be slow, or not be running yet.
        progress.result = result
        return hardware

    async def _act(
        self, desired: Desired, change: LiveChange, progress: _Progress, hardware: LiveHardware
    ) -> None:
        domain, mac, spec = (desired.domain_name, desired.generation), change.mac, desired.spec
        seen, now_s = hardware.nic(mac), asyncio.get_running_loop().time()
        match change.kind:
            case ChangeKind.RESOURCES:
                if hardware.cpu_limit != spec.cpu_limit:
                    await self._port.limit_cpu(*domain, spec.cpu_limit)
                if change.plugs and (more_mib := spec.memory_mib - hardware.memory_mib) > 0:
                    await self._port.add_memory(*domain, more_mib, hardware.dimms)
                if change.plugs and spec.vcpus > hardware.vcpus:
                    await self._port.add_vcpus(*domain, spec.vcpus)
            case ChangeKind.ADD_NIC if seen is None:
                await self._port.add_nic(definition_of(desired, desired.generation), mac)
            case ChangeKind.REMOVE_NIC if seen is not None:
                if progress.asked_s is None or now_s - progress.asked_s >= ASK_AGAIN_S:
                    await self._port.remove_nic(*domain, mac)
                    progress.asked_s = now_s
            case ChangeKind.SET_NIC if seen is not None:
                if (limit := _nics_of(desired)[mac].mbit_per_s) != seen.mbit_per_s:
                    await self._port.limit_nic(*domain, mac, limit)
                if change.connects:
                    await self._port.set_link(*domain, mac, "up")

    async def _bring_online(self, desired: Desired) -> OnlineSize:
        try:
            return await self._port.bring_online(desired.domain_name, desired.generation)
        except HypervisorError:
            return OnlineSize()

    async def _online_after_reboot(
        self, desired: Desired, domain: DomainInfo, guest: _Guest, hardware: LiveHardware
    ) -> None:
        """A guest that reboots in the same QEMU finds its DIMMs offline again."""
        if guest.boot != domain.reboots:
            guest.boot, guest.online_attempts = domain.reboots, 0
        if guest.online_attempts < ONLINE_ATTEMPTS_MAX:
            online_mib = (await self._bring_online(desired)).memory_mib or 0
            is_done = online_mib >= hardware.memory_mib
            guest.online_attempts = ONLINE_ATTEMPTS_MAX if is_done else guest.online_attempts + 1
            if guest.online_attempts < ONLINE_ATTEMPTS_MAX:
                self._queue.add_after(desired.vm_id, 2.0**guest.online_attempts)


def _nics_of(desired: Desired) -> dict[str, NicSpec]:
    ports = ports_of(desired.vm_id, desired.spec, desired.ports)
    return {port.mac: nic for port, nic in zip(ports, desired.spec.nics, strict=True)}


def _sets_virtual_ips(desired: Desired, change: LiveChange) -> bool:
    ports = (port for port in desired.ports if port.mac == change.mac and port.guarded)
    return change.kind is ChangeKind.SET_NIC and any(port.reserved_ips for port in ports)


def _missing(desired: Desired, change: LiveChange, hardware: LiveHardware) -> str:
    """Return what the hardware lacks of a change; empty once that is complete."""
    spec, mac, seen = desired.spec, change.mac, hardware.nic(change.mac)
    match change.kind:
        case ChangeKind.RESOURCES:
            is_smaller = hardware.vcpus < spec.vcpus or hardware.memory_mib < spec.memory_mib
            if change.plugs and is_smaller:
                return f"the guest stays at {hardware.vcpus} vCPUs and {hardware.memory_mib} MiB"
            return "" if hardware.cpu_limit == spec.cpu_limit else "the CPU limit was not set"
        case ChangeKind.ADD_NIC if seen is None:
            return "the NIC was not added"
        case ChangeKind.REMOVE_NIC if seen is not None:
            stays = _STAYS if seen.link == "down" else "it goes at the next stop"
            return f"the guest has not released the NIC {mac}, so {stays}"
        case ChangeKind.SET_NIC if seen is None:
            return f"the guest has no NIC {mac}: the change applies from its next start"
        case ChangeKind.SET_NIC | ChangeKind.ADD_NIC if seen is not None:
            wanted = _nics_of(desired)[mac]
            if seen.link != wanted.link and (change.connects or wanted.link == "down"):
                return f"the link of {mac} is still {seen.link}"
            return "" if seen.mbit_per_s == wanted.mbit_per_s else f"{mac} has not got its limit"
    return ""


def _is_partly_offline(hardware: LiveHardware, online: OnlineSize) -> bool:
    sizes = ((online.vcpus, hardware.vcpus), (online.memory_mib, hardware.memory_mib))
    return any(used is not None and used < size for used, size in sizes)
