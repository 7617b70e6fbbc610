"""Runs one term, from takeover to its end: the applier, the agent sessions and the reconcilers.

On takeover all state is listed at a revision not older than the term; from then on only the
leader's own commits advance it. Everything here ends with the term. A replica never leads a cluster
whose schema level is above its release's: it would drop the fields of newer releases.

Features add their loops in ``Feature.on_term``.
Loops do not call one another: each wakes up by a change of the records, and changes others. So a VM
gets from its creation to a running guest, and from a node that dies to another one:

| This changes | That loop acts | And changes |
| --- | --- | --- |
| ``vm.spec.power``: it should run, and has no node | PlaceVms | ``vm.status.node`` |
| ``vm.status.node``, and no attempt is open | PermitStarts | ``vm.status.attempt`` |
| ``vm.status.attempt`` is permitted | AgentSessions, which send it to the agent | |
| Reports of the agent | AgentSessions | ``vm.status`` and its operations |
| ``vm.ports`` in overlay networks, or where they may be | ServeOvn | OVN's databases |
| A gateway's node, its uplink, or a drain of it | MaintainGateways | ``router.gateways`` |
| Its node refuses the start, or is full | SeekOtherNodes | ``vm.status.node``, once free |
| ``vm.status.migration``, and other journals of sagas | SagaEngine | what the saga's steps say |
| An agent is unreachable | MarkUnreachableNodes | ``node.state`` |
| A node with power devices is unreachable | FenceUnreachableNodes | ``node.off``, by a saga |
| ``node.off``: it is proven off | RestartLostVms | ``vm.status.node`` |
| ``node.off``, or a new ``boot_id`` | EndLostAttempts | ``vm.status.attempt`` ends |
| It has ended so, and the tenant has start delays | OrderStarts | ``vm.status.start_order`` |
| ``vm.deleting``, and its node is off | FinishLostDeletions | the VM is gone |
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Mapping

from msgspec import Struct

from controlplane.commands.cluster.cluster import BootstrapCluster
from controlplane.commands.transaction import Author, Command
from controlplane.commands.upgrade import why_unfit
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.crypto.encryption import Encryptor
from controlplane.feature import TermSetup
from controlplane.feature_loader import FeatureLoader
from controlplane.fencing.ports import Fencing
from controlplane.ports.registry import Ports
from controlplane.ports.tracing import Tracing
from controlplane.ports.vaults import VaultCalls, no_vaults
from controlplane.power.port import NoPowerDevices, PowerSwitch
from controlplane.reconcilers import loop
from controlplane.reconcilers.cluster.clock_watch import ClockJudge, WatchClocks
from controlplane.reconcilers.cluster.compaction import CompactStore
from controlplane.reconcilers.cluster.deadlines import ExpireOperations
from controlplane.reconcilers.cluster.history import TrimCopiedHistory
from controlplane.reconcilers.cluster.idempotency import ForgetOldKeys
from controlplane.reconcilers.cluster.recovery import Recover
from controlplane.reconcilers.identity.key_expiry import WatchKeyEnds
from controlplane.reconcilers.identity.logins import ForgetOldLogins, RotateSigningKeys
from controlplane.reconcilers.identity.reencryption import ReencryptSecrets
from controlplane.reconcilers.node.console_logs import DeleteAbandonedLogs
from controlplane.reconcilers.node.fencing import FenceUnreachableNodes
from controlplane.reconcilers.node.lost_deletions import FinishLostDeletions
from controlplane.reconcilers.node.lost_nodes import ClearLostNodes
from controlplane.reconcilers.node.lost_vms import RestartLostVms
from controlplane.reconcilers.node.node_heartbeats import MarkUnreachableNodes
from controlplane.reconcilers.node.node_reboots import EndLostAttempts
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.placement.cooldowns import EndCooldowns
from controlplane.reconcilers.placement.own_reboots import ArmReboots
from controlplane.reconcilers.placement.placement import PlaceVms
from controlplane.reconcilers.placement.start_order import OrderStarts
from controlplane.reconcilers.placement.starts import PermitStarts
from controlplane.reconcilers.placement.unpinned_vms import SeekOtherNodes
from controlplane.reconcilers.resources.ceph_images import DeleteBaseImages
from controlplane.reconcilers.resources.image_release import ReleaseImages
from controlplane.reconcilers.resources.saved_firmware import PruneSavedFirmware
from controlplane.reconcilers.resources.temporary_snapshots import DropTemporarySnapshots
from controlplane.reconcilers.resources.volumes import ConcludeVolumePivots, DeleteVolumes
from controlplane.reconcilers.term_parts import TermParts
from controlplane.replica.ports import Bootstrap
from controlplane.sagas.context import (
    OvnConnections,
    SagaDependencies,
    Screenshot,
    Serial,
    no_screenshot,
    no_serial,
)
from controlplane.sagas.engine import SagaEngine
from controlplane.sagas.fence_facts import UnreachableNodeCounter
from controlplane.scheduler.request import SchedulerSettings
from controlplane.services.context import Result
from controlplane.sessions.agent_sessions import AgentSessions, AgentSessionSettings
from controlplane.sessions.automation import IS_AUTOMATIC
from controlplane.state.cluster_state import ClusterState
from controlplane.store import keys
from controlplane.store.applier import Applier
from controlplane.store.election import ElectedTerm, SteppedDown
from controlplane.store.informer import Informer
from controlplane.store.port import Store
from controlplane.telemetry.exporter import Metrics
from shared.derived.busy_moments import CpuUse, NoCpuUse
from shared.errors import LeadershipLost, NoLeader, NovacronError
from shared.journals.migration import CopyFigures
from shared.messages.protocol import ImageProgress, MigrationProgress
from shared.messages.queries import Query
from shared.model import Term
from shared.records.cluster import Cluster
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload
from shared.runtime.ids import IdSource
from shared.runtime.spans import span

log = logging.getLogger(__name__)

# Delay between the command to step down and the end of the term, so that its result, and those of
# other commands at the same moment, are sent before peers see another leader.
ANSWERS_FIRST_S = 0.1


class LeaderDependencies(Struct, frozen=True):
    """Dependencies that outlive a term. ``boot_id`` is that of this replica's machine.

    ``loads`` returns how busy each node is.
    """

    store: Store
    state: ClusterState
    informer: Informer
    ids: IdSource
    clock: Clock
    bootstrap: Bootstrap
    session_settings: AgentSessionSettings
    scheduler: SchedulerSettings
    metrics: Metrics
    limits: MigrationLimits
    offload: Offload
    progress: Callable[[MigrationProgress | ImageProgress], None]
    copy_figures: Callable[[str], CopyFigures | None]
    copied: Callable[[], int]
    encryptor: Encryptor | None
    rng: random.Random
    features: FeatureLoader
    power: PowerSwitch = NoPowerDevices()
    boot_id: str = ""
    loads: Callable[[], Mapping[str, float]] = dict
    screenshot: Screenshot = no_screenshot
    serial: Serial = no_serial
    vaults: VaultCalls = no_vaults
    cpu_use: CpuUse = NoCpuUse()


class Leader:
    """Passes requests to the present term, if this replica leads."""

    def __init__(self, parts: LeaderDependencies) -> None:
        self._parts = parts
        self._tracing = parts.features.setup.ports[Tracing]
        self._applier: Applier | None = None
        self.agent_sessions: AgentSessions | None = None
        self.terms_led = 0

    @property
    def term(self) -> Term | None:
        return None if self._applier is None else self._applier.term

    def unfit(self) -> str:
        """Return why this replica must not lead, as far as its memory shows; empty if it may."""
        return str(why_unfit(self._parts.state.cluster()) or "")

    @property
    def leads(self) -> bool:
        return self._applier is not None

    def give_up(self) -> None:
        """End the present term, if there is one, soon: commits in progress complete first."""
        if self._applier is not None:
            self._applier.stepping_down.set()

    async def apply(self, command: Command[Result], limit_s: float) -> Result:
        """Commit a command under the present term. Raises NoLeader when there is none here."""
        if self._applier is None:
            raise NoLeader("this replica is not the leader: try again in a few seconds")
        with span("commit", if_refused=False):
            return await self._applier.submit(command, limit_s, requested=not IS_AUTOMATIC.get())

    async def ask(self, node_id: str, query: Query) -> bytes:
        if self.agent_sessions is None:
            raise NoLeader("this replica is not the leader: try again in a few seconds")
        return await self.agent_sessions.ask(node_id, query)

    async def lead(self, elected: ElectedTerm) -> None:
        """Take over and lead until cancelled.

        Raises LeadershipLost, SteppedDown, ReleaseTooOld, ReleaseTooNew.
        """
        parts = self._parts
        parts.informer.audit_only()
        applier: Applier | None = None
        sessions: AgentSessions | None = None
        capacity: Capacity | None = None
        was_automatic = IS_AUTOMATIC.set(True)
        try:
            applier, clocks = await self._take_over(elected)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(applier.run())
                tasks.create_task(_until_given_up(applier))
                cluster = await self._bootstrap(applier)
                sessions = AgentSessions(
                    applier,
                    parts.state,
                    cluster.id,
                    parts.session_settings,
                    parts.ids,
                    parts.progress,
                    self._replica_addresses,
                    parts.encryptor,
                )
                # From here on this replica leads; its own loops start once the snapshot is
                # complete.
                self._applier, self.agent_sessions = applier, sessions
                self.terms_led += 1
                parts.metrics.leading(True)
                log.info("term %s has begun", applier.term)
                capacity = Capacity(parts.state, sessions, parts.scheduler, parts.loads)
                await capacity.build(parts.offload)
                applier.check_growth = capacity.check_growth
                term = self._term_parts(applier, sessions)
                setup = TermSetup(
                    replica=parts.features.setup,
                    term=term,
                    elected=elected,
                    capacity=capacity,
                    tasks=tasks,
                )
                parts.features.begin_term(setup)
                sagas = self._sagas(term, capacity)
                for on_change in (sessions.on_migration_report, *setup.saga_triggers):
                    on_change(sagas.wake)
                tasks.create_task(sagas.run())
                others = SeekOtherNodes(term, capacity)
                tasks.create_task(loop.run_periodically(others))
                tasks.create_task(RestartLostVms(term, capacity).run())
                for reconciler in self._reconcilers(term, capacity, others):
                    tasks.create_task(loop.run(reconciler, parts.state.changes))
                for reconciler in self._periodic_reconcilers(term, capacity, clocks):
                    tasks.create_task(loop.run_periodically(reconciler))
        except BaseExceptionGroup as group:
            raise _single_error(group) from group
        finally:
            IS_AUTOMATIC.reset(was_automatic)
            self._applier, self.agent_sessions = None, None
            parts.metrics.leading(False)
            self._tracing.end_term()
            if applier is not None:
                applier.close(LeadershipLost(f"term {applier.term} has ended"))
            if sessions is not None:
                sessions.close()
            if capacity is not None:
                capacity.close()
            parts.informer.follow_again()

    async def _take_over(self, elected: ElectedTerm) -> tuple[Applier, ClockJudge]:
        parts = self._parts
        await parts.informer.load(elected.leader_revision)
        marker = await parts.store.get(keys.COMMIT_MARKER)
        known = parts.state.cluster()
        if unfit := why_unfit(known):
            raise unfit
        epoch = (known or parts.bootstrap.cluster).epoch
        term = Term(epoch, elected.leader_revision)
        self._tracing.begin_term()
        clocks = ClockJudge(parts.clock, None if known is None else known.clock_doubt)
        applier = Applier(
            parts.store,
            parts.state,
            term,
            marker,
            parts.ids,
            parts.clock,
            elected.until_writable,
            annotator=self._tracing.annotator,
            clock_hold=clocks.hold,
        )
        return applier, clocks

    async def _bootstrap(self, applier: Applier) -> Cluster:
        bootstrap = self._parts.bootstrap
        by = Author("novacron init")
        await applier.submit(
            BootstrapCluster(cluster=bootstrap.cluster, admin_key=bootstrap.admin_key, by=by)
        )
        return self._parts.state.cluster() or bootstrap.cluster

    def _replica_addresses(self) -> dict[str, str]:
        replicas = self._parts.informer.replicas
        return {name: replica.agent_address for name, replica in replicas.items()}

    def _term_parts(self, applier: Applier, sessions: AgentSessions) -> TermParts:
        parts = self._parts
        return TermParts(
            applier=applier,
            state=parts.state,
            sessions=sessions,
            clock=parts.clock,
            ids=parts.ids,
            offload=parts.offload,
            rng=parts.rng,
            vaults=parts.vaults,
            encryptor=parts.encryptor,
            cpu_use=parts.cpu_use,
            ports=Ports(find=parts.features.setup.ports.__getitem__),
        )

    def _sagas(self, term: TermParts, capacity: Capacity) -> SagaEngine:
        parts = self._parts
        saga_parts = SagaDependencies(
            encryptor=parts.encryptor,
            state=term.state,
            nodes=term.sessions,
            capacity=capacity,
            submit=term.applier.submit,
            clock=term.clock,
            file_limits=parts.limits,
            offload=term.offload,
            since=term.clock.now(),
            fencing=self._fencing(term),
            ovn=term.ports[OvnConnections],
            screenshot=parts.screenshot,
            serial=parts.serial,
            vaults=term.vaults,
            progress=parts.progress,
            copy_figures=parts.copy_figures,
            addresses=self._replica_addresses,
            cpu_use=term.cpu_use,
            ports=term.ports,
        )
        return SagaEngine(saga_parts, parts.features.saga)

    def _fencing(self, term: TermParts) -> Fencing:
        parts = self._parts
        return Fencing(
            power=parts.power,
            store=parts.store,
            term=str(term.applier.term),
            boot_id=parts.boot_id,
            silence_limit_s=parts.session_settings.silence_limit_s,
            replicas=lambda: tuple(parts.informer.replicas.values()),
            agents=lambda: term.sessions.agents().versions,
            count_unreachable=UnreachableNodeCounter(
                term.state, term.sessions.trusts, term.clock
            ).count,
        )

    def _reconcilers(
        self, term: TermParts, capacity: Capacity, others: SeekOtherNodes
    ) -> list[loop.Reconciler]:
        """Return the loops that run on every change, so each pass must be cheap."""
        informer = self._parts.informer
        return [
            PlaceVms(term, capacity, self._parts.metrics),
            PermitStarts(term, capacity, others),
            EndLostAttempts(term),
            ReleaseImages(term, lambda: frozenset(informer.replicas)),
        ]

    def _periodic_reconcilers(
        self, term: TermParts, capacity: Capacity, clocks: ClockJudge
    ) -> list[loop.Reconciler]:
        """Return the loops that only run on a timer."""
        parts = self._parts
        return [
            WatchClocks(term, clocks, parts.features.setup.peer_reads.latest, parts.boot_id),
            MarkUnreachableNodes(term, parts.session_settings),
            OrderStarts(term),
            FinishLostDeletions(term),
            FenceUnreachableNodes(term),
            ClearLostNodes(term),
            ExpireOperations(term),
            TrimCopiedHistory(term, parts.copied),
            CompactStore(parts.store, parts.state),
            ForgetOldKeys(term),
            EndCooldowns(term),
            ArmReboots(term, capacity),
            Recover(term, lambda: self._parts.informer.replicas),
            ConcludeVolumePivots(term),
            DeleteVolumes(term),
            DeleteBaseImages(term),
            ReencryptSecrets(term, parts.features.secrets),
            RotateSigningKeys(term),
            ForgetOldLogins(term),
            WatchKeyEnds(term),
            DropTemporarySnapshots(term),
            PruneSavedFirmware(term),
            DeleteAbandonedLogs(term),
        ]


async def _until_given_up(applier: Applier) -> None:
    """Raise SteppedDown soon after a command has asked for the end of the term."""
    await applier.stepping_down.wait()
    await asyncio.sleep(ANSWERS_FIRST_S)
    raise SteppedDown(f"term {applier.term} was ended on request")


def _single_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the one error that ended a term: a defect if there is one, else LeadershipLost."""
    foreseen, defects = group.split(NovacronError)
    if defects is not None:
        return defects
    assert foreseen is not None, "a group holds something"
    lost = foreseen.subgroup(LeadershipLost)
    error: BaseException = lost or foreseen
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
