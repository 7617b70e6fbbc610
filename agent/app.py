"""Builds an agent from its parts; only its ports differ between production and simulation."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from msgspec import Struct, field

from agent.append_log import AppendLog
from agent.backup.fetch import DiskFetches
from agent.backup.orders import BackupOrders, Handler
from agent.backup.send import DiskSendings
from agent.disk_precedence import Precedence
from agent.fence import Fence
from agent.files.fetcher import FileFetcher
from agent.files.offers import FileOffers
from agent.files.orders import FileOrders
from agent.files.stopped_vms import StoppedVmFiles
from agent.guest.console_streams import ConsoleStreams, DialConsole
from agent.guest.monitor import GuestMonitor
from agent.guest.service_checks import ServiceCheck
from agent.guest.stray_logs import answer_stray_logs
from agent.guest.tpm_files import firmware_for_copy
from agent.guest.uefi_variables import UefiVariableWatcher
from agent.hypervisor.backups import GuestBackups
from agent.hypervisor.consoles import Consoles
from agent.hypervisor.direct_copies import DirectCopies
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.file_helpers import FileHelpers
from agent.hypervisor.guest_agents import GuestAgents
from agent.hypervisor.port import Hypervisor
from agent.hypervisor.restores import DiskRestores
from agent.hypervisor.standbys import StandbyDisks
from agent.inventory import NodeFacts
from agent.migration.file_fetch import FileFetches
from agent.migration.image_disks import ImageDisks
from agent.migration.migrations import Migrations
from agent.node_health import NodeHealth
from agent.pools.markers import PoolMarkers
from agent.pools.queries import PoolListings, answer_pool_query
from agent.record_copies import CopyStore, NodeCopies
from agent.relay.port import Relays, VaultExports
from agent.relay.reach import Reach, answer_probe, cannot_reach
from agent.session.machine import ReadIdentity
from agent.session.session import Answering, Dial, Joined, ReadHardware, ReportQueue, Session
from agent.standby.captures import Captures
from agent.standby.orders import StandbyOrders
from agent.standby.salvage import Salvages
from agent.standby.series import SeriesStore
from agent.standby.staged_files import StagedFiles
from agent.storage.directory_merges import HelperMerges
from agent.storage.disk_changes import DiskChanges
from agent.storage.disk_following import DiskFollowing
from agent.storage.disk_moves import DiskMoves
from agent.storage.disks import Disks
from agent.storage.image_cache import ImageCopies
from agent.storage.image_fetch import ImagePorts
from agent.storage.pivots import Pivots
from agent.storage.revert_checks import answer_revert_query
from agent.storage.stopped_merges import StoppedMerges
from agent.vm.reconciler import VmReconciler
from agent.watchdog_link import WatchdogLink
from agent.workqueue import WorkQueue
from shared.messages.backup_orders import (
    BackupOrder,
    EndExport,
    EndFetching,
    EndSending,
    FetchDisks,
    FollowDisks,
    OpenExport,
    SendDisks,
    SendExport,
)
from shared.messages.protocol import Desired, ImageProgress, MigrationProgress, VmReport
from shared.messages.queries import PathQuestion, Query, QueryKind
from shared.messages.telemetry import TelemetryHello
from shared.parts.tpm import FirmwareState
from shared.runtime.clock import Clock, SystemClock
from shared.runtime.codec import pack, unpack
from shared.runtime.executor import Offload

if TYPE_CHECKING:
    from agent.browse.orders import BrowseOrders
    from agent.guest.readiness import ReadinessProbes
    from agent.storage.deleted_disks import DeletedDisks


class GuestPorts(Struct, frozen=True):
    """Access of users to guests; ``dial`` opens streams for their consoles.

    Without ``check_service``, TCP and HTTP readiness checks have no result.
    """

    consoles: Consoles
    agents: GuestAgents
    dial: DialConsole
    check_service: ServiceCheck | None = None


class AgentPorts(Struct, frozen=True):
    """Ports of an agent: ``log`` is on its disk, ``offload`` runs its writes.

    ``reach`` probes other nodes, to find out whether a node without heartbeats is alive.
    ``exports`` gives access to the disks that vaults export, and ``restores`` makes disks from
    them.

    Without ``guests`` the agent manages VMs, but offers no consoles and no data of guests; without
    ``backups`` it refuses backups, and without ``standbys`` standbys. Without ``read_hardware`` it
    reports no hardware health, and without ``read_identity`` no hardware identity.
    Without ``record_copies`` it stores no copies of records, and without ``direct_copies`` it
    copies files through libvirt. ``file_helpers`` is called at the first order for a helper.
    """

    hypervisor: Hypervisor
    relays: Relays
    log: AppendLog
    offload: Offload
    images: ImagePorts
    disks: GuestDisks
    restores: DiskRestores
    exports: VaultExports
    dial: Dial
    rng: random.Random
    guests: GuestPorts | None = None
    reach: Reach = cannot_reach
    backups: GuestBackups | None = None
    standbys: StandbyDisks | None = None
    read_hardware: ReadHardware | None = None
    read_identity: ReadIdentity | None = None
    clock: Clock = field(default_factory=SystemClock)
    record_copies: CopyStore | None = None
    direct_copies: DirectCopies | None = None
    file_helpers: Callable[[], FileHelpers] | None = None
    watchdog: WatchdogLink | None = None
    needs_reboot: Callable[[], bool] = lambda: False


class VmManagement(Struct, frozen=True):
    """The reconciler of a node's VMs, and the parts of it that an agent uses directly."""

    fence: Fence
    queue: WorkQueue
    migrations: Migrations
    disks: Disks
    health: NodeHealth
    reconciler: VmReconciler
    images: ImageCopies
    fetcher: FileFetcher
    offers: FileOffers
    file_orders: FileOrders

    @property
    def markers(self) -> PoolMarkers:
        return self.disks.changes.markers


def build_vm_management(
    node: NodeFacts,
    ports: AgentPorts,
    report: Callable[[VmReport], None],
    report_progress: Callable[[MigrationProgress | ImageProgress], None],
) -> VmManagement:
    """Build the parts from the ports; ``report`` and ``report_progress`` send to the leader."""
    fence = Fence(ports.log, ports.offload)
    queue = WorkQueue()
    health = NodeHealth(ports.hypervisor, ports.needs_reboot)

    def desired() -> dict[str, Desired]:
        return reconciler.desired()  # the reconciler is built last, since it needs the other parts

    markers = PoolMarkers(ports.hypervisor, desired, health.changed.set, ports.rng)
    space = ports.hypervisor.pools.space
    space.report_now = health.changed.set
    copies = ImageCopies(ports.images, node.boot_id, queue.add, report_progress, space)
    following = DiskFollowing(
        ports.hypervisor, ports.disks, ports.restores, ports.exports, fence, queue.add
    )
    precedence = Precedence(queue)
    pivots = Pivots(ports.hypervisor, ports.disks, ports.restores, fence, precedence)
    helpers = HelperMerges(ports.hypervisor, ports.disks, ports.restores, pivots, precedence, queue)
    changes = DiskChanges(
        ports.hypervisor, ports.disks, copies, fence, following, precedence, markers, helpers
    )
    fetcher = FileFetcher(ports.disks, ports.relays, markers, ports.direct_copies)
    files = FileFetches(ports.hypervisor, ports.disks, copies, fetcher, queue.add, report_progress)
    offers = FileOffers(ports.relays, node.relay_address, ports.direct_copies)
    stopped_files = StoppedVmFiles(ports.hypervisor, ports.disks, changes, fence, desired)
    file_orders = FileOrders(
        ports.hypervisor,
        ports.restores,
        fence,
        offers,
        fetcher,
        copies,
        stopped_files,
        lambda vm_id, file: reconciler.may_use(vm_id, file),  # noqa: PLW0108
        changes.precedence,
    )
    migrations = Migrations(
        ports.hypervisor,
        fence,
        ports.relays,
        node,
        ports.disks,
        changes,
        files,
        FileOffers(ports.relays, node.relay_address, ports.direct_copies),
        ImageDisks(ports.images.pool, files),
        file_orders.end,
        queue.add,
        report_progress,
    )
    moves = DiskMoves(
        ports.hypervisor, ports.disks, ports.restores, fetcher.copy_here, changes, fence, queue.add
    )
    merges = StoppedMerges(ports.disks, ports.restores, changes, fence, queue.add)
    disks = Disks(
        ports.hypervisor, ports.images.pool, copies, changes, moves, merges, node.name, queue.add
    )
    reconciler: VmReconciler = VmReconciler(
        ports.hypervisor, fence, node, report, migrations, disks, queue, ports.rng, health
    )
    return VmManagement(
        fence, queue, migrations, disks, health, reconciler, copies, fetcher, offers, file_orders
    )


def build_standbys(
    node: NodeFacts, ports: AgentPorts, vms: VmManagement, offers: FileOffers
) -> StandbyOrders | None:
    """Build what answers the orders for standbys; None without their port."""
    hypervisor, port, disks = ports.hypervisor, ports.standbys, ports.disks
    if port is None:
        return None
    desired, precedence = vms.reconciler.desired, vms.disks.changes.precedence
    staged = StagedFiles(node.name, hypervisor, offers, vms.fetcher, ports.rng)
    return StandbyOrders(
        Captures(staged, hypervisor, port, disks, vms.fence, precedence, desired, ports.rng),
        SeriesStore(hypervisor, port, disks, vms.fetcher, vms.fence, desired),
        Salvages(hypervisor, disks, vms.fetcher),
    )


def _handlers_of(sendings: DiskSendings) -> dict[type[BackupOrder], Handler]:
    return {
        SendDisks: sendings.send,
        OpenExport: sendings.send,
        SendExport: sendings.send_export,
        EndSending: sendings.end,
        EndExport: sendings.end,
    }


async def _answer_on_path(relays: Relays, query: Query) -> bytes:
    question = unpack(query.payload, PathQuestion)
    return pack(await relays.check_path(question.path, question.test))


class Agent:
    def __init__(self, node: NodeFacts, replicas: tuple[str, ...], ports: AgentPorts) -> None:
        self._node, self._pools = node, ports.hypervisor.pools
        self._joined: Joined | None = None
        self._outgoing = ReportQueue()
        self._vms = build_vm_management(node, ports, self._report, self._outgoing.put_progress)
        self.reconciler = reconciler = self._vms.reconciler
        self.fence, enqueue = self._vms.fence, self._vms.queue.add
        self._uefi = UefiVariableWatcher(
            ports.hypervisor, reconciler.desired, reconciler.is_paused, enqueue
        )
        self._consoles: ConsoleStreams | None = None
        self._guest_monitor: GuestMonitor | None = None
        self._guests = guests = ports.guests
        self._probes: ReadinessProbes | None = None
        self._deleted: DeletedDisks | None = None
        others: dict[QueryKind, Answering] = {}
        if guests is not None:
            self._consoles = ConsoleStreams(guests.consoles, guests.dial)
            self._guest_monitor = GuestMonitor(guests.agents, reconciler.domain_of, enqueue)
            others[QueryKind.CONSOLE_OPEN] = self._consoles.open
            others[QueryKind.GUEST] = self._guest_monitor.answer
        self._fetches = DiskFetches(
            ports.hypervisor,
            ports.restores,
            ports.exports,
            self._vms.disks.changes.following,
            self._vms.markers,
            reconciler.may_use,
            enqueue,
        )
        handlers: dict[type[BackupOrder], Handler] = {
            FetchDisks: self._fetches.fetch,
            FollowDisks: self._fetches.follow,
            EndFetching: self._fetches.end,
        }
        self._sendings: DiskSendings | None = None
        if ports.backups is not None:
            self._sendings = DiskSendings(
                ports.backups,
                ports.disks,
                ports.relays,
                ports.rng,
                self.reconciler.is_here,
                self._vms.disks.changes.precedence,
                partial(self._read_firmware, ports),
                None if guests is None else guests.dial,
            )
            handlers |= _handlers_of(self._sendings)
        others[QueryKind.BACKUP] = BackupOrders(handlers).answer
        self._build_storage_jobs(node, ports, others)
        self.session = Session(
            replicas,
            ports.dial,
            node,
            ports.hypervisor,
            self.reconciler,
            self._vms.health,
            self._vms.markers,
            self.fence,
            self._outgoing,
            ports.rng,
            self._note_joined,
            others,
            ports.clock,
            ports.read_hardware,
            ports.read_identity,
            self._copies,
            ports.direct_copies,
            lambda: ports.watchdog is not None and ports.watchdog.is_installed(),
        )

    async def _read_firmware(self, ports: AgentPorts, vm_id: str) -> FirmwareState | None:
        desired = self.reconciler.desired().get(vm_id)
        return await firmware_for_copy(ports.hypervisor, self.fence, desired)

    async def _answer_on_deleted(self, ports: AgentPorts, query: Query) -> bytes:
        if self._deleted is None:
            from agent.storage.deleted_disks import DeletedDisks

            markers, desired = self._vms.markers, self.reconciler.desired()
            self._deleted = DeletedDisks(
                ports.hypervisor, ports.disks, ports.restores, markers, self.fence, desired
            )
        return await self._deleted.answer(query)

    def _build_storage_jobs(
        self, node: NodeFacts, ports: AgentPorts, others: dict[QueryKind, Answering]
    ) -> None:
        """Build the parts that list pools, copy files and store records; add their answers."""
        self._offers, self._files = self._vms.offers, self._vms.file_orders
        store = ports.record_copies
        self._copies = None if store is None else NodeCopies(store, ports.offload)
        if self._copies is not None:
            others[QueryKind.RECORD_COPY] = self._copies.answer
            self.reconciler.plug_nics_once(self._copies.is_stored)
        pools, listings = ports.hypervisor.pools, PoolListings(ports.disks)
        others[QueryKind.POOL] = partial(answer_pool_query, pools, self._vms.markers, listings)
        others[QueryKind.DISK_MOVE] = self._vms.disks.moves.answer
        others[QueryKind.PIVOT] = self._vms.disks.changes.pivots.answer
        others[QueryKind.REVERT] = partial(
            answer_revert_query, self._vms.disks.changes, self.fence, self.reconciler.desired
        )
        others[QueryKind.DELETED] = partial(self._answer_on_deleted, ports)
        others[QueryKind.STRAY_LOGS] = partial(answer_stray_logs, ports.hypervisor)
        self._helpers: BrowseOrders | None = None
        if ports.file_helpers is not None and ports.guests is not None:
            others[QueryKind.BROWSE] = partial(self._answer_on_helpers, ports)
        others[QueryKind.FILES] = self._files.answer
        others[QueryKind.RELAY_PORT] = partial(answer_probe, ports.reach)
        others[QueryKind.MIGRATION_PATH] = partial(_answer_on_path, ports.relays)
        if ports.watchdog is not None:
            others[QueryKind.WATCHDOG] = ports.watchdog.answer
        self._standbys = build_standbys(node, ports, self._vms, self._offers)
        if self._standbys is not None:
            others[QueryKind.STANDBY] = self._standbys.answer

    async def _answer_on_helpers(self, ports: AgentPorts, query: Query) -> bytes:
        if self._helpers is None:
            from agent.browse.orders import BrowseOrders

            assert ports.file_helpers is not None, "the query is not answered otherwise"
            assert ports.guests is not None, "the same"
            self._helpers = BrowseOrders(ports.file_helpers(), ports.exports, ports.guests.dial)
        return await self._helpers.answer(query)

    @property
    def node_id(self) -> str | None:
        """Return the id that the control plane gave this node; None until it has joined."""
        return None if self._joined is None else self._joined.node_id

    def telemetry_hello(self) -> TelemetryHello | None:
        if self._joined is None:
            return None
        return TelemetryHello(
            node_name=self._node.name,
            node_id=self._joined.node_id,
            incarnation=self._node.incarnation,
            boot_id=self._node.boot_id,
        )

    async def _watch_pools(self) -> None:
        def used() -> set[str]:
            return {
                disk.pool for vm in self.reconciler.desired().values() for disk in vm.spec.disks
            }

        await self._pools.watch(used, self._vms.health.changed.set)

    async def stop_session(self) -> None:
        """Tell the leader that this agent is stopped in order, and end the session."""
        await self.reconciler.own_reboots.stop()
        await self._vms.disks.changes.pivots.stop()
        await self.session.stop()

    async def run(self) -> None:
        """Reconcile VMs and keep the session, until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                if self._standbys is not None:
                    tasks.create_task(self._once_accepted(self._standbys.run))
                if self.fence.pivoting_vms():
                    tasks.create_task(self._vms.disks.changes.pivots.resume_guests())
                tasks.create_task(self._vms.disks.run())
                tasks.create_task(self.reconciler.run())
                tasks.create_task(self._vms.health.run())
                tasks.create_task(self._vms.markers.run())
                tasks.create_task(self._watch_pools())
                tasks.create_task(self.session.run())
                tasks.create_task(self._uefi.run())
                tasks.create_task(self._offers.run())
                if self._guest_monitor is not None:
                    tasks.create_task(self._guest_monitor.run())
                if self._sendings is not None:
                    tasks.create_task(self._once_accepted(self._sendings.run))
                if self._copies is not None:
                    tasks.create_task(self._copies.run())
        finally:
            self._vms.migrations.close()
            if self._probes is not None:
                self._probes.close()
            if self._helpers is not None:
                await self._helpers.close()
            await self._fetches.close()
            await self._files.close()
            if self._standbys is not None:
                await self._standbys.close()
            await self._vms.disks.changes.following.close()
            await self._vms.disks.moves.close()
            if self._sendings is not None:
                await self._sendings.close()
            if self._consoles is not None:
                await self._consoles.close()

    async def _once_accepted(self, clean_up: Callable[[], Awaitable[None]]) -> None:
        """Delete the node's temporary files in shared pools only as the node.

        On a copy of the node they are no leftovers: the original may be using them.
        """
        await self.session.machine.wait_accepted()
        await clean_up()

    def _report(self, report: VmReport) -> None:
        report = self._with_readiness(self._uefi.record_report(report))
        self._outgoing.put(
            report if self._guest_monitor is None else self._guest_monitor.record_report(report)
        )

    def _with_readiness(self, report: VmReport) -> VmReport:
        desired, guests = self.reconciler.desired().get(report.vm_id), self._guests
        if self._probes is None and guests is not None and desired and desired.probe:
            from agent.guest.readiness import ReadinessProbes

            self._probes = ReadinessProbes(
                guests.agents, guests.check_service, self.reconciler.desired, self._vms.queue.add
            )
        return report if self._probes is None else self._probes.record_report(report)

    def _note_joined(self, joined: Joined) -> None:
        self._joined = joined
