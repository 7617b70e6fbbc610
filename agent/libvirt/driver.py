"""Implements the hypervisor port over libvirt.

Chooses the connection for each call, keeps calls to one pool apart, and remembers the last state of
domains. The driver never opens a VM's file, never enables autostart, and never acts on a domain
whose metadata has another generation than the expected one.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import random
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any, TypeVar

import libvirt
from msgspec.structs import replace

from agent.hypervisor.disk_plan import PoolVolumes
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
from agent.libvirt.adoption import foreign
from agent.libvirt.adoption.adopted import AdoptedDomains
from agent.libvirt.adoption.releases import LibvirtReleases
from agent.libvirt.connection import REBOOTED, LibvirtLink
from agent.libvirt.definitions.layouts import DomainLayouts, LayOut
from agent.libvirt.definitions.uefi_variables import LibvirtUefiVariables
from agent.libvirt.disks import checkpoints
from agent.libvirt.disks.backups import LibvirtBackups, end_helper
from agent.libvirt.disks.guest_disks import LibvirtDisks
from agent.libvirt.disks.leases import past_own_leases
from agent.libvirt.disks.restores import LibvirtRestores
from agent.libvirt.disks.standbys import LibvirtStandbys
from agent.libvirt.domains import lifecycle as libvirt_domains
from agent.libvirt.domains import reboot_ends
from agent.libvirt.domains.autostarts import forbid_autostart
from agent.libvirt.domains.consoles import LibvirtConsoles
from agent.libvirt.domains.guest_agents import LibvirtGuestAgents
from agent.libvirt.domains.samples import SampleReader
from agent.libvirt.domains.slow_starts import SlowStarts
from agent.libvirt.migration import live
from agent.libvirt.migration.incoming import IncomingDomains
from agent.libvirt.migration.migrated_domains import MigratedDomains
from agent.libvirt.node import networks
from agent.libvirt.node.devices import NodeDevices
from agent.libvirt.node.facts import FactsReader
from agent.libvirt.node.open_vswitch import OpenVswitch
from agent.libvirt.own_guests import OwnGuests
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import volumes as storage
from agent.libvirt.storage.disk_domains import is_internal
from agent.libvirt.storage.file_claims import Use
from agent.libvirt.storage.file_users import FileUsers
from agent.libvirt.storage.images import LibvirtImages
from agent.libvirt.storage.pool_mounts import PoolMounts
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.xml.domain import build_domain_xml
from shared.errors import FieldError, HypervisorError, HypervisorUnavailable, PoolSilent
from shared.journals.migration import MigrationFigures
from shared.messages.foreign_domains import ForeignDomain
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import DestinationQuestion, SourceCheck
from shared.messages.samples import Sample
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from shared.parts.ovn import OvnFacts
from shared.parts.virtualization import EMULATION, KvmFinding
from shared.runtime.clock import Clock
from shared.runtime.tasks import until_one_ends
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

T = TypeVar("T")

# 200 domains take one second; a call that takes longer is blocked by a hung QEMU.
SAMPLES_TIMEOUT_S = 2.0 * TIMEOUT_FACTOR
# A QEMU that has just hung may block the first call; libvirt leaves it out of later ones.
SAMPLES_ATTEMPTS = 2
# Statistics are read right after a migration, and a node migrates two guests out at a time.
FIGURES_CACHED_MAX = 64
# libvirt sends them on another connection than the call's result: milliseconds before or after it,
# and later on a busy node.
FIGURES_WAIT_S = 5.0
# After these, the reason for a guest's last end no longer counts.
_BEGINNINGS = (REBOOTED, libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_UNDEFINED)
_KEPT_FOR = {
    Caution.KNOWN: Use.CERTAIN,
    Caution.POSSIBLE: Use.LIKELY,
    Caution.ALL_POOLS: Use.OPEN,
}


class LibvirtDriver:
    """Implements ``agent.hypervisor.port.Hypervisor``; ``run`` must run for any call to succeed."""

    def __init__(self, settings: LibvirtSettings, clock: Clock, rng: random.Random) -> None:
        self._settings = settings
        self._clock = clock
        self._listeners: list[DomainListener] = []
        self._last_seen: dict[str, DomainInfo] = {}
        self._reboots: Counter[str] = Counter()
        self._figures: dict[str, MigrationFigures] = {}
        self._figures_came = asyncio.Event()
        self._incoming = IncomingDomains()
        self._departed = MigratedDomains()
        self._starts = SlowStarts()
        self._ends = reboot_ends.GuestEnds()
        self._link = LibvirtLink(
            settings.uri,
            rng,
            self._prepare,
            self._events_lost,
            self._domain_changed,
            self._job_completed,
            self._facts_changed,
            self._ends.record,
        )
        self._own_guests = OwnGuests(self._link, settings)
        self._sample_reader = SampleReader()
        self._facts_reader = FactsReader(settings)
        self._pools = LibvirtPools(
            self._link, settings.pool_targets(), PoolMounts(settings.mounts_file)
        )
        self._networks = networks.NodeNetworks(settings)
        self._switch = OpenVswitch(settings)
        self._layouts = DomainLayouts(settings, self._pools, self._networks)
        self._devices = NodeDevices(settings)
        self._uefi_variables = LibvirtUefiVariables(self._link, settings.qemu_dir / "nvram", clock)
        self._file_users = FileUsers(self._link, self._pools, settings)
        self.images = LibvirtImages(self._link, self._pools, settings, self._file_users)
        self.guest_agents = LibvirtGuestAgents(self._link, clock)
        self.disks = LibvirtDisks(self._link, self._pools, settings.image_pool, self.guest_agents)
        self.backups = LibvirtBackups(self._link, self._pools, settings, self.guest_agents)
        self.standbys = LibvirtStandbys(
            self._link, self._pools, settings, self.backups, self._file_users
        )
        self.restores = LibvirtRestores(self._link, self._pools)
        self._releases = LibvirtReleases(
            self._link, self._pools, settings, self._devices, self._lay_out
        )
        self._adopted = AdoptedDomains(self._link, settings.definition_dir)
        self.consoles = LibvirtConsoles(self._link)

    async def run(self) -> None:
        """Keep the connection to libvirtd until cancelled or closed; guests are not affected."""
        await until_one_ends(self._link.run(), forbid_autostart(self._link))

    async def close(self) -> None:
        """Close the connection and end ``run``; does nothing the second time."""
        await self._link.close()

    async def wait_connected(self) -> None:
        """Return once libvirtd accepts calls."""
        await self._link.wait_connected()

    def answers(self) -> bool:
        return self._link.is_up()

    async def try_guest(self) -> str:
        return await self._own_guests.refusal()

    async def facts(self) -> HypervisorFacts:
        """Return the node's facts; the first call may take 10 s to probe KVM."""
        kvm = await self.kvm()
        settings = self._settings
        read = functools.partial(
            self._facts_reader.read,
            kvm=kvm,
            pools=await self._pools.facts(sorted(settings.pools), settings.shared_pools),
            devices=self._devices,
        )
        facts = await self._link.read(read)
        return replace(facts, pool_faults=dict(self._pools.faults), ovn=await self.ovn())

    async def ovn(self) -> OvnFacts | None:
        return await self._switch.facts()

    async def kvm(self) -> KvmFinding:
        return await self._own_guests.kvm()

    async def probe_again(self) -> KvmFinding:
        return await self._own_guests.probe_again()

    async def domains(self) -> tuple[DomainInfo, ...]:
        def read(connection: libvirt.virConnect) -> list[tuple[DomainInfo, str]]:
            found = libvirt_domains.list_domains(connection, self._last_seen, self._starts.describe)
            ours = (info for info in found if info and not is_internal(info.name))
            return [(info, reboot_ends.note_at_end(connection, info)) for info in ours]

        judged = [await self._ends.judge(*each) for each in await self._link.read(read)]
        known = [self._recall(info) for info in judged]
        self._last_seen = {info.name: info for info in known}
        return tuple(self._settled(info) for info in known)

    async def domain(self, name: str) -> DomainInfo | None:
        def read(connection: libvirt.virConnect) -> tuple[DomainInfo, str] | None:
            domain = libvirt_domains.find_domain(connection, name)
            if domain is None:
                return None
            info = self._starts.describe(domain, self._last_seen.get(name))
            return None if info is None else (info, reboot_ends.note_at_end(connection, info))

        found = await self._link.read(read)
        if found is None:
            self._last_seen.pop(name, None)
            return None
        self._last_seen[name] = self._recall(await self._ends.judge(*found))
        return self._settled(self._last_seen[name])

    def take_migrated(self, name: str) -> bool:
        return self._departed.take(name)

    async def define(self, definition: DomainDefinition) -> None:
        if definition.adopted:
            await self._adopted.renumber(definition)
            self._last_seen.pop(definition.name, None)
            return
        lay_out = await self._lay_out(definition)

        def define(connection: libvirt.virConnect) -> None:
            end_helper(connection, definition.name)
            layout = lay_out(connection)
            with self._devices.given(connection, definition) as devices:
                xml = build_domain_xml(definition, replace(layout, devices=devices))
                libvirt_domains.define(connection, definition.name, xml)

        await self._link.act(define)
        self._last_seen.pop(definition.name, None)

    async def start(self, name: str, generation: int) -> None:
        def start(domain: libvirt.virDomain) -> None:
            end_helper(domain.connect(), name)
            self._starts.start(domain, generation)
            checkpoints.delete_broken(domain)

        try:
            await self.disks.end_copies_of(name)
            async with self.backups.starts(name):
                with self._switch.plugging():
                    await self._act(name, generation, start)
        finally:
            self._devices.started(name)

    async def shutdown(self, name: str, generation: int, *, insist: bool = False) -> None:
        await self._act(name, generation, past_own_leases(reboot_ends.shutdown))
        if insist:
            await self.guest_agents.insist(name, generation, "powerdown")

    async def stop(self, name: str, generation: int) -> None:
        await self._act(name, generation, libvirt_domains.stop)

    async def pause(self, name: str, generation: int) -> None:
        await self._act(name, generation, libvirt_domains.pause)

    async def resume(self, name: str, generation: int) -> None:
        await self._act(name, generation, past_own_leases(libvirt_domains.resume))

    async def reboot(self, name: str, generation: int, *, insist: bool = False) -> None:
        await self._act(name, generation, reboot_ends.reboot)
        if insist:
            await self.guest_agents.insist(name, generation, "reboot")

    async def end_reboot(self, name: str, generation: int) -> None:
        await self._act(name, generation, reboot_ends.end_reboot)

    async def arm_reboot(self, name: str, generation: int) -> None:
        self._ends.expect(name)
        await self._act(name, generation, reboot_ends.arm)

    async def disarm_reboot(self, name: str) -> None:
        await self._link.act(functools.partial(reboot_ends.disarm, name=name))

    async def armed_reboots(self) -> tuple[str, ...]:
        return await self._link.read(reboot_ends.armed_domains)

    async def reset(self, name: str, generation: int) -> None:
        await self._act(name, generation, reboot_ends.reset)

    async def undefine(self, name: str, generation: int, *, keep_log: bool = False) -> None:
        def undefine(connection: libvirt.virConnect) -> None:
            end_helper(connection, name)
            libvirt_domains.undefine(connection, name, generation)

        await self._link.act(undefine)
        self._starts.forget(name)
        self._adopted.forget(name)
        await self.delete_volume(self._settings.console_pool, storage.seed_name(name))
        if keep_log:
            return
        # Also when the domain does not exist: an earlier call may have ended between the two steps.
        await self.delete_console_log(name)

    async def ensure_volume(
        self, pool: str, volume: str, size_gib: int, *, make: bool = True
    ) -> None:
        await self._pools.call(
            pool,
            lambda connection: storage.ensure_volume(connection, pool, volume, size_gib, make=make),
        )

    async def delete_volume(self, pool: str, volume: str) -> None:
        await self._pools.call(
            pool, lambda connection: storage.delete_volume(connection, pool, volume)
        )

    async def delete_unused(
        self, files: Collection[PoolFile], caution: Caution, *, vm_id: str = ""
    ) -> tuple[str, ...]:
        kept = []
        # In a fixed order, one file at a time, each checked right before its deletion.
        left = deletion_order(files)
        while left:
            keep_reasons = await self._file_users.find(
                left, vm_id, all_pools=caution is Caution.ALL_POOLS
            )
            file = left.pop(0)
            keep_reason = keep_reasons.get(file)
            if keep_reason is None or keep_reason.use < _KEPT_FOR[caution]:
                await self.delete_volume(file.pool, file.name)
                continue
            kept.append(f"volume {file.name!r} in pool {file.pool!r} stays: {keep_reason.reason}")
            log.warning("%s", kept[-1])
        return tuple(kept)

    async def volumes(self, pool: str) -> tuple[str, ...]:
        return await self._pools.call(pool, functools.partial(storage.list_volumes, pool=pool))

    async def put_seed(self, name: str, image: bytes) -> None:
        pool, volume = self._settings.console_pool, storage.seed_name(name)

        def put(connection: libvirt.virConnect) -> None:
            storage.put_volume(connection, storage.find_pool(connection, pool), volume, image)

        await self._pools.call(pool, put)

    async def uefi_variables(self, seen: Mapping[str, float]) -> dict[str, UefiVariables]:
        return await self._uefi_variables.changed(seen)

    async def put_uefi_variables(self, name: str, content: bytes) -> None:
        await self._uefi_variables.put(name, content)

    async def remove_networks(self, wanted: Collection[str]) -> None:
        self._networks.begin_removal()
        await self._link.act(functools.partial(self._networks.remove_unused, wanted=wanted))

    async def console_log(self, name: str, offset: int, limit_bytes: int) -> bytes:
        pool = self._settings.console_pool
        return await self._pools.call(
            pool,
            lambda connection: storage.read_console_log(
                connection, pool, name, offset, limit_bytes
            ),
        )

    async def console_size(self, name: str) -> int:
        pool = self._settings.console_pool
        return await self._pools.call(
            pool, lambda connection: storage.console_size(connection, pool, name)
        )

    async def delete_console_log(self, name: str) -> None:
        pool = self._settings.console_pool
        await self._pools.call(
            pool, lambda connection: storage.delete_console_log(connection, pool, name)
        )

    async def samples(self) -> tuple[Sample, ...]:
        at = self._clock.now().timestamp()
        read = functools.partial(self._sample_reader.read, at=at)
        for _ in range(SAMPLES_ATTEMPTS - 1):
            try:
                return await self._link.statistics(read, SAMPLES_TIMEOUT_S)
            except HypervisorUnavailable:
                continue
        return await self._link.statistics(read, SAMPLES_TIMEOUT_S)

    async def foreign_domains(self) -> tuple[ForeignDomain, ...]:
        contents: dict[str, PoolVolumes] = {}
        for pool in self._settings.pools:
            try:
                contents[pool] = await self.disks.content(pool)
            except PoolSilent:
                continue  # its disks are reported as unknown files
            except HypervisorUnavailable:
                raise
            except HypervisorError:
                continue  # a missing pool has no disks
        domains, uses = await self._file_users.shared()
        read = functools.partial(
            foreign.read_foreign,
            settings=self._settings,
            contents=contents,
            domains=domains,
            uses=uses,
        )
        return await self._link.read(read)

    async def mark(self, definition: DomainDefinition) -> None:
        await self._link.act(functools.partial(foreign.mark, definition=definition))

    async def preserve(self, name: str, generation: int) -> bool:
        return await self._adopted.preserve(name, generation)

    async def unmark(self, name: str, vm_id: str, *, autostart: bool) -> None:
        await self._link.act(
            functools.partial(foreign.unmark, name=name, vm_id=vm_id, autostart=autostart)
        )
        self._adopted.forget(name)

    async def release(self, definition: DomainDefinition, *, autostart: bool) -> None:
        await self._releases.release(definition, autostart=autostart)
        self._last_seen.pop(definition.name, None)

    async def migration_end(self, name: str) -> MigrationEnd | None:
        end = await self._link.read_job(functools.partial(live.migration_end, name=name))
        if end is None:
            self._incoming.remove(name)
            return None
        return replace(end, state=self._incoming.end_state(name, end.state))

    async def check_source(self, name: str, generation: int) -> SourceCheck:
        has_run = self._incoming.has_run(name)
        return await self._link.read_job(
            functools.partial(live.check_source, name=name, generation=generation, has_run=has_run)
        )

    async def check_destination(
        self, name: str, question: DestinationQuestion
    ) -> tuple[FieldError, ...]:
        facts = await self.facts()

        check = functools.partial(live.check_destination, name=name, question=question, facts=facts)
        blockers = await self._link.read(check)
        for pool in sorted({disk.pool for disk in question.spec.disks}):
            blockers += await self._check_arrival(pool, question)
        return tuple(blockers)

    async def layout(self, definition: DomainDefinition) -> DestinationLayout:
        lay_out = await self._layouts.plan(definition, EMULATION)

        def read(connection: libvirt.virConnect) -> DestinationLayout:
            layout = lay_out(connection)
            return DestinationLayout(
                kernel_path=layout.kernel_path,
                initrd_path=layout.initrd_path,
                disk_paths=layout.disk_paths,
                bridges=layout.bridges,
                console_log_path=layout.console_log_path,
                seed_path=layout.seed_path,
                cdrom_paths=layout.cdrom_paths,
                direct_disks=layout.direct_disks,
            )

        return await self._link.read(read)

    async def migrate(self, name: str, generation: int, outgoing: MigrationParameters) -> None:
        self._figures.pop(name, None)
        await self._link.run_long(
            functools.partial(live.migrate, name=name, generation=generation, outgoing=outgoing)
        )
        self._adopted.forget(name)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FIGURES_WAIT_S):
                while name not in self._figures:
                    self._figures_came.clear()
                    await self._figures_came.wait()

    async def abort_migration(self, name: str, generation: int) -> None:
        await self._link.act(functools.partial(live.abort, name=name, generation=generation))

    async def transfer(self, name: str) -> Transfer | None:
        return await self._link.read_job(functools.partial(live.transfer, name=name))

    async def set_max_downtime(self, name: str, generation: int, max_downtime_ms: int) -> None:
        await self._link.act(
            functools.partial(
                live.set_max_downtime,
                name=name,
                generation=generation,
                max_downtime_ms=max_downtime_ms,
            )
        )

    async def figures(self, name: str) -> MigrationFigures | None:
        return self._figures.get(name)

    async def pause_if_resumed(self, name: str, generation: int) -> bool:
        return await self._link.act(
            functools.partial(live.pause_if_resumed, name=name, generation=generation)
        )

    def listen(self, listener: DomainListener) -> None:
        self._listeners.append(listener)

    def _prepare(self, connection: libvirt.virConnect) -> None:
        networks.ensure_filters(connection)
        self._pools.ensure()

    def _events_lost(self) -> None:
        self._incoming.forget()
        self._sample_reader.forget()
        self.guest_agents.forget_silence()
        self._notify("")

    def _domain_changed(self, name: str, event: int, detail: int) -> None:
        self.guest_agents.forget_silence(name)
        if event in _BEGINNINGS:
            self._ends.forget(name)
        if not is_internal(name):
            if event == REBOOTED:
                self._reboots[name] += 1
            elif event == libvirt.VIR_DOMAIN_EVENT_UNDEFINED:
                del self._reboots[name]
            self._incoming.record_event(name, event, detail)
            self._departed.record_event(name, event, detail)
            self._notify(name)

    def _facts_changed(self, name: str) -> None:
        self._sample_reader.forget()
        self.guest_agents.forget_silence(name)

    def _notify(self, name: str) -> None:
        for listener in self._listeners:
            listener(name)

    def _job_completed(self, name: str, figures: dict[str, Any]) -> None:
        if not live.has_left(figures):
            return
        self._figures.pop(name, None)
        self._figures[name] = live.figures_of(figures)
        while len(self._figures) > FIGURES_CACHED_MAX:
            self._figures.pop(next(iter(self._figures)))
        self._figures_came.set()

    async def _act(self, name: str, generation: int, act: libvirt_domains.DomainAct) -> None:
        await self._link.act(
            functools.partial(libvirt_domains.act_on, name=name, generation=generation, act=act)
        )

    def _recall(self, info: DomainInfo) -> DomainInfo:
        """Return ``info`` with its reboots, and the reason for its stop if libvirtd has forgotten
        it.

        A restart of libvirtd loses the reason for domains that stopped before it, but not for those
        that stopped while it was away.
        """
        info = replace(info, reboots=self._reboots[info.name])
        before = self._last_seen.get(info.name)
        if info.power is not ObservedPower.UNKNOWN or before is None:
            return info
        if (before.uuid, before.generation) != (info.uuid, info.generation):
            return info
        if before.power in (ObservedPower.RUNNING, ObservedPower.PAUSED):
            return info
        return before

    def _settled(self, info: DomainInfo) -> DomainInfo:
        """Return ``info`` with STOPPED instead of UNKNOWN."""
        if info.power is not ObservedPower.UNKNOWN:
            return info
        return replace(info, power=ObservedPower.STOPPED, reboots=0)

    async def _check_arrival(self, pool: str, question: DestinationQuestion) -> list[FieldError]:
        try:
            return await self._pools.call(
                pool, functools.partial(storage.check_arrival, pool=pool, question=question)
            )
        except PoolSilent as error:
            return [FieldError("", "pool_silent", str(error))]

    async def _lay_out(self, definition: DomainDefinition) -> LayOut:
        return await self._layouts.plan(definition, (await self.kvm()).virtualization)
