"""Implements the hypervisor port over libvirt.

Builds the parts of this package, chooses the connection for each call, and passes libvirt's events
to the parts that cache state. The driver never opens a VM's file, never enables autostart, and
never acts on a domain whose metadata has another generation than the expected one.
"""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

import libvirt
from msgspec.structs import replace

from agent.hypervisor.file_helpers import FileHelpers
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
)
from agent.libvirt.adoption.adopted import AdoptedDomains
from agent.libvirt.adoption.releases import LibvirtReleases
from agent.libvirt.connection import REBOOTED, LibvirtLink
from agent.libvirt.connection_pool import run_detached
from agent.libvirt.definitions.layouts import DomainLayouts, LayOut
from agent.libvirt.definitions.tpms import LibvirtTpms
from agent.libvirt.definitions.uefi_variables import LibvirtUefiVariables
from agent.libvirt.disks.backups import LibvirtBackups, end_helper
from agent.libvirt.disks.direct_copies import LibvirtDirectCopies
from agent.libvirt.disks.guest_disks import LibvirtDisks
from agent.libvirt.disks.leases import past_own_leases, retake_leases
from agent.libvirt.disks.restores import LibvirtRestores
from agent.libvirt.disks.standbys import LibvirtStandbys
from agent.libvirt.domain_states import DomainStates
from agent.libvirt.domains import lifecycle as libvirt_domains
from agent.libvirt.domains import reboot_ends
from agent.libvirt.domains.autostarts import forbid_autostart
from agent.libvirt.domains.consoles import LibvirtConsoles
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.guest_agents import LibvirtGuestAgents
from agent.libvirt.domains.internal import is_internal
from agent.libvirt.domains.samples import SampleReader, read_samples
from agent.libvirt.domains.slow_starts import SlowStarts
from agent.libvirt.migration import destination, live
from agent.libvirt.migration.figures import FiguresCache
from agent.libvirt.migration.incoming import IncomingDomains
from agent.libvirt.migration.migrated_domains import MigratedDomains
from agent.libvirt.migration.qemu_logs import logged_migrations
from agent.libvirt.node import networks
from agent.libvirt.node.devices import NodeDevices
from agent.libvirt.node.facts import FactsReader
from agent.libvirt.node.firewalls import LibvirtFirewalls
from agent.libvirt.node.identity import read_identity
from agent.libvirt.node.ksm import read_ksm
from agent.libvirt.node.open_vswitch import OpenVswitch
from agent.libvirt.node.taps import LibvirtTaps
from agent.libvirt.own_guests import OwnGuests
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import checkpoints
from agent.libvirt.storage import volumes as storage
from agent.libvirt.storage.ceph_guard import check_responding, claim_disks
from agent.libvirt.storage.directory_sync import sync_deletions
from agent.libvirt.storage.file_users import FileUsers
from agent.libvirt.storage.images import LibvirtImages
from agent.libvirt.storage.node_pools import LibvirtNodePools
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.stores import store_of
from agent.libvirt.storage.unused_files import delete_unused
from agent.libvirt.xml.domain import build_domain_xml
from agent.relay.node import NodeRelays
from shared.errors import FieldError, HypervisorError, PoolSilent
from shared.journals.migration import MigrationFigures
from shared.messages.foreign_domains import ForeignDomain
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import DestinationQuestion, KsmReport, SourceCheck
from shared.messages.samples import Sample
from shared.parts.attachments import PoolFile, Port
from shared.parts.machines import MachineIdentity
from shared.parts.ovn import OvnFacts
from shared.parts.virtualization import EMULATION, KvmFinding
from shared.runtime.clock import Clock
from shared.runtime.tasks import until_one_ends

if TYPE_CHECKING:
    from agent.hypervisor.hot_plug import HotPlug
    from agent.hypervisor.memory import GuestMemory

# After these, the reason for a guest's last end no longer counts.
_BEGINNINGS = (REBOOTED, libvirt.VIR_DOMAIN_EVENT_STARTED, libvirt.VIR_DOMAIN_EVENT_UNDEFINED)


class LibvirtDriver:
    """Implements ``agent.hypervisor.port.Hypervisor``; ``run`` must run for any call to succeed."""

    def __init__(self, settings: LibvirtSettings, clock: Clock, rng: random.Random) -> None:
        self._settings = settings
        self._clock = clock
        self._listeners: list[DomainListener] = []
        self._figures = FiguresCache()
        self._incoming = IncomingDomains()
        self._departed = MigratedDomains()
        self._logs_lock = asyncio.Lock()  # There can be one pool of a directory.
        self._starts = SlowStarts()
        self._ends = reboot_ends.GuestEnds()
        self._link = LibvirtLink(
            settings.uri,
            rng,
            self._prepare,
            self._events_lost,
            self._domain_changed,
            self._figures.record_job,
            self._facts_changed,
            self._ends.record,
        )
        self._states = DomainStates(self._link, self._starts, self._ends)
        self._own_guests = OwnGuests(self._link, settings)
        self._sample_reader = SampleReader()
        self._facts_reader = FactsReader(settings)
        self._pools = LibvirtPools(self._link, settings)
        self.keys = self._pools.keys
        self.pools = LibvirtNodePools(self._link, self._pools, settings)
        self._networks = networks.NodeNetworks(settings)
        self.firewalls = LibvirtFirewalls(self._link, settings)
        self._taps = LibvirtTaps(
            self._link, self.firewalls.pool, self._networks, settings.network_dir
        )
        self._switch = OpenVswitch(settings)
        self._layouts = DomainLayouts(settings, self._pools, self._networks)
        self._devices = NodeDevices(settings)
        self._uefi_variables = LibvirtUefiVariables(self._link, settings.qemu_dir / "nvram", clock)
        self.tpm = LibvirtTpms(self._link, settings, clock)
        self._file_users = FileUsers(self._link, self._pools, settings)
        self.restores = LibvirtRestores(self._link, self._pools)
        self.images = LibvirtImages(
            self._link, self._pools, settings, self._file_users, self.restores
        )
        self.guest_agents = LibvirtGuestAgents(self._link, clock)
        self.disks = LibvirtDisks(self._link, self._pools, settings.image_pool, self.guest_agents)
        self.backups = LibvirtBackups(self._link, self._pools, settings, self.guest_agents)
        self.standbys = LibvirtStandbys(self._link, self._pools, self.backups, self._file_users)
        self._releases = LibvirtReleases(
            self._link, self._pools, settings, self._devices, self._lay_out
        )
        self._adopted = AdoptedDomains(self._link, settings.definition_dir)
        self.consoles = LibvirtConsoles(self._link)

    def direct_copies(self, relays: NodeRelays) -> LibvirtDirectCopies:
        return LibvirtDirectCopies(self._pools, self._settings.image_pool, relays)

    def file_helpers(self) -> FileHelpers:
        from agent.libvirt.disks.file_helpers import LibvirtFileHelpers

        return LibvirtFileHelpers(self._link, self._settings, self.kvm)

    async def run(self) -> None:
        """Keep the connection to libvirtd until cancelled or closed; guests are not affected."""
        try:
            await until_one_ends(
                self._link.run(), forbid_autostart(self._link), self._taps.run(self._notify)
            )
        finally:
            self.keys.close()
            await self.pools.close()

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

    async def identity(self) -> MachineIdentity:
        return await self._link.read(read_identity)

    async def facts(self) -> HypervisorFacts:
        """Return the node's facts; the first call may take 10 s to probe KVM."""
        kvm = await self.kvm()
        settings = self._settings
        read = functools.partial(
            self._facts_reader.read,
            kvm=kvm,
            pools=await self._pools.facts(),
            devices=self._devices,
        )
        facts = await self._link.read(read)
        return replace(
            facts,
            pool_faults=dict(self._pools.faults),
            stalled_pools=dict(self.pools.probes.stalled),
            pool_roots=tuple(map(str, settings.pool_roots)),
            configured_pools=self._pools.configured(),
            disk_leases=settings.disk_leases,
            ovn=await self.ovn(),
        )

    async def ksm(self) -> KsmReport:
        return await self._link.read(functools.partial(read_ksm, directory=self._settings.ksm_dir))

    async def ovn(self) -> OvnFacts | None:
        return await self._switch.facts()

    async def kvm(self) -> KvmFinding:
        return await self._own_guests.kvm()

    async def probe_again(self) -> KvmFinding:
        return await self._own_guests.probe_again()

    async def domains(self) -> tuple[DomainInfo, ...]:
        return await self._states.read_all()

    async def domain(self, name: str) -> DomainInfo | None:
        return await self._states.read(name)

    def take_migrated(self, name: str) -> bool:
        return self._departed.take(name)

    async def logged_migrations(self, names: Collection[str]) -> frozenset[str]:
        directory = self._settings.qemu_log_dir
        read = functools.partial(logged_migrations, directory=directory, names=names)
        async with self._logs_lock:
            return await self._link.read(read)

    async def define(self, definition: DomainDefinition) -> None:
        await self.firewalls.prepare(definition)
        if definition.adopted:
            await self._adopted.renumber(definition)
            self._states.forget(definition.name)
            return
        lay_out = await self._lay_out(definition)

        def define(connection: libvirt.virConnect) -> None:
            end_helper(connection, definition.name)
            layout = lay_out(connection)
            with self._devices.given(connection, definition) as (pci, usb):
                xml = build_domain_xml(definition, replace(layout, devices=pci, usb_devices=usb))
                libvirt_domains.define(connection, definition.name, xml)

        await self._link.act(define)
        self._states.forget(definition.name)

    @functools.cached_property
    def memory(self) -> GuestMemory:
        from agent.libvirt.disks.memory_files import LibvirtMemory

        return LibvirtMemory(self._link, self._pools, self.disks, self._launch)

    @functools.cached_property
    def hot_plug(self) -> HotPlug:
        from agent.libvirt.live.hot_plug import LibvirtHotPlug

        parts = (self.firewalls, self._networks, self._switch, self.guest_agents)
        return LibvirtHotPlug(self._link, *parts)

    async def start(self, name: str, generation: int) -> None:
        await self._launch(name, generation, libvirt_domains.start)

    async def _launch(self, name: str, generation: int, act: libvirt_domains.DomainAct) -> None:
        def start(domain: libvirt.virDomain) -> None:
            end_helper(domain.connect(), name)
            self._starts.start(domain, generation, act)
            checkpoints.delete_broken(domain)

        try:
            await self.disks.end_copies_of(name)
            async with self.backups.starts(name):
                if self._pools.ceph:
                    await self._link.act(functools.partial(end_helper, name=name))
                    await claim_disks(self._link, self._pools, name)
                with self._switch.plugging():
                    await self._act(name, generation, start)
        finally:
            self._taps.forget(name)
            self._devices.started(name)

    async def shutdown(self, name: str, generation: int, *, insist: bool = False) -> None:
        await self._act(name, generation, past_own_leases(reboot_ends.shutdown))
        if insist:
            await self.guest_agents.insist(name, generation, "powerdown")

    async def stop(self, name: str, generation: int) -> None:
        await self._act(name, generation, libvirt_domains.stop)

    async def pause(self, name: str, generation: int) -> None:
        await check_responding(self._link, self._pools, name)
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
            self._devices.release(name)
            libvirt_domains.undefine(connection, name, generation)

        await self._link.act(undefine)
        self._starts.forget(name)
        self._adopted.forget(name)
        await self.delete_volume(self._settings.console_pool, storage.seed_name(name))
        if keep_log:
            return
        # Also when the domain does not exist: an earlier call may have ended between the two steps.
        await self.delete_console_log(name)

    async def flush_definitions(self) -> None:
        await self._link.act(lambda _: flush_definitions())

    async def ensure_volume(
        self, pool: str, volume: str, size_gib: int, *, make: bool = True, key: str = ""
    ) -> None:
        await store_of(self._pools, pool).ensure(volume, size_gib, make=make, key=key)

    async def delete_volume(self, pool: str, volume: str, *, durable: bool = False) -> None:
        await store_of(self._pools, pool).delete(volume)
        # A pool that no leader has sent yet may be shared.
        if durable and self._pools.offered.get(pool, True) and pool not in self._pools.ceph:
            await self._pools.call(
                pool, lambda connection: sync_deletions(storage.pool_target(connection, pool))
            )

    async def delete_unused(
        self, files: Collection[PoolFile], caution: Caution, *, vm_id: str = ""
    ) -> tuple[str, ...]:
        return await delete_unused(self._file_users, self.delete_volume, files, caution, vm_id)

    async def volumes(self, pool: str) -> tuple[str, ...]:
        return await store_of(self._pools, pool).names()

    async def put_seed(self, name: str, image: bytes) -> None:
        pool, volume = self._settings.console_pool, storage.seed_name(name)

        def put(connection: libvirt.virConnect) -> None:
            storage.put_volume(connection, storage.find_pool(connection, pool), volume, image)

        await self._pools.call(pool, put)

    async def uefi_variables(self, seen: Mapping[str, float]) -> dict[str, UefiVariables]:
        return await self._uefi_variables.changed(seen)

    async def has_uefi_variables(self, name: str) -> bool:
        return await self._uefi_variables.has(name)

    async def put_uefi_variables(self, name: str, content: bytes) -> None:
        await self._uefi_variables.put(name, content)

    async def remove_networks(self, wanted: Collection[str]) -> None:
        self._networks.begin_removal()
        await self._link.act(functools.partial(self._networks.remove_unused, wanted=wanted))

    async def check_taps(
        self, name: str, generation: int | None, ports: tuple[Port, ...]
    ) -> str | None:
        return await self._taps.check(name, generation, ports)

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

    async def console_logs(self) -> tuple[str, ...]:
        files, suffix = await self.volumes(self._settings.console_pool), storage.CONSOLE_LOG_SUFFIX
        return tuple(sorted(file.removesuffix(suffix) for file in files if file.endswith(suffix)))

    async def delete_console_log(self, name: str) -> None:
        pool = self._settings.console_pool
        await self._pools.call(
            pool, lambda connection: storage.delete_console_log(connection, pool, name)
        )

    async def samples(self) -> tuple[Sample, ...]:
        at = self._clock.now().timestamp()
        return await read_samples(
            self._link, self._sample_reader, at, has_ceph=bool(self._pools.ceph)
        )

    async def foreign_domains(self) -> tuple[ForeignDomain, ...]:
        from agent.libvirt.adoption.discovery import discover_domains

        return await discover_domains(
            self._link, self._settings, self._pools.offered, self.disks, self._file_users
        )

    async def mark(self, definition: DomainDefinition) -> None:
        from agent.libvirt.adoption import foreign

        await self._link.act(functools.partial(foreign.mark, definition=definition))

    async def preserve(self, name: str, generation: int) -> bool:
        return await self._adopted.preserve(name, generation)

    async def unmark(self, name: str, vm_id: str, *, autostart: bool) -> None:
        from agent.libvirt.adoption import foreign

        await self._link.act(
            functools.partial(foreign.unmark, name=name, vm_id=vm_id, autostart=autostart)
        )
        self._adopted.forget(name)

    async def release(self, definition: DomainDefinition, *, autostart: bool) -> None:
        await self.firewalls.store(definition)
        await self._releases.release(definition, autostart=autostart)
        self._states.forget(definition.name)

    async def migration_end(self, name: str) -> MigrationEnd | None:
        end = await self._link.read_job(functools.partial(live.migration_end, name=name))
        if end is None:
            self._incoming.remove(name)
            return None
        return replace(end, state=self._incoming.end_state(name, end.state))

    async def check_source(self, name: str, generation: int) -> SourceCheck:
        try:
            # The destination's QEMU would blocklist a guest that cannot reach Ceph.
            await check_responding(self._link, self._pools, name)
        except PoolSilent as error:
            return SourceCheck(blockers=(FieldError("", error.code, str(error)),))
        has_run = self._incoming.has_run(name)
        return await self._link.read_job(
            functools.partial(live.check_source, name=name, generation=generation, has_run=has_run)
        )

    async def check_destination(
        self, name: str, question: DestinationQuestion
    ) -> tuple[FieldError, ...]:
        facts = await self.facts()
        return await destination.find_blockers(self._link, self._pools, name, question, facts)

    async def layout(self, definition: DomainDefinition) -> DestinationLayout:
        await self.firewalls.prepare(definition)
        lay_out = await self._layouts.plan(definition, EMULATION)
        spec, tls_dir = definition.spec, self._settings.qemu_tls_dir
        return await self._link.read(
            lambda connection: destination.read_layout(connection, lay_out, spec, tls_dir)
        )

    async def migrate(self, name: str, generation: int, outgoing: MigrationParameters) -> None:
        self._figures.forget(name)
        await self.disks.end_live_merge(name)
        ceph = {name: pool.client.source for name, pool in self._pools.ceph.items()}
        await check_responding(self._link, self._pools, name)
        outgoing = await destination.with_shared_chains(self._pools, outgoing)
        try:
            await self._link.run_long(
                lambda connection: live.migrate(connection, name, generation, outgoing, ceph)
            )
        except HypervisorError:
            if ceph:
                self.disks.retake_locks(name, generation)
            raise
        self._adopted.forget(name)
        await self._figures.wait_for(name)

    async def abort_migration(self, name: str, generation: int) -> None:
        await self._link.act(functools.partial(live.abort, name=name, generation=generation))

    async def close_cancelled_migration(self, name: str, generation: int) -> None:
        close = functools.partial(live.close_cancelled, name=name, generation=generation)
        await self._link.act(close)

    async def close_migration_disks(self, name: str, generation: int) -> None:
        close = functools.partial(live.close_disk_connections, name=name, generation=generation)
        await self._link.act(close)

    async def delete_migration_targets(self, name: str, generation: int) -> None:
        await self._act(name, generation, live.delete_stale_targets)

    async def is_arrival_blocked(self, name: str, generation: int) -> bool:
        read = functools.partial(live.is_arrival_blocked, name=name, generation=generation)
        return await self._link.read(read)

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

    async def retake_leases(self, name: str, generation: int) -> None:
        await check_responding(self._link, self._pools, name)
        await self._act(name, generation, retake_leases)

    async def pause_if_resumed(self, name: str, generation: int) -> bool:
        return await self._link.act(
            functools.partial(live.pause_if_resumed, name=name, generation=generation)
        )

    def listen(self, listener: DomainListener) -> None:
        self._listeners.append(listener)

    def _prepare(self, connection: libvirt.virConnect) -> None:
        for name in libvirt_domains.saving_domains(connection):  # These have lost their caller.
            run_detached(self._link.uri, functools.partial(libvirt_domains.abort_save, name=name))
        networks.ensure_filters(connection)
        self.firewalls.read_names(connection)
        self._pools.ensure()

    def _events_lost(self) -> None:
        self._incoming.forget()
        self._taps.forget()
        self._ends.forget_power_offs()
        self._sample_reader.forget()
        self.guest_agents.forget_unresponsive()
        self._notify("")

    def _domain_changed(self, name: str, event: int, detail: int) -> None:
        self.guest_agents.forget_unresponsive(name)
        if event in _BEGINNINGS:
            self._ends.forget(name)
        if not is_internal(name):
            self._states.record_event(name, event)
            self._taps.forget(name)
            self._incoming.record_event(name, event, detail)
            self._departed.record_event(name, event, detail)
            self._notify(name)

    def _facts_changed(self, name: str) -> None:
        self._sample_reader.forget()
        self.guest_agents.forget_unresponsive(name)

    def _notify(self, name: str) -> None:
        for listener in self._listeners:
            listener(name)

    async def _act(self, name: str, generation: int, act: libvirt_domains.DomainAct) -> None:
        await self._link.act(
            functools.partial(libvirt_domains.act_on, name=name, generation=generation, act=act)
        )

    async def _lay_out(self, definition: DomainDefinition) -> LayOut:
        return await self._layouts.plan(definition, (await self.kvm()).virtualization)
