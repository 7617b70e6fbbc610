"""Keeps the agent's session with the leader: finds it, greets it, and reconnects.

The session carries the conversation only: desired states go to the reconciler, and reports come
from it. Losing the session affects no guest. A newer report about a VM replaces an unsent one; none
is lost, since the agent reports every VM after each greeting.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from agent.fence import Fence
from agent.hypervisor.direct_copies import DirectCopies
from agent.hypervisor.port import Caution, Hypervisor
from agent.inventory import NodeFacts, inventory_of
from agent.node_health import POLL_PERIOD_S, NodeHealth
from agent.pools.markers import PoolMarkers
from agent.record_copies import NodeCopies
from agent.session.machine import MachineHistory, ReadIdentity
from agent.vm.reconciler import VmReconciler
from shared.derived.problems import problem_of
from shared.errors import (
    Disconnected,
    DomainNotFound,
    HypervisorUnavailable,
    NovacronError,
    StaleTerm,
)
from shared.messages.batches import split_by_size
from shared.messages.foreign_domains import ForeignDomains
from shared.messages.hardware import HardwareReport
from shared.messages.pools import DesiredPools
from shared.messages.protocol import (
    TOGETHER_MAX,
    AgentMessage,
    Desired,
    DesiredKeys,
    DesiredTogether,
    Heartbeat,
    HeartbeatSeen,
    Hello,
    ImageProgress,
    InSync,
    InventoryReport,
    LeaderMessage,
    MigrationProgress,
    NotLeader,
    Rejected,
    ReportsTogether,
    Stopping,
    TermAccepted,
    VmReport,
    Welcome,
)
from shared.messages.queries import (
    Answer,
    ClusterMarks,
    DestinationCheck,
    DestinationQuestion,
    FilesToDelete,
    Query,
    QueryKind,
    RetainedFiles,
    SourceCheck,
)
from shared.messages.record_copies import RecordCopies
from shared.model import Term
from shared.runtime.clock import Clock
from shared.runtime.codec import pack, unpack
from shared.runtime.retry import Backoff
from shared.runtime.spans import below
from shared.runtime.tasks import until_one_ends
from shared.runtime.tracing import bind
from shared.transport.channel import Channel

log = logging.getLogger(__name__)

GREETING_TIMEOUT_S = 15.0
# Shorter than the leader's heartbeat timeout, so that a replica's restart makes no node
# unreachable; the jitter spreads agents out, since the leader greets a bounded number at once.
RECONNECT_BACKOFF = Backoff(first_s=0.5, cap_s=5.0)
# Disk space and domains of others change slowly; an unchanged inventory is not sent.
INVENTORY_PERIOD_S = 60.0
# Hardware health is read in milliseconds. A kernel file that hangs must not hold up the inventory.
HARDWARE_READ_LIMIT_S = 2.0
# While a pool is close to the space that it keeps free.
NEAR_LIMIT_PERIOD_S = 10.0
# A leader records an agent's orderly stop within milliseconds; a slow etcd must not delay the stop.
SHUTDOWN_NOTICE_LIMIT_S = 2.0
# Domains that others start take resources at once. This gap collects those of a node that starts
# all its domains.
FOREIGN_GAP_S = 5.0
QUERIES_AT_ONCE_MAX = 4

LeaderChannel = Channel[AgentMessage, LeaderMessage]
Answering = Callable[[Query], Awaitable[bytes]]
ReadHardware = Callable[[], Awaitable[HardwareReport]]


class Dial(Protocol):
    """Opens a stream to one replica. Raises Disconnected."""

    async def __call__(self, address: str) -> LeaderChannel: ...


class Joined(Struct, frozen=True):
    """The node's id and the term, from the leader's welcome."""

    node_id: str
    term: Term


class ReportQueue:
    """Queues reports to send: the latest of each VM, and the progress of each migration and image.

    The number of VMs bounds the queue.
    """

    def __init__(self) -> None:
        self._reports: dict[str, VmReport] = {}
        self._progress: dict[str, MigrationProgress | ImageProgress] = {}
        self._available = asyncio.Event()

    def put(self, report: VmReport) -> None:
        self._reports.pop(report.vm_id, None)
        self._reports[report.vm_id] = report
        self._available.set()

    def put_back(self, report: VmReport) -> None:
        """Return an unsent report to the head of the queue, unless a newer one came meanwhile."""
        if report.vm_id not in self._reports:
            self._reports = {report.vm_id: report, **self._reports}
            self._available.set()

    def put_progress(self, progress: MigrationProgress | ImageProgress) -> None:
        """Queue progress to be sent at once; the latest replaces an unsent one."""
        about = progress.image if isinstance(progress, ImageProgress) else progress.operation
        self._progress[about] = progress
        self._available.set()

    async def take(
        self, reports_max: int
    ) -> tuple[VmReport, ...] | MigrationProgress | ImageProgress:
        """Return the reports that wait longest, up to ``reports_max``, or the progress of one
        thing.
        """
        while not self._reports and not self._progress:
            self._available.clear()
            await self._available.wait()
        if not self._reports:
            return self._progress.pop(next(iter(self._progress)))
        vm_ids = list(itertools.islice(self._reports, reports_max))
        return tuple(self._reports.pop(vm_id) for vm_id in vm_ids)


class Session:
    def __init__(
        self,
        replicas: tuple[str, ...],
        dial: Dial,
        node: NodeFacts,
        hypervisor: Hypervisor,
        reconciler: VmReconciler,
        health: NodeHealth,
        markers: PoolMarkers,
        fence: Fence,
        outgoing: ReportQueue,
        rng: random.Random,
        joined: Callable[[Joined], None],
        others: Mapping[QueryKind, Answering],
        clock: Clock,
        read_hardware: ReadHardware | None = None,
        read_identity: ReadIdentity | None = None,
        copies: NodeCopies | None = None,
        direct_copies: DirectCopies | None = None,
        has_watchdog: Callable[[], bool] = lambda: False,
    ) -> None:
        """``others`` answer queries of their kinds, with limits of their own: a slow guest must not
        delay other queries.
        """
        self._others = others
        self._clock = clock
        self._copies = copies
        self._direct_copies = direct_copies
        self._has_watchdog = has_watchdog
        self._read_hardware = read_hardware
        self.machine = MachineHistory(node.boot_id, fence, read_identity)
        self._replicas = replicas
        self._dial = dial
        self._node = node
        self._hypervisor = hypervisor
        self._reconciler = reconciler
        self._health = health
        self._markers = markers
        self._fence = fence
        self._outgoing = outgoing
        self._rng = rng
        self._joined = joined
        self._queries = asyncio.Semaphore(QUERIES_AT_ONCE_MAX)
        self._served = False
        # The last inventory that could be read.
        self._known: InventoryReport | None = None
        self._stopping = asyncio.Event()
        self._ended = asyncio.Event()
        self.connected = False

    async def stop(self) -> None:
        """End the session after the leader has learned that this agent is stopped in order.

        Otherwise it might take the node for lost, and switch it off while its guests shut down.
        """
        self._stopping.set()
        if self.connected:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SHUTDOWN_NOTICE_LIMIT_S):
                    await self._ended.wait()

    async def run(self) -> None:
        """Keep a session with the present leader, until cancelled or stopped."""
        delays = RECONNECT_BACKOFF.delays(self._rng)
        hint: str | None = None
        for attempt in itertools.count():
            if self._stopping.is_set():
                return
            address = hint or self._replicas[attempt % len(self._replicas)]
            hint = None
            try:
                hint = await self._attempt(address)
            except NovacronError as error:
                log.warning("cannot start a session with %s: %s", address, error)
            except TimeoutError:
                log.warning("cannot start a session with %s: the handshake timed out", address)
            if self._served:
                delays = RECONNECT_BACKOFF.delays(self._rng)
            await asyncio.sleep(next(delays))

    async def _attempt(self, address: str) -> str | None:
        """Serve one session to its end; return the leader's address if another replica leads."""
        self._served = False
        channel = await self._dial(address)
        try:
            async with asyncio.timeout(GREETING_TIMEOUT_S):
                answer, sent = await self._greet(channel)
            if isinstance(answer, NotLeader):
                if answer.agent_address in (None, address):
                    raise Disconnected(
                        "the replica is not the leader, and does not know the leader"
                    )
                return answer.agent_address
            if isinstance(answer, Rejected):
                raise Disconnected(f"the leader rejected this agent: {answer.problem.detail}")
            assert isinstance(answer, Welcome), "a replica answers a greeting in one of three ways"
            log.info("in session with %s, term %s", address, answer.term)
            self._joined(Joined(answer.node_id, answer.term))
            self._markers.cluster_id = answer.cluster_id
            self._ended.clear()
            self.connected = self._served = True
            with self._reconciler.leader.connected(channel.send):
                await self._serve(channel, answer, sent)
        finally:
            self.connected = False
            self._reconciler.own_reboots.drop_all()
            self._ended.set()
            await channel.close()
        return None

    async def _greet(
        self, channel: LeaderChannel
    ) -> tuple[Welcome | NotLeader | Rejected, InventoryReport]:
        report, domains = await self._describe_node()
        machine, term = await self.machine.evidence()
        await channel.send(
            Hello(
                node_name=self._node.name,
                boot_id=self._node.boot_id,
                incarnation=self._node.incarnation,
                address=self._node.address,
                agent_version=self._node.agent_version,
                highest_term=term,
                labels=self._node.labels,
                inventory=report.inventory,
                domains=domains,
                foreign_domains=report.foreign_domains,
                together=True,
                faults=report.faults,
                machine=machine,
                record_copies=dict(self._copies.stamps) if self._copies else None,
                keys=await self._hypervisor.keys.held(),
            )
        )
        answer = await channel.receive()
        if isinstance(answer, Welcome):
            await self._fence.accept_term(answer.term)
            await self.machine.note_session()
            await channel.send(TermAccepted(term=answer.term))
        elif not isinstance(answer, NotLeader | Rejected):
            raise Disconnected("the replica did not respond to the handshake")
        return answer, report

    async def _describe_node(self) -> tuple[InventoryReport, tuple[VmReport, ...]]:
        """Return the inventory, or the last one and no domains while libvirt does not answer.

        So this node, whose guests keep running, can still connect to a new leader. Raises
        HypervisorUnavailable if libvirt has not answered since the agent's start.
        """
        try:
            return await self._read_inventory()
        except HypervisorUnavailable:
            if self._known is None:
                raise
            inventory = replace(self._known.inventory, ovn=await self._health.read_ovn())
            return replace(self._known, inventory=inventory, faults=self._health.faults), ()

    async def _read_inventory(self) -> tuple[InventoryReport, tuple[VmReport, ...]]:
        """Return the node's inventory, with the loads of foreign domains, and reports on managed
        domains.
        """
        inventory = self._markers.add_to(await inventory_of(self._hypervisor, self._node))
        if self._direct_copies is not None and self._direct_copies.is_available():
            inventory = replace(inventory, copies_directly=True)
        if self._has_watchdog():
            inventory = replace(inventory, has_watchdog=True)
        if self._health.needs_reboot:
            inventory = replace(inventory, needs_reboot=True)
        domains, foreign = await self._reconciler.list_domains()
        inventory = replace(inventory, unread_logs=self._health.unread_logs)
        loads = tuple(domain.load for domain in foreign if domain.load is not None)
        report = InventoryReport(
            inventory=replace(inventory, foreign_loads=loads, ovn=await self._health.read_ovn()),
            foreign_domains=tuple(domain.name for domain in foreign),
            faults=self._health.faults,
        )
        self._known = report
        return report, domains

    async def _serve(self, channel: LeaderChannel, welcome: Welcome, sent: InventoryReport) -> None:
        await until_one_ends(
            self._receive(channel, welcome.silence_limit_s),
            self._beat(channel, welcome.heartbeat_period_s),
            self._send_reports(channel),
            self._send_inventory(channel, sent),
            self._announce_shutdown(channel, welcome),
        )

    async def _announce_shutdown(self, channel: LeaderChannel, welcome: Welcome) -> None:
        """Wait for this agent's stop; then tell the leader, which ends the session."""
        await self._stopping.wait()
        if welcome.stopping:
            await channel.send(Stopping())
            await asyncio.sleep(SHUTDOWN_NOTICE_LIMIT_S)

    async def _receive(self, channel: LeaderChannel, idle_timeout_s: float) -> None:
        answers: dict[asyncio.Task[None], None] = {}
        try:
            while True:
                message = await _receive_within(channel, idle_timeout_s)
                if isinstance(message, Desired):
                    self._reconciler.take(message)
                elif isinstance(message, DesiredTogether):
                    for desired in message.desired:
                        self._reconciler.take(desired)
                elif isinstance(message, DesiredPools):
                    await self._take_pools(message)
                elif isinstance(message, DesiredKeys):
                    self._fence.check_term(message.term)
                    await self._hypervisor.keys.configure(message.keys, message.forget)
                    self._reconciler.retry_encrypted()
                elif isinstance(message, RecordCopies) and self._copies is not None:
                    self._fence.check_term(message.term)
                    self._copies.take(message.copies)
                elif isinstance(message, InSync):
                    await self._reconciler.drop_all_but(message.vm_ids)
                    self._markers.due.set()  # a disk of these VMs may earn a pool its marker
                elif isinstance(message, Query):
                    answer = asyncio.ensure_future(self._answer(channel, message))
                    answers[answer] = None
                    answer.add_done_callback(answers.pop)
                elif isinstance(message, HeartbeatSeen):
                    self._take_heartbeat(message)
        finally:
            for answer in answers:
                answer.cancel()

    async def _take_pools(self, desired: DesiredPools) -> None:
        if desired.term < self._fence.term:
            raise StaleTerm(f"the leader of term {desired.term} has been replaced by a newer one")
        self._hypervisor.pools.space.configure(desired.pools)
        await self._hypervisor.pools.configure(desired.pools)
        self._markers.configure(desired.pools)
        self._health.changed.set()

    def _take_heartbeat(self, seen: HeartbeatSeen) -> None:
        if seen.term < self._fence.term:
            raise StaleTerm(f"the leader of term {seen.term} has been replaced by a newer one")
        self._reconciler.leader.note_answer(seen.number)

    async def _beat(self, channel: LeaderChannel, period_s: float) -> None:
        number = 0
        while True:
            number += 1
            await channel.send(Heartbeat(number=number, date_s=self._clock.now().timestamp()))
            await asyncio.sleep(period_s)

    async def _send_reports(self, channel: LeaderChannel) -> None:
        while True:
            batch = await self._outgoing.take(TOGETHER_MAX)
            if isinstance(batch, MigrationProgress | ImageProgress):
                await channel.send(batch)
                continue
            try:
                for part in split_by_size(batch):
                    await channel.send(part[0] if len(part) == 1 else ReportsTogether(reports=part))
            except Disconnected:
                for report in reversed(batch):
                    self._outgoing.put_back(report)
                raise

    async def _send_inventory(self, channel: LeaderChannel, sent: InventoryReport) -> None:
        async def send_ovn() -> None:
            nonlocal sent
            if (ovn := await self._health.read_ovn()) != sent.inventory.ovn:
                sent = replace(sent, inventory=replace(sent.inventory, ovn=ovn))
                await channel.send(sent)

        while True:
            await self._until_inventory_is_due()
            # A busy libvirt can hold up the inventory for minutes, and so can a switch that hangs.
            # Gateways fail over by the state of OVN, so that goes first, and also meanwhile.
            await send_ovn()
            reading = asyncio.ensure_future(self._read_inventory())
            try:
                while not (await asyncio.wait([reading], timeout=POLL_PERIOD_S))[0]:
                    await send_ovn()
                report, _ = await reading
            except Disconnected:
                raise
            except NovacronError as error:
                log.warning("the inventory cannot be read: %s", error)
                report = replace(sent, faults=self._health.faults)
            finally:
                reading.cancel()
            if self._read_hardware is not None:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(HARDWARE_READ_LIMIT_S):
                        report = replace(report, hardware=await self._read_hardware())
            if report != sent:
                await channel.send(report)
                sent = report

    async def _until_inventory_is_due(self) -> None:
        """Wait for a period, until shortly after a domain of others has changed, or until this node
        becomes able or unable to run guests, or to connect them.
        """
        foreign, health = self._reconciler.foreign_changed, self._health.changed

        async def wait_for_foreign() -> None:
            await foreign.wait()
            await asyncio.sleep(FOREIGN_GAP_S)

        async def wait_for_health() -> None:
            await health.wait()

        space = self._hypervisor.pools.space
        period_s = NEAR_LIMIT_PERIOD_S if space.is_near_limit else INVENTORY_PERIOD_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(space.report_period_s(period_s)):
                await until_one_ends(wait_for_foreign(), wait_for_health())
        health.clear()
        foreign.clear()

    async def _answer(self, channel: LeaderChannel, query: Query) -> None:
        bind(trace=query.trace, vm=query.vm_id)  # in a task of its own
        other = self._others.get(query.kind)
        try:
            with below(self._reconciler.spans.parent(query.trace, query.span)):
                data = await (self._serialized(query) if other is None else other(query))
            answer = Answer(query_id=query.id, data=data)
        except NovacronError as error:
            answer = Answer(query_id=query.id, problem=problem_of(error))
        with contextlib.suppress(Disconnected):  # the receiver notices it too, and reports it
            await channel.send(answer)

    async def _serialized(self, query: Query) -> bytes:
        async with self._queries:
            return await self._query(query)

    async def _query(self, query: Query) -> bytes:
        if query.kind is QueryKind.CONSOLE_LOG:
            return await self._hypervisor.console_log(
                query.domain_name, query.offset, query.limit_bytes
            )
        if query.kind is QueryKind.CONSOLE_SIZE:
            return str(await self._hypervisor.console_size(query.domain_name)).encode()
        if query.kind is QueryKind.MIGRATION_SOURCE:
            return pack(await self._check_source(query))
        if query.kind is QueryKind.MIGRATION_DESTINATION:
            question = unpack(query.payload, DestinationQuestion)
            blockers = await self._hypervisor.check_destination(query.domain_name, question)
            blockers = blockers or await self._markers.check_arrival(question.spec)
            return pack(DestinationCheck(blockers=blockers))
        if query.kind is QueryKind.DELETE_FILES:
            files = unpack(query.payload, FilesToDelete).files
            retained = await self._hypervisor.delete_unused(files, Caution.POSSIBLE)
            return pack(RetainedFiles(kept=retained))
        if query.kind is QueryKind.FOREIGN_DOMAINS:
            return pack(ForeignDomains(await self._hypervisor.foreign_domains()))
        if query.kind is QueryKind.HARDWARE and self._read_hardware is not None:
            self._health.changed.set()  # so that the leader records what the user sees
            return pack(await self._read_hardware())
        if query.kind is QueryKind.BOOT:
            return pack(self._node.boot_id)
        if query.kind is QueryKind.KSM:
            return pack(await self._hypervisor.ksm())
        if query.kind is QueryKind.SURVEY:
            survey = await self._reconciler.report_domains()
            survey = replace(survey, is_updating=self._fence.updating_boot == self._node.boot_id)
            if (marks := self._fence.cluster_marks) is not None:
                survey = replace(survey, marks=(marks.term, marks.number))
            return pack(replace(survey, record_copies=self._copies.stamps if self._copies else {}))
        if query.kind is QueryKind.UPDATE:
            is_updating = unpack(query.payload, bool)
            await self._fence.record_update(self._node.boot_id if is_updating else "")
            return b""
        if query.kind is QueryKind.MARKS:
            if query.payload:
                await self._fence.record_cluster_marks(unpack(query.payload, ClusterMarks))
            marks = self._fence.cluster_marks
            return b"" if query.payload or marks is None else marks.packed
        raise Disconnected(f"this agent does not support the query {query.kind.value!r}")

    async def _check_source(self, query: Query) -> SourceCheck:
        domain = await self._hypervisor.domain(query.domain_name)
        if domain is None or domain.vm_id != query.vm_id:
            raise DomainNotFound(f"this node has no domain {query.domain_name!r}")
        check = await self._hypervisor.check_source(query.domain_name, domain.generation)
        changed = await self._reconciler.check_move(query.vm_id)
        return replace(check, blockers=(*check.blockers, *changed))


async def _receive_within(channel: LeaderChannel, idle_timeout_s: float) -> LeaderMessage:
    """Return the next message; raise Disconnected if the leader sends nothing for too long."""
    try:
        async with asyncio.timeout(idle_timeout_s):
            return await channel.receive()
    except TimeoutError:
        raise Disconnected(f"the leader has not responded for {idle_timeout_s:g} s") from None
