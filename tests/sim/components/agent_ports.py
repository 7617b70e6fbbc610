"""The ports of one agent's process: what it reaches of its node, for as long as it lives.

Every call is checked before and after it, so that a dead process has no effect; what it has asked
of libvirtd goes on without it.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from typing import Any, TypeVar

from agent.append_log import AppendLog
from agent.hypervisor.keys import NodeKeys
from agent.hypervisor.pools import NodePools
from agent.hypervisor.port import (
    Caution,
    DomainDefinition,
    DomainInfo,
    DomainListener,
    Hypervisor,
    HypervisorFacts,
    MigrationEnd,
    MigrationParameters,
    Transfer,
    UefiVariables,
)
from agent.relay.port import Relays, RelayTarget
from agent.simulated.driver import SimulatedDriver
from shared.errors import FieldError, HypervisorError, HypervisorUnavailable
from shared.journals.migration import MigrationFigures
from shared.messages.foreign_domains import ForeignDomain
from shared.messages.pools import DesiredPool, PoolTrial
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import (
    DestinationQuestion,
    KsmReport,
    MigrationPath,
    PathCheck,
    PathTest,
    SourceCheck,
)
from shared.messages.samples import Sample
from shared.messages.vault import VaultPlace
from shared.parts.attachments import PoolFile, Port
from shared.parts.ovn import OvnFacts
from tests.sim.components.hot_plug_ports import ProcessHotPlug
from tests.sim.components.libvirtd import Libvirtd, Observer
from tests.sim.components.memory_ports import ProcessMemory
from tests.sim.components.process import Process, never_mind, outside
from tests.sim.observers.events import Pausing, Restarting, SetOut

Result = TypeVar("Result")

# Reading a domain takes a millisecond; starting QEMU some hundred.
QUICK_S = (0.0005, 0.005)
SLOW_S = (0.05, 0.4)


class LibvirtdCalls:
    """Calls from one agent's process to its node's libvirtd."""

    def __init__(self, process: Process, libvirtd: Libvirtd) -> None:
        self._process = process
        self._libvirtd = libvirtd
        self._turns: defaultdict[object, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def quick(self, work: Callable[[SimulatedDriver], Awaitable[Result]]) -> Result:
        return await self._call(self._libvirtd.call(work, QUICK_S))

    async def act(self, work: Callable[[SimulatedDriver], Awaitable[None]]) -> None:
        await self._call(self._libvirtd.act(work, QUICK_S))

    async def act_in_turn(
        self, subject: object, work: Callable[[SimulatedDriver], Awaitable[None]]
    ) -> None:
        """Act after earlier calls on ``subject``, also cancelled ones: a pool has one thread."""

        async def in_turn() -> None:
            async with self._turns[subject]:
                await self._libvirtd.act(work, QUICK_S)

        await self._call(in_turn())

    async def command(self, work: Callable[[SimulatedDriver], Awaitable[None]]) -> None:
        await self._call(self._libvirtd.act(work, QUICK_S, by_guest=True))

    async def slow_command(self, work: Callable[[SimulatedDriver], Awaitable[None]]) -> None:
        await self._call(self._libvirtd.act(work, SLOW_S, by_guest=True))

    async def slow_act(self, work: Callable[[SimulatedDriver], Awaitable[None]]) -> None:
        await self._call(self._libvirtd.act(work, SLOW_S))

    async def start(self, work: Callable[[SimulatedDriver], Awaitable[None]]) -> None:
        await self._call(self._libvirtd.start(work, SLOW_S))

    async def by_process(self, work: Callable[[SimulatedDriver], Awaitable[None]]) -> None:
        """Have the process itself do a long piece of work: it ends with it."""
        self._process.check()
        await self._libvirtd.lend(work)
        self._process.check()

    async def _call(self, work: Coroutine[Any, Any, Result]) -> Result:
        try:
            self._process.check()
        except BaseException:
            work.close()
            raise
        call = outside(work, "libvirtd-call")
        call.add_done_callback(never_mind)
        try:
            return await self._libvirtd.answer(call)
        finally:
            self._process.check()


class ProcessTpms:
    """The port ``GuestTpms`` as one agent's process has it."""

    def __init__(self, calls: LibvirtdCalls) -> None:
        self._calls = calls

    async def read(self, uuid: str, *, cached: bool = False) -> bytes | None:
        return await self._calls.quick(lambda driver: driver.tpm.read(uuid))

    async def put(self, uuid: str, content: bytes) -> None:
        await self._calls.act(lambda driver: driver.tpm.put(uuid, content))

    async def delete(self, uuid: str) -> None:
        await self._calls.act(lambda driver: driver.tpm.delete(uuid))

    async def is_dead(self, uuid: str) -> bool:
        return await self._calls.quick(lambda driver: driver.tpm.is_dead(uuid))


class ProcessFirewalls:
    """The port ``GuestFirewalls`` as one agent's process has it."""

    def __init__(self, calls: LibvirtdCalls, libvirtd: Libvirtd) -> None:
        self._calls = calls
        self._firewalls = libvirtd.firewalls

    def filters_bridges(self) -> bool:
        return self._firewalls.filters_bridges()

    def has_filters(self, vm_id: str) -> bool:
        return self._firewalls.has_filters(vm_id)

    async def apply(self, definition: DomainDefinition, *, migrating: bool) -> None:
        await self._calls.act_in_turn(
            self, lambda driver: driver.firewalls.apply(definition, migrating=migrating)
        )

    async def remove_unused(self, vm_ids: Collection[str]) -> None:
        await self._firewalls.remove_unused(vm_ids)


class ProcessPools:
    """``pools`` are the driver's; configuring them needs no libvirtd."""

    def __init__(self, calls: LibvirtdCalls, pools: NodePools) -> None:
        self._calls = calls
        self._pools = pools
        self.space = pools.space

    @property
    def shared(self) -> frozenset[str]:
        return self._pools.shared

    def is_ceph(self, pool: str) -> bool:
        return self._pools.is_ceph(pool)

    async def configure(self, pools: Sequence[DesiredPool]) -> None:
        await self._pools.configure(pools)

    async def watch(self, used: Callable[[], Collection[str]], changed: Callable[[], None]) -> None:
        await self._pools.watch(used, changed)

    async def stall(self, pool: str) -> str:
        return await self._pools.stall(pool)

    async def try_pool(self, pool: DesiredPool) -> PoolTrial:
        return await self._calls.quick(lambda driver: driver.pools.try_pool(pool))

    async def read_marker(self, pool: str) -> bytes | None:
        return await self._calls.quick(lambda driver: driver.pools.read_marker(pool))

    async def create_marker(self, pool: str, content: bytes) -> None:
        await self._calls.act(lambda driver: driver.pools.create_marker(pool, content))


class ProcessHypervisor:
    """The port ``Hypervisor`` as one agent's process has it."""

    def __init__(self, process: Process, libvirtd: Libvirtd) -> None:
        self._process = process
        self._libvirtd = libvirtd
        self._calls = LibvirtdCalls(process, libvirtd)
        self.keys = libvirtd._state.storage.keys = NodeKeys()  # They end with the process.
        self.pools = ProcessPools(self._calls, libvirtd._driver.pools)
        self.tpm = ProcessTpms(self._calls)
        self.memory = ProcessMemory(self._calls)
        self.hot_plug = ProcessHotPlug(self._calls)
        self.firewalls = ProcessFirewalls(self._calls, libvirtd)

    def answers(self) -> bool:
        return self._libvirtd.answers()

    async def try_guest(self) -> str:
        refusals: list[str] = []

        async def start(driver: Hypervisor) -> None:
            self._libvirtd.check_starts()
            refusals.append(await driver.try_guest())

        try:
            await self._calls.slow_act(start)
        except HypervisorUnavailable:
            raise
        except HypervisorError as lie:
            return str(lie)
        return refusals[0]

    async def facts(self) -> HypervisorFacts:
        return await self._calls.quick(lambda driver: driver.facts())

    async def ksm(self) -> KsmReport:
        return await self._calls.quick(lambda driver: driver.ksm())

    async def ovn(self) -> OvnFacts | None:
        return self._libvirtd._state.ovn_facts()

    async def check_taps(
        self, name: str, generation: int | None, ports: tuple[Port, ...]
    ) -> str | None:
        return self._libvirtd._state.tap_fault(name)

    async def domains(self) -> tuple[DomainInfo, ...]:
        return await self._calls.quick(lambda driver: driver.domains())

    async def domain(self, name: str) -> DomainInfo | None:
        return await self._calls.quick(lambda driver: driver.domain(name))

    def take_migrated(self, name: str) -> bool:
        return self._libvirtd._state.migrated_away.pop(name, False)

    async def logged_migrations(self, names: Collection[str]) -> frozenset[str]:
        self._process.check()
        return self._libvirtd._state.logged_migrations(names)

    async def define(self, definition: DomainDefinition) -> None:
        await self._calls.act(lambda driver: driver.define(definition))

    async def foreign_domains(self) -> tuple[ForeignDomain, ...]:
        return await self._calls.quick(lambda driver: driver.foreign_domains())

    async def mark(self, definition: DomainDefinition) -> None:
        await self._calls.act(lambda driver: driver.mark(definition))

    async def preserve(self, name: str, generation: int) -> bool:
        return await self._calls.quick(lambda driver: driver.preserve(name, generation))

    async def unmark(self, name: str, vm_id: str, *, autostart: bool) -> None:
        await self._calls.act(lambda driver: driver.unmark(name, vm_id, autostart=autostart))

    async def start(self, name: str, generation: int) -> None:
        async def start(driver: Hypervisor) -> None:
            self._libvirtd.check_starts()
            await driver.start(name, generation)

        await self._calls.start(start)

    async def shutdown(self, name: str, generation: int, *, insist: bool = False) -> None:
        await self._calls.command(lambda driver: driver.shutdown(name, generation, insist=insist))

    async def stop(self, name: str, generation: int) -> None:
        await self._calls.slow_command(lambda driver: self._libvirtd.stop(driver, name, generation))

    async def pause(self, name: str, generation: int) -> None:
        self._tell(Pausing, name, generation)
        await self._calls.command(lambda driver: driver.pause(name, generation))

    async def resume(self, name: str, generation: int) -> None:
        await self._calls.command(lambda driver: driver.resume(name, generation))

    async def reboot(self, name: str, generation: int, *, insist: bool = False) -> None:
        async def reboot(driver: Hypervisor) -> None:
            await driver.reboot(name, generation, insist=insist)
            # One that is still booting does not notice, and is asked again.
            if self._libvirtd.will_restart(name):
                self._libvirtd.note_act(Restarting, name, generation)

        await self._calls.command(reboot)

    async def end_reboot(self, name: str, generation: int) -> None:
        await self._calls.command(lambda driver: driver.end_reboot(name, generation))

    async def arm_reboot(self, name: str, generation: int) -> None:
        await self._calls.act(lambda driver: driver.arm_reboot(name, generation))

    async def disarm_reboot(self, name: str) -> None:
        await self._calls.act(lambda driver: driver.disarm_reboot(name))

    async def armed_reboots(self) -> tuple[str, ...]:
        self._process.check()
        return await self._libvirtd.armed_reboots()

    async def flush_definitions(self) -> None:
        self._process.check()
        await self._libvirtd.flush_definitions()

    async def reset(self, name: str, generation: int) -> None:
        self._tell(Restarting, name, generation)
        await self._calls.command(lambda driver: driver.reset(name, generation))

    async def put_seed(self, name: str, image: bytes) -> None:
        await self._calls.act(lambda driver: driver.put_seed(name, image))

    async def undefine(self, name: str, generation: int, *, keep_log: bool = False) -> None:
        async def undefine(driver: Hypervisor) -> None:
            domain = await driver.domain(name)
            await driver.undefine(name, generation, keep_log=keep_log)
            if domain is not None and domain.vm_id is not None:
                self._libvirtd.erased(domain.vm_id)

        await self._calls.act(undefine)

    async def ensure_volume(
        self, pool: str, volume: str, size_gib: int, *, make: bool = True, key: str = ""
    ) -> None:
        await self._calls.slow_act(
            lambda driver: driver.ensure_volume(pool, volume, size_gib, make=make, key=key)
        )

    async def uefi_variables(self, seen: Mapping[str, float]) -> dict[str, UefiVariables]:
        return await self._calls.quick(lambda driver: driver.uefi_variables(seen))

    async def has_uefi_variables(self, name: str) -> bool:
        return await self._calls.quick(lambda driver: driver.has_uefi_variables(name))

    async def put_uefi_variables(self, name: str, content: bytes) -> None:
        await self._calls.act(lambda driver: driver.put_uefi_variables(name, content))

    async def delete_volume(self, pool: str, volume: str, *, durable: bool = False) -> None:
        async def delete(driver: Hypervisor) -> None:
            there = volume in await driver.volumes(pool)
            await driver.delete_volume(pool, volume)
            if there:
                self._libvirtd.erased_volume(pool, volume)

        await self._calls.act(delete)

    async def delete_unused(
        self, files: Collection[PoolFile], caution: Caution, *, vm_id: str = ""
    ) -> tuple[str, ...]:
        kept: list[str] = []

        async def delete(driver: Hypervisor) -> None:
            pools = sorted({file.pool for file in files})
            before = {(pool, name) for pool in pools for name in await driver.volumes(pool)}
            kept[:] = await driver.delete_unused(files, caution, vm_id=vm_id)
            after = {(pool, name) for pool in pools for name in await driver.volumes(pool)}
            for pool, volume in sorted(before - after):
                self._libvirtd.erased_volume(pool, volume)

        await self._calls.act_in_turn(frozenset(files), delete)
        return tuple(kept)

    async def volumes(self, pool: str) -> tuple[str, ...]:
        return await self._calls.quick(lambda driver: driver.volumes(pool))

    async def console_log(self, name: str, offset: int, limit_bytes: int) -> bytes:
        return await self._calls.quick(lambda driver: driver.console_log(name, offset, limit_bytes))

    async def remove_networks(self, wanted: Collection[str]) -> None:
        await self._calls.act(lambda driver: driver.remove_networks(wanted))

    async def console_size(self, name: str) -> int:
        return await self._calls.quick(lambda driver: driver.console_size(name))

    async def console_logs(self) -> tuple[str, ...]:
        return await self._calls.quick(lambda driver: driver.console_logs())

    async def delete_console_log(self, name: str) -> None:
        await self._calls.act(lambda driver: driver.delete_console_log(name))

    async def samples(self) -> tuple[Sample, ...]:
        return await self._calls.quick(lambda driver: driver.samples())

    async def migration_end(self, name: str) -> MigrationEnd | None:
        return await self._calls.quick(lambda driver: driver.migration_end(name))

    async def check_source(self, name: str, generation: int) -> SourceCheck:
        return await self._calls.quick(lambda driver: driver.check_source(name, generation))

    async def check_destination(
        self, name: str, question: DestinationQuestion
    ) -> tuple[FieldError, ...]:
        return await self._calls.quick(lambda driver: driver.check_destination(name, question))

    async def layout(self, definition: DomainDefinition) -> DestinationLayout:
        return await self._calls.quick(lambda driver: driver.layout(definition))

    async def migrate(self, name: str, generation: int, outgoing: MigrationParameters) -> None:
        await self._calls.act(lambda driver: driver.migrate(name, generation, outgoing))

    async def abort_migration(self, name: str, generation: int) -> None:
        await self._calls.slow_command(lambda driver: driver.abort_migration(name, generation))

    async def close_cancelled_migration(self, name: str, generation: int) -> None:
        await self._calls.act(lambda driver: driver.close_cancelled_migration(name, generation))

    async def close_migration_disks(self, name: str, generation: int) -> None:
        await self._calls.act(lambda driver: driver.close_migration_disks(name, generation))

    async def delete_migration_targets(self, name: str, generation: int) -> None:
        await self._calls.act(lambda driver: driver.delete_migration_targets(name, generation))

    async def is_arrival_blocked(self, name: str, generation: int) -> bool:
        return await self._calls.quick(lambda driver: driver.is_arrival_blocked(name, generation))

    async def transfer(self, name: str) -> Transfer | None:
        return await self._calls.quick(lambda driver: driver.transfer(name))

    async def set_max_downtime(self, name: str, generation: int, max_downtime_ms: int) -> None:
        await self._calls.act(lambda d: d.set_max_downtime(name, generation, max_downtime_ms))

    async def figures(self, name: str) -> MigrationFigures | None:
        return await self._calls.quick(lambda driver: driver.figures(name))

    async def retake_leases(self, name: str, generation: int) -> None:
        await self._calls.act(lambda driver: driver.retake_leases(name, generation))

    async def pause_if_resumed(self, name: str, generation: int) -> bool:
        return await self._calls.quick(lambda driver: driver.pause_if_resumed(name, generation))

    def listen(self, listener: DomainListener) -> None:
        self._libvirtd.listen(self._process, listener)

    def _tell(self, kind: type[Restarting] | type[Pausing], name: str, generation: int) -> None:
        self._process.check()
        self._libvirtd.note_act(kind, name, generation)


class RelaysOfProcess:
    """The port ``Relays`` as one agent's process has it; what it opened outlives it."""

    def __init__(self, node: str, process: Process, relays: Relays, observe: Observer) -> None:
        self._node = node
        self._process = process
        self._relays = relays
        self._observe = observe

    async def admit(self, name: str, source_node: str) -> str:
        return await self._call(self._relays.admit(name, source_node))

    async def withdraw(self, name: str) -> None:
        await self._call(self._relays.withdraw(name))

    async def revoke(self, name: str) -> None:
        await self._call(self._relays.revoke(name))

    async def open(
        self, name: str, target: RelayTarget, token: str, *, for_agent: bool = False
    ) -> str:
        self._process.check()
        vm_id, _, generation = name.rpartition(".")
        if not for_agent:
            self._observe(SetOut(self._node, vm_id, int(generation)))
        return await self._call(self._relays.open(name, target, token, for_agent=for_agent))

    async def check_path(self, path: MigrationPath, test: PathTest) -> PathCheck:
        return await self._call(self._relays.check_path(path, test))

    async def send(self, name: str, vault: VaultPlace, token: str, socket: str) -> None:
        await self._call(self._relays.send(name, vault, token, socket))

    async def is_open(self, name: str) -> bool:
        return await self._call(self._relays.is_open(name))

    async def close(self, name: str) -> None:
        await self._call(self._relays.close(name))

    async def _call(self, work: Coroutine[Any, Any, Result]) -> Result:
        try:
            self._process.check()
        except BaseException:
            work.close()
            raise
        call = outside(work, "relay-call")
        call.add_done_callback(never_mind)
        await asyncio.wait({call})
        self._process.check()
        return call.result()


class LogOfProcess:
    """The node's fence log as one agent's process has it open; ``delay_s`` is its disk's."""

    def __init__(self, log: AppendLog, process: Process, delay_s: Callable[[], float]) -> None:
        self._log = log
        self._process = process
        self._delay_s = delay_s

    def read(self) -> list[bytes]:
        return self._log.read()

    def append(self, record: bytes) -> None:
        self._process.check()
        self._log.append(record)
        self._process.check()

    def rewrite(self, records: Sequence[bytes]) -> None:
        self._process.check()
        self._log.rewrite(records)

    async def offload(self, work: Callable[[], Result]) -> Result:
        """Run a write. On a slow disk it may be there before its process learns of it."""
        self._process.check()
        delay_s = self._delay_s()
        if delay_s > 0:
            await asyncio.sleep(delay_s / 2)
        result = work()
        if delay_s > 0:
            await asyncio.sleep(delay_s / 2)
            self._process.check()
        return result
