"""Implements the hypervisor port in memory, on the event loop's clock.

Hooks delay the driver's calls or make them fail. Passes the libvirt driver's contract tests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Protocol, TypeVar

import msgspec

from agent.hypervisor.file_helpers import FileHelpers
from agent.hypervisor.keys import NodeKeys
from agent.hypervisor.port import (
    Caution,
    DomainDefinition,
    DomainInfo,
    DomainListener,
    HypervisorFacts,
    MigrationEnd,
    MigrationParameters,
    Transfer,
    UefiVariables,
    deletion_order,
)
from agent.simulated import foreign, lifecycle, migration_checks
from agent.simulated.backups import SimulatedBackups
from agent.simulated.direct_copies import SimulatedDirectCopies
from agent.simulated.disks import SimulatedDisks
from agent.simulated.facts import simulated_facts as simulated_facts
from agent.simulated.firewalls import SimulatedFirewalls
from agent.simulated.guest import SimulatedDomain, active, check_generation
from agent.simulated.hot_plug import SimulatedHotPlug
from agent.simulated.images import SimulatedImages
from agent.simulated.memory_files import SimulatedMemory
from agent.simulated.migration import SimulatedMigration
from agent.simulated.node import SimulatedNodeState
from agent.simulated.pools import SimulatedPools
from agent.simulated.restores import SimulatedRestores
from agent.simulated.standbys import SimulatedStandbys
from agent.simulated.tpms import SimulatedTpms
from shared.errors import (
    DomainNotFound,
    FieldError,
    HypervisorError,
    HypervisorUnavailable,
)
from shared.journals.migration import MigrationFigures
from shared.messages.foreign_domains import ForeignDomain
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import DestinationQuestion, KsmReport, SourceCheck
from shared.messages.samples import Sample
from shared.parts.attachments import PoolFile, Port
from shared.parts.ovn import OvnFacts
from shared.runtime.clock import Clock

T = TypeVar("T")

TEST_GUEST = "novacron-test-guest"


class SimulatedHooks(Protocol):
    """Runs around every call: a hook that waits adds latency, one that raises is a fault.

    ``call`` is the port's method; ``name`` the domain or volume, or empty. An error from ``after``
    simulates a lost answer to a completed call.
    """

    async def before(self, call: str, name: str) -> None: ...

    async def after(self, call: str, name: str) -> None: ...


class NoHooks:
    """Calls take no time and never fail."""

    async def before(self, call: str, name: str) -> None:
        return None

    async def after(self, call: str, name: str) -> None:
        return None


class SimulatedDriver:
    """Implements ``agent.hypervisor.port.Hypervisor`` for one process of the agent."""

    def __init__(
        self, state: SimulatedNodeState, clock: Clock, hooks: SimulatedHooks | None = None
    ) -> None:
        self._state = state
        self._clock = clock
        self._hooks: SimulatedHooks = NoHooks() if hooks is None else hooks
        self._listeners: list[DomainListener] = []
        self.keys = state.storage.keys = NodeKeys()
        self.pools = SimulatedPools(state, self._call)
        self.images = SimulatedImages(state.storage, state.domains, self.pools, self._call)
        self.disks = SimulatedDisks(
            state.domains, state.storage, state.fabric, state.address, self._call
        )
        self.direct_copies = SimulatedDirectCopies(state, self._call)
        self.tpm = SimulatedTpms(state.tpms, self._call)
        self.memory = SimulatedMemory(state, self._call)
        self.firewalls = SimulatedFirewalls(state, self._call)
        self.hot_plug = SimulatedHotPlug(state, self.firewalls, self._call)
        self.backups = SimulatedBackups(state, self._call)
        self.standbys = SimulatedStandbys(state, self._call)
        self.restores = SimulatedRestores(state, self._call)
        state.observe(self._notify)
        state.miss_ends()

    async def run(self) -> None:
        """Run until cancelled; there is no connection to keep."""
        self._notify("")
        await asyncio.get_running_loop().create_future()

    async def close(self) -> None:
        """Stop sending events; guests keep running."""
        self._listeners.clear()

    async def wait_connected(self) -> None:
        return None

    def answers(self) -> bool:
        return self._state.libvirtd_runs

    def file_helpers(self) -> FileHelpers:
        from agent.simulated.file_helpers import SimulatedFileHelpers

        return SimulatedFileHelpers(self._state)

    async def try_guest(self) -> str:
        try:
            await self._call("start", TEST_GUEST, lambda: None)
        except HypervisorUnavailable:
            raise
        except HypervisorError as refusal:
            return str(refusal)
        return ""

    async def facts(self) -> HypervisorFacts:
        return await self._call("facts", "", self._facts)

    async def ksm(self) -> KsmReport:
        """Simulated guests have no pages, so nothing is saved."""
        guests = (domain for domain in self._state.domains.values() if domain.is_active())
        mergeable = tuple(guest.vm_id for guest in guests if guest.vm_id and guest.mergeable)
        return KsmReport(running=self._state.facts.ksm, mergeable=mergeable)

    async def ovn(self) -> OvnFacts | None:
        return self._state.ovn_facts()

    async def domains(self) -> tuple[DomainInfo, ...]:
        return await self._call("domains", "", self._domains)

    async def domain(self, name: str) -> DomainInfo | None:
        def find() -> DomainInfo | None:
            found = self._state.domains.get(name)
            return None if found is None else self._info(found)

        return await self._call("domain", name, find)

    def _info(self, domain: SimulatedDomain) -> DomainInfo:
        if domain.is_active() or domain.name not in self._state.storage.helpers:
            return domain.info()
        return msgspec.structs.replace(domain.info(), has_helper=True)

    def take_migrated(self, name: str) -> bool:
        return self._state.migrated_away.pop(name, False)

    async def logged_migrations(self, names: Collection[str]) -> frozenset[str]:
        self._check_libvirtd()
        return self._state.logged_migrations(names)

    async def define(self, definition: DomainDefinition) -> None:
        await self.firewalls.prepare(definition)
        await self._call(
            "define", definition.name, lambda: lifecycle.define(self._state, definition)
        )

    async def start(self, name: str, generation: int) -> None:
        await self._act("start", name, generation, partial(lifecycle.start, self._state))

    async def shutdown(self, name: str, generation: int, *, insist: bool = False) -> None:
        await self._act("shutdown", name, generation, lambda d: active(d).shut_down(insist))

    async def stop(self, name: str, generation: int) -> None:
        await self._act("stop", name, generation, lifecycle.stop)

    async def pause(self, name: str, generation: int) -> None:
        await self._act("pause", name, generation, lambda d: active(d).pause())

    async def resume(self, name: str, generation: int) -> None:
        await self._act("resume", name, generation, lambda d: active(d).resume())

    async def reboot(self, name: str, generation: int, *, insist: bool = False) -> None:
        await self._act("reboot", name, generation, lambda d: active(d).ask_to_reboot(insist))

    async def end_reboot(self, name: str, generation: int) -> None:
        await self._act("end_reboot", name, generation, SimulatedDomain.end_reboot)

    async def arm_reboot(self, name: str, generation: int) -> None:
        await self._act("arm_reboot", name, generation, lambda d: active(d).arm())

    async def disarm_reboot(self, name: str) -> None:
        def disarm() -> None:
            if name in self._state.domains:
                self._state.domains[name].armed = False

        await self._call("disarm_reboot", name, disarm)

    async def armed_reboots(self) -> tuple[str, ...]:
        self._check_libvirtd()
        return tuple(sorted(name for name, domain in self._state.domains.items() if domain.armed))

    async def reset(self, name: str, generation: int) -> None:
        await self._act("reset", name, generation, lambda d: active(d).reset())

    async def undefine(self, name: str, generation: int, *, keep_log: bool = False) -> None:
        def undefine() -> None:
            lifecycle.undefine(self._state, name, generation)
            self._state.seeds.pop(name, None)
            if not keep_log:
                self._state.storage.consoles.pop(name, None)

        await self._call("undefine", name, undefine)

    async def flush_definitions(self) -> None:
        self._check_libvirtd()
        self._state.unflushed_removals.clear()

    async def ensure_volume(
        self, pool: str, volume: str, size_gib: int, *, make: bool = True, key: str = ""
    ) -> None:
        storage = self._state.storage
        await self._call(
            "ensure_volume",
            volume,
            lambda: storage.ensure_volume(pool, volume, size_gib, make=make, key=key),
        )

    async def delete_volume(self, pool: str, volume: str, *, durable: bool = False) -> None:
        storage = self._state.storage
        await self._call("delete_volume", volume, lambda: storage.delete_volume(pool, volume))

    async def delete_unused(
        self, files: Collection[PoolFile], caution: Caution, *, vm_id: str = ""
    ) -> tuple[str, ...]:
        retained = foreign.files_in_use(
            self._state.domains.values(), self._state.storage, files, vm_id
        )
        for file in deletion_order(files):
            if file not in retained:
                await self.delete_volume(file.pool, file.name)
        return tuple(retained.values())

    async def volumes(self, pool: str) -> tuple[str, ...]:
        return await self._call("volumes", "", lambda: self._state.storage.volumes(pool))

    async def put_seed(self, name: str, image: bytes) -> None:
        await self._call("put_seed", name, lambda: self._state.seeds.update({name: image}))

    async def uefi_variables(self, seen: Mapping[str, float]) -> dict[str, UefiVariables]:
        def read() -> dict[str, UefiVariables]:
            # Each boot adds something.
            here = {
                name: UefiVariables(float(len(content)), content)
                for name, content in self._state.uefi_variables.items()
                if any(content)
            }
            return {
                name: here[name]
                for name, seen_at in seen.items()
                if name in here and here[name].written_at != seen_at
            }

        return await self._call("uefi_variables", "", read)

    async def has_uefi_variables(self, name: str) -> bool:
        variables = self._state.uefi_variables
        return await self._call("has_uefi_variables", name, lambda: any(variables.get(name, b"")))

    async def put_uefi_variables(self, name: str, content: bytes) -> None:
        variables = self._state.uefi_variables
        await self._call("put_uefi_variables", name, lambda: variables.update({name: content}))

    async def remove_networks(self, wanted: Collection[str]) -> None:
        def remove() -> None:
            specs = (domain.spec for domain in self._state.domains.values())
            used = {nic.network for spec in specs if spec for nic in spec.nics}
            self._state.nat_networks &= used | set(wanted)

        await self._call("remove_networks", "", remove)

    async def check_taps(
        self, name: str, generation: int | None, ports: tuple[Port, ...]
    ) -> str | None:
        return self._state.tap_fault(name)

    async def console_log(self, name: str, offset: int, limit_bytes: int) -> bytes:
        def read() -> bytes:
            log = self._state.console(name)
            start = max(0, len(log) + offset) if offset < 0 else offset
            return log[start : start + limit_bytes]

        return await self._call("console_log", name, read)

    async def console_size(self, name: str) -> int:
        return await self._call("console_size", name, lambda: len(self._state.console(name)))

    async def console_logs(self) -> tuple[str, ...]:
        consoles = self._state.storage.consoles
        return await self._call("console_logs", "", lambda: tuple(sorted(consoles)))

    async def delete_console_log(self, name: str) -> None:
        def delete() -> None:
            self._state.storage.consoles.pop(name, None)

        await self._call("delete_console_log", name, delete)

    async def samples(self) -> tuple[Sample, ...]:
        at = self._clock.now().timestamp()

        def take() -> tuple[Sample, ...]:
            ours = (d for d in self._state.domains.values() if d.vm_id and d.is_active())
            return tuple(sorted((d.sample(at) for d in ours), key=lambda sample: sample.object))

        return await self._call("samples", "", take)

    async def foreign_domains(self) -> tuple[ForeignDomain, ...]:
        def read() -> tuple[ForeignDomain, ...]:
            return tuple(foreign.describe(d) for _, d in sorted(self._state.domains.items()))

        return await self._call("foreign_domains", "", read)

    async def mark(self, definition: DomainDefinition) -> None:
        domains, name = self._state.domains, definition.name
        await self._call("mark", name, lambda: foreign.marked(domains.get(name), definition))

    async def preserve(self, name: str, generation: int) -> bool:
        return await self._act_on(
            "preserve", name, generation, lambda: foreign.preserved(self._state.domains[name])
        )

    async def unmark(self, name: str, vm_id: str, *, autostart: bool) -> None:
        def unmark() -> None:
            foreign.unmarked(self._state.domains.get(name), vm_id, autostart=autostart)

        await self._call("unmark", name, unmark)

    async def release(self, definition: DomainDefinition, *, autostart: bool) -> None:
        def release() -> None:
            domains, name = self._state.domains, definition.name
            if name not in domains:
                lifecycle.define(self._state, definition)
            foreign.released(domains[name], definition, autostart=autostart)

        await self.firewalls.store(definition)
        await self._call("release", definition.name, release)

    async def migration_end(self, name: str) -> MigrationEnd | None:
        def read() -> MigrationEnd | None:
            domain = self._state.domains.get(name)
            if domain is None or domain.vm_id is None:
                return None
            return MigrationEnd(
                generation=domain.generation,
                state=domain.end_state(),
                resumed_by_libvirt=domain.resumed_by_libvirt,
            )

        return await self._call("migration_end", name, read)

    async def check_source(self, name: str, generation: int) -> SourceCheck:
        check = partial(migration_checks.check_source, self._state, name)
        return await self._act_on("check_source", name, generation, check)

    async def check_destination(
        self, name: str, question: DestinationQuestion
    ) -> tuple[FieldError, ...]:
        check = partial(migration_checks.check_destination, self._state, name, question)
        return await self._call("check_destination", name, check)

    async def layout(self, definition: DomainDefinition) -> DestinationLayout:
        await self.firewalls.prepare(definition)
        lay_out = partial(migration_checks.layout, self._state, definition)
        return await self._call("layout", definition.name, lay_out)

    async def migrate(self, name: str, generation: int, outgoing: MigrationParameters) -> None:
        def begin() -> SimulatedMigration:
            state, domain = self._state, self._state.domains[name]
            if not domain.is_active() or domain.migration is not None:
                raise HypervisorError(f"domain {name!r} cannot migrate now")
            domain.check_not_captured()
            state.storage.helpers.pop(name, None)
            state.figures.pop(name, None)
            relay = state.fabric.relay(outgoing.uri, state.address)
            return SimulatedMigration(state.fabric, state, domain, relay, outgoing)

        migration = await self._act_on("migrate", name, generation, begin)
        # libvirt continues the migration without its caller.
        await asyncio.shield(migration.done)

    async def abort_migration(self, name: str, generation: int) -> None:
        def abort(domain: SimulatedDomain) -> None:
            if domain.migration is not None:
                domain.migration.abort("the migration was cancelled")

        await self._act("abort_migration", name, generation, abort)

    async def close_cancelled_migration(self, name: str, generation: int) -> None:
        """A simulated migration ends as soon as it is cancelled."""

    async def close_migration_disks(self, name: str, generation: int) -> None:
        """A simulated migration copies its disks at the switchover."""

    async def delete_migration_targets(self, name: str, generation: int) -> None:
        """A simulated migration leaves none."""

    async def is_arrival_blocked(self, name: str, generation: int) -> bool:
        def read() -> bool:
            domain = self._state.domains.get(name)
            if domain is None or domain.generation != generation:
                return False
            return domain.incoming and domain.hangs and domain.migration is not None

        return await self._call("is_arrival_blocked", name, read)

    async def transfer(self, name: str) -> Transfer | None:
        def read() -> Transfer | None:
            domain = self._state.domains.get(name)
            if domain is None or domain.migration is None or domain.incoming or domain.arrived:
                return None
            return domain.migration.transfer()

        return await self._call("transfer", name, read)

    async def set_max_downtime(self, name: str, generation: int, max_downtime_ms: int) -> None:
        await self._act(
            "set_max_downtime", name, generation, lambda it: it.allow_pause(max_downtime_ms)
        )

    async def figures(self, name: str) -> MigrationFigures | None:
        return await self._call("figures", name, lambda: self._state.figures.get(name))

    async def retake_leases(self, name: str, generation: int) -> None:
        await self._act("resume", name, generation, active)  # Simulated leases are never dropped.

    async def pause_if_resumed(self, name: str, generation: int) -> bool:
        def read() -> bool:
            domain = self._state.domains.get(name)
            if domain is None or not domain.resumed_by_libvirt:
                return False
            check_generation(domain, generation)
            domain.pause_by_agent()
            return True

        return await self._call("pause_if_resumed", name, read)

    def listen(self, listener: DomainListener) -> None:
        self._listeners.append(listener)

    def guest_powers_off(self, name: str) -> None:
        """Make a running guest power itself off."""
        self._state.guest_powers_off(name)

    def guest_crashes(self, name: str) -> None:
        """Make a running guest crash."""
        self._state.guest_crashes(name)

    def _notify(self, name: str) -> None:
        loop = asyncio.get_running_loop()
        for listener in self._listeners:
            loop.call_soon(listener, name)

    async def _call(self, call: str, name: str, function: Callable[[], T]) -> T:
        self._check_libvirtd()
        await self._hooks.before(call, name)
        # libvirtd may have died during the call.
        self._check_libvirtd()
        result = function()
        await self._hooks.after(call, name)
        return result

    async def _act(
        self, call: str, name: str, generation: int, act: Callable[[SimulatedDomain], object]
    ) -> None:
        await self._act_on(call, name, generation, lambda: act(self._state.domains[name]))

    async def _act_on(self, call: str, name: str, generation: int, act: Callable[[], T]) -> T:
        def checked() -> T:
            domain = self._state.domains.get(name)
            if domain is None:
                raise DomainNotFound(f"this node has no domain {name!r}")
            check_generation(domain, generation)
            return act()

        return await self._call(call, name, checked)

    def _check_libvirtd(self) -> None:
        if not self._state.libvirtd_runs:
            raise HypervisorUnavailable("libvirtd is unreachable")

    def _facts(self) -> HypervisorFacts:
        facts = self._state.facts
        pools = tuple(
            msgspec.structs.replace(
                pool,
                free_gib=self._state.storage.free_gib(pool),
                mounted=self._state.stand_ins.get(pool.name, pool.shared),
            )
            for pool in facts.pools
        )
        return msgspec.structs.replace(facts, pools=pools, ovn=self._state.ovn_facts())

    def _domains(self) -> tuple[DomainInfo, ...]:
        return tuple(self._info(domain) for _, domain in sorted(self._state.domains.items()))
