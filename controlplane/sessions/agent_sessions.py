"""Serves the sessions that agents have with the leader.

Performs the handshake, and tracks which nodes are connected and when each last sent a message. Each
session then runs three tasks: the receiver here, ``ReportWriter`` and ``DesiredSender``. A node has
one session: a newer one replaces the older. ``AgentSessions`` lives for one term of the leader.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.found_keys import RecoverKey, is_news
from controlplane.commands.node.admission import refusal_of
from controlplane.commands.node.fencing import RecordLeft
from controlplane.commands.node.nodes import JoinNode, SetNodeState
from controlplane.commands.node.replacement import RecordOtherMachine
from controlplane.commands.restored import must_tell
from controlplane.commands.transaction import Author
from controlplane.crypto.encryption import Encryptor
from controlplane.sessions.desired_sender import DesiredSender
from controlplane.sessions.hello import checked_hello, reject
from controlplane.sessions.keys import KeyAssignments
from controlplane.sessions.peer_messages import AgentList
from controlplane.sessions.record_copies import mark_outdated_copies
from controlplane.sessions.report_writer import ReportWriter
from controlplane.sessions.revocation import check_admitted
from controlplane.sessions.session import AgentChannel, AgentSession
from controlplane.state.cluster_state import ClusterState
from controlplane.store.applier import Applier
from shared.derived.disk_merges import has_mergeable_files
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import nodes_of
from shared.errors import (
    Conflict,
    Disconnected,
    Forbidden,
    NodeUnreachable,
    NovacronError,
    Overloaded,
    Unavailable,
)
from shared.messages.protocol import (
    Heartbeat,
    HeartbeatSeen,
    Hello,
    ImageProgress,
    InventoryReport,
    MigrationProgress,
    MigrationReport,
    ReportsTogether,
    Stopping,
    TermAccepted,
    VmReport,
    Welcome,
)
from shared.messages.queries import Answer, Query
from shared.model import Node, NodeState, Record, Term, Vm
from shared.records.admission import Admission
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.images import Image
from shared.records.network.security_groups import SecurityGroup
from shared.records.peering.recovery import RecoveryMember
from shared.records.pools import Pool
from shared.records.standbys import StandbySeries
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.volumes import Volume
from shared.runtime.ids import IdSource
from shared.runtime.tasks import until_one_ends
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.runtime.tracing import log_fields, trace
from shared.transport.tls import Identity

log = logging.getLogger(__name__)

# A greeting (handshake) is two messages and one commit; an agent that takes longer has a fault.
GREETING_TIMEOUT_S = 15.0
# Greetings in progress at once. Each waits mostly for its commit, and a client's request that
# arrives meanwhile should not queue behind thousands of them.
GREETINGS_MAX = 16
# Agents that may wait for their greeting, their hellos unread: slightly more than can be greeted at
# 5 ms each before the first one times out. Further agents are rejected and retry with back-off.
GREETINGS_WAITING_MAX = 4000
# Queries wait for an agent this long; a console log is read in well under a second.
QUERY_TIMEOUT_S = 10.0 * TIMEOUT_FACTOR
QUERIES_PER_NODE_MAX = 16


class AgentSessionSettings(Struct, frozen=True, kw_only=True):
    """``silence_limit_s``: a node is unreachable after this long without a heartbeat."""

    heartbeat_period_s: float = 2.0
    silence_limit_s: float = 10.0


class AgentSessions:
    def __init__(
        self,
        applier: Applier,
        state: ClusterState,
        cluster_id: str,
        settings: AgentSessionSettings,
        ids: IdSource,
        progress: Callable[[MigrationProgress | ImageProgress], None],
        replicas: Callable[[], Mapping[str, str]],
        encryptor: Encryptor | None = None,
    ) -> None:
        """``replicas`` returns the address for agents of each registered replica, by name."""
        self._applier = applier
        self._state = state
        self._cluster_id = cluster_id
        self._settings = settings
        self._ids = ids
        self._sessions: dict[str, AgentSession] = {}
        self._sessions_changed = 0
        self._greetings = asyncio.Semaphore(GREETINGS_MAX)
        self._waiting = 0
        self._trust_observers: list[Callable[[str], None]] = []
        self._migration_observers: list[Callable[[], None]] = []
        self._progress = progress
        self._replicas = replicas
        self._replicas_seen: Mapping[str, str] = {}
        # Whether a VM's next reboot is to end its guest; the leader's loop for that replaces it.
        self.ends_at_reboot: Callable[[Vm], bool] = lambda vm: False
        self._report_writer = ReportWriter(applier, state, encryptor)
        self.keys = KeyAssignments(state, encryptor, self._sessions)
        self._sender = DesiredSender(
            applier,
            state,
            encryptor,
            replicas,
            self.migration_report,
            lambda vm: self.ends_at_reboot(vm),  # noqa: PLW0108 (it is replaced later)
            self.keys,
        )
        state.observe(self._record_changed)

    def close(self) -> None:
        """End every session when the term ends."""
        self._state.unobserve(self._record_changed)
        for session in self._sessions.values():
            session.displaced.set()

    def trusts(self, node_id: str) -> bool:
        """Tell whether the node is connected and has accepted this term.

        After a restore of etcd it must also have reported its domains; until then it gets no work.
        """
        node = self._state.nodes.get(node_id)
        has_reported = node is not None and not must_tell(self._state.cluster(), node.record)
        return has_reported and self.greeted(node_id)

    def greeted(self, node_id: str) -> bool:
        """Tell whether the node is connected and has accepted this term, even before its report."""
        session = self._sessions.get(node_id)
        return session is not None and session.greeted

    def connected(self) -> tuple[str, ...]:
        """Return the ids of the nodes that have accepted this term and are connected, sorted."""
        return tuple(sorted(node_id for node_id in self._sessions if self.greeted(node_id)))

    def idle_for_s(self, node_id: str) -> float | None:
        """Return the time since a connected node's last message; None when it is not connected."""
        session = self._sessions.get(node_id)
        if session is None or not session.greeted:
            return None
        return asyncio.get_running_loop().time() - session.last_message_s

    def date_s(self, node_id: str) -> float | None:
        """Return a connected node's present date, in seconds since 1970; None if it is unknown."""
        session = self._sessions.get(node_id)
        if session is None or session.date_offset_s is None:
            return None
        return session.date_offset_s + asyncio.get_running_loop().time()

    def agents(self) -> AgentList:
        """Return the versions of the connected agents."""
        versions = {node_id: session.agent_version for node_id, session in self._sessions.items()}
        return AgentList(name=f"{self._applier.term}/{self._sessions_changed}", versions=versions)

    def refresh_replica_addresses(self) -> None:
        """Send changed addresses of replicas to the nodes that wait for images."""
        replicas = self._replicas()
        if replicas == self._replicas_seen:
            return
        self._replicas_seen = replicas
        for session in self._sessions.values():
            for vm_id, sent in session.sent.items():
                if sent.images:
                    session.mark(vm_id)

    def on_trust_change(self, observer: Callable[[str], None]) -> None:
        self._trust_observers.append(observer)

    def on_migration_report(self, observer: Callable[[], None]) -> None:
        """Call ``observer()`` on each migration report of a node."""
        self._migration_observers.append(observer)

    def migration_report(self, vm_id: str, node_id: str) -> MigrationReport | None:
        """Return the last report on a VM's migration in a node's current session."""
        session = self._sessions.get(node_id)
        return None if session is None else session.migrations.get(vm_id)

    def _span(self) -> str:
        """Return the span of the saga step that asks; empty for a request, or without traces."""
        stored = self._state.operations.get(log_fields().get("operation", ""))
        if stored is None or stored.record.spans is None or stored.record.trace != trace():
            return ""
        return stored.record.spans.current(stored.record.id)

    async def ask(self, node_id: str, query: Query) -> bytes:
        """Return an agent's answer. Raises NodeUnreachable, Overloaded, or the agent's problem."""
        session = self._sessions.get(node_id)
        if session is None or not session.greeted:
            raise NodeUnreachable("the node's agent is not connected")
        if len(session.queries) >= QUERIES_PER_NODE_MAX:
            raise Overloaded(
                f"{session.node_name} is already handling {QUERIES_PER_NODE_MAX} queries: try again"
            )
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        session.queries[query.id] = answer
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                await self._sender.send_keys(session)  # an order may need one
                await session.channel.send(replace(query, trace=trace(), span=self._span()))
                return await answer
        except TimeoutError:
            raise NodeUnreachable(
                f"{session.node_name} did not respond in {QUERY_TIMEOUT_S:.0f} s"
            ) from None
        except Disconnected as gone:
            raise NodeUnreachable(f"{session.node_name} disconnected") from gone
        finally:
            session.queries.pop(query.id, None)

    async def serve(self, channel: AgentChannel, identity: Identity, serial: str = "") -> None:
        """Greet an agent once a handshake slot is free; serve its session until one side ends it.

        ``serial`` is the serial number of its certificate; empty for connections without TLS.
        """
        try:
            async with asyncio.timeout(GREETING_TIMEOUT_S):
                async with self._handshake_slot(channel):
                    session = await self._greet(channel, identity, serial)
        except Disconnected:
            return
        except TimeoutError:
            await reject(channel, Unavailable("the agent's handshake timed out"))
            return
        except Unavailable as passing:
            # Not logged: a replica that stops leading gets a thousand of these at once.
            await reject(channel, passing)
            return
        except NovacronError as error:
            log.warning("refused a session with %s: %s", identity.name, error)
            await reject(channel, error)
            return
        try:
            await self._run(session)
        finally:
            self._forget(session)

    @asynccontextmanager
    async def _handshake_slot(self, channel: AgentChannel) -> AsyncIterator[None]:
        """Wait until fewer than GREETINGS_MAX greetings are in progress. Raises Overloaded."""
        if self._waiting >= GREETINGS_WAITING_MAX:
            # An agent that is answered before its hello sees only a closed stream, not the answer.
            await channel.receive()
            raise Overloaded("too many agents are connecting at once: the agent will retry")
        self._waiting += 1
        try:
            await self._greetings.acquire()
        finally:
            self._waiting -= 1
        try:
            yield
        finally:
            self._greetings.release()

    async def _greet(self, channel: AgentChannel, identity: Identity, serial: str) -> AgentSession:
        first = await channel.receive()
        check_admitted(self._state, identity.name, serial)
        hello = checked_hello(first, identity)
        await self._refuse_duplicate(hello)
        node_id = await self._join(hello, serial)
        await channel.send(
            Welcome(
                term=self._applier.term,
                node_id=node_id,
                cluster_id=self._cluster_id,
                heartbeat_period_s=self._settings.heartbeat_period_s,
                silence_limit_s=self._settings.silence_limit_s,
                together=True,
                stopping=True,
            )
        )
        accepted = await channel.receive()
        if not isinstance(accepted, TermAccepted) or accepted.term != self._applier.term:
            raise Forbidden("the agent did not accept the term")
        # Its certificate may have been revoked during the greeting.
        check_admitted(self._state, identity.name, serial)
        self._refuse_if_superseded(node_id, hello)
        session = self._admit(node_id, hello, channel, serial)
        try:
            await self._record_hello(session, hello)
        except BaseException:
            self._forget(session)
            raise
        return session

    async def _join(self, hello: Hello, serial: str) -> str:
        join = JoinNode(
            name=hello.node_name,
            address=hello.address,
            boot_id=hello.boot_id,
            labels=hello.labels,
            inventory=hello.inventory,
            foreign_domains=hello.foreign_domains,
            faults=hello.faults,
            serial=serial,
            has_state=hello.highest_term > Term(0, 0),
            machine=hello.machine,
            by=Author(f"agent:{hello.node_name}"),
        )
        try:
            return await self._applier.submit(join)
        except Conflict:
            await self._record_other_machine(hello, concurrent=False)
            raise

    async def _record_other_machine(self, hello: Hello, *, concurrent: bool) -> None:
        await self._applier.submit(
            RecordOtherMachine(
                name=hello.node_name,
                address=hello.address,
                boot_id=hello.boot_id,
                identity=None if hello.machine is None else hello.machine.identity,
                running_guests=sum(report.power in RUNNING_POWERS for report in hello.domains),
                concurrent=concurrent,
            )
        )

    async def _record_hello(self, session: AgentSession, hello: Hello) -> None:
        """Record the agent's list of domains; only then may the node get new work."""
        for key in self.keys.offered(hello.keys):
            if is_news(key, self._state.find(TenantKey, key.id)):
                await self._applier.submit(RecoverKey(key=key, by=Author("leader")))
        await self._report_writer.commit_vm_reports(session, hello.domains)
        session.greeted = True
        self._notify_trust_observers(session.node_id)
        await self._applier.submit(
            SetNodeState(node_id=session.node_id, state=NodeState.READY, by=Author("leader"))
        )

    async def _refuse_duplicate(self, hello: Hello) -> None:
        """Refuse a second machine with a node's certificate: its boot ID would end the first's
        attempts.

        A node that has rebooted is accepted once its earlier session has ended or timed out. A
        session that goes on for longer than that proves that there are two machines.
        """
        node_id = self._state.node_id_by_name(hello.node_name)
        living = None if node_id is None else self._sessions.get(node_id)
        if living is None or living.boot_id == hello.boot_id:
            return
        now_s, limit_s = asyncio.get_running_loop().time(), self._settings.silence_limit_s
        if now_s - living.last_message_s < limit_s:
            if living.last_message_s - living.note_contender(hello.boot_id, now_s) >= limit_s:
                await self._record_other_machine(hello, concurrent=True)
            raise Conflict(
                f"{hello.node_name!r} is already connected with another boot ID "
                f"({living.boot_id}): check whether two machines use its certificate"
            )

    def _refuse_if_superseded(self, node_id: str, hello: Hello) -> None:
        """Refuse a boot that stopped being the node's during its greeting; the agent retries."""
        node = self._state.find(Node, node_id)
        if node is not None and node.is_off:
            raise Conflict(f"{node.name!r} was recorded as off while it connected")
        if node is not None and node.boot_id != hello.boot_id:
            raise Conflict(f"another machine has connected as {node.name!r} at the same time")

    def _admit(
        self, node_id: str, hello: Hello, channel: AgentChannel, serial: str
    ) -> AgentSession:
        older = self._sessions.get(node_id)
        if older is not None:
            log.warning("closing the older session of %s: it has connected again", hello.node_name)
            older.displaced.set()
        now_s = asyncio.get_running_loop().time()
        session = AgentSession(node_id, hello, channel, now_s, serial)
        self._sessions[node_id] = session
        self._sessions_changed += 1
        self._notify_trust_observers(node_id)
        return session

    def _forget(self, session: AgentSession) -> None:
        session.fail_queries()
        if self._sessions.get(session.node_id) is session:
            del self._sessions[session.node_id]
            self._sessions_changed += 1
            self._notify_trust_observers(session.node_id)

    async def _run(self, session: AgentSession) -> None:
        try:
            await until_one_ends(
                self._receive(session),
                self._report_writer.run(session),
                self._sender.run(session),
                session.displaced.wait(),
            )
        except Disconnected:
            log.info("%s disconnected", session.node_name)
        except NovacronError as error:
            log.warning("the session of %s ended: %s", session.node_name, error)
        finally:
            await session.channel.close()

    async def _receive(self, session: AgentSession) -> None:
        """Receive messages. Never waits for a commit: a slow etcd must not be mistaken for an
        unreachable agent.
        """
        while True:
            message = await session.channel.receive()
            check_admitted(self._state, session.node_name, session.serial)
            session.last_message_s = asyncio.get_running_loop().time()
            if isinstance(message, Heartbeat) and message.commit:
                session.queue_report(message)
            elif isinstance(message, Heartbeat):
                if message.date_s is not None and math.isfinite(message.date_s):
                    session.date_offset_s = message.date_s - session.last_message_s
                term = self._applier.term
                await session.channel.send(HeartbeatSeen(term=term, number=message.number))
            elif isinstance(message, ReportsTogether):
                for report in message.reports:
                    self._note_migration_report(session, report)
                    session.queue_report(report)
            elif isinstance(message, VmReport | InventoryReport):
                self._note_migration_report(session, message)
                session.queue_report(message)
            elif isinstance(message, MigrationProgress):
                self._progress(message)
            elif isinstance(message, ImageProgress):
                here = set(self._state.vm_ids_on(session.node_id)).intersection(message.vm_ids)
                self._progress(replace(message, vm_ids=tuple(sorted(here))))
            elif isinstance(message, Answer):
                session.settle_query(message)
            elif isinstance(message, Stopping):
                await self._applier.submit(RecordLeft(node_id=session.node_id))
                return

    def _note_migration_report(
        self, session: AgentSession, message: VmReport | InventoryReport
    ) -> None:
        """Keep a node's migration report for its saga, which thus need not wait for a commit."""
        if not isinstance(message, VmReport) or message.migration is None:
            return
        before = session.migrations.get(message.vm_id)
        session.migrations[message.vm_id] = message.migration
        report = message.migration
        if before is None or (before.target, before.files) != (
            report.target,
            report.files,
        ):
            self._mark_ends(message.vm_id)
        for observer in self._migration_observers:
            observer()

    def _mark_ends(self, vm_id: str) -> None:
        """Send each end of a migration the data that the other end has prepared."""
        stored = self._state.vms.get(vm_id)
        if stored is not None and stored.record.status.migration is not None:
            self.mark(stored.record)

    def _record_changed(self, before: Record | None, after: Record | None) -> None:
        self.keys.record_changed(before, after)
        if isinstance(after or before, Pool | Node | Volume | Deleted):
            self._sender.pools.record_changed(before, after, self._sessions)
        if isinstance(after, Admission):
            self._end_unless_admitted(after)
        if isinstance(before, Image) and isinstance(after, Image):
            is_elsewhere = before.replicas != after.replicas
            for vm_id in self._state.vm_ids_of_image(after.id) if is_elsewhere else ():
                self.mark(self._state.vms[vm_id].record)
        if isinstance(after, Node):
            # If a machine that is off or replaced lives after all, its next greeting reveals that.
            session = self._sessions.get(after.id)
            if session is not None and session.boot_id != after.boot_id:
                session.displaced.set()
        if isinstance(before, Cluster) and isinstance(after, Cluster):
            is_finalized = before.schema_level != after.schema_level
            for stored in self._state.vms.values() if is_finalized else ():
                if has_mergeable_files(stored.record.disks):
                    self.mark(stored.record)
        if isinstance(after, TpmState) and (vm := self._state.find(Vm, after.id)) is not None:
            self.mark(vm)
        if isinstance(changed := after or before, Deleted | TpmState | SavedFirmware):
            self._mark_deleted(changed, before)
        if isinstance(before, Node) and isinstance(after, Node):
            self._mark_after_report(before, after)
        for record in (before, after):
            if isinstance(record, Vm):
                self.mark(record)
            elif isinstance(record, StandbySeries | SavedFirmware | Volume | RecoveryMember) and (
                vm := self._state.find(Vm, record.vm or "")
            ):
                self.mark(vm)
        if isinstance(group := after or before, SecurityGroup):
            for vm_id in self._state.vm_ids_in_group(group.tenant, group.name):
                self.mark(self._state.vms[vm_id].record)

    def _mark_deleted(self, changed: Deleted | TpmState | SavedFirmware, before: object) -> None:
        """Update the record copies of a deleted VM, also after a change of its secrets' key."""
        vm_id = changed.vm if isinstance(changed, SavedFirmware) else changed.id
        deleted = changed if isinstance(changed, Deleted) else self._state.find(Deleted, vm_id)
        if deleted is None or deleted.vm is None:
            return
        node_ids = [deleted.node]
        if isinstance(before, Deleted) and before.number != deleted.number:
            # It has another node, or was checked after a restore: any node may have an older copy.
            node_ids += (
                key for key, held in self._sessions.items() if vm_id in (held.copies or ())
            )
        for session in filter(None, map(self._sessions.get, node_ids)):
            session.mark(vm_id)

    def _mark_after_report(self, before: Node, after: Node) -> None:
        """Update a node's record copies once it has reported its VMs after a restore."""
        session = self._sessions.get(after.id)
        if session is not None and before.recovery != after.recovery:
            mark_outdated_copies(self._state, session)
            for vm_id in self._state.vm_ids_on(after.id):
                session.mark(vm_id)

    def mark(self, vm: Vm) -> None:
        """Mark a VM as changed for each node that it concerns."""
        for node_id in nodes_of(vm):
            session = self._sessions.get(node_id)
            if session is not None:
                session.mark(vm.id)

    def _end_unless_admitted(self, admission: Admission) -> None:
        """End a node's session, even an idle one, if its certificate was revoked or replaced."""
        session = self._sessions.get(self._state.node_id_by_name(admission.id) or "")
        if session is not None and refusal_of(admission, session.serial) is not None:
            session.displaced.set()

    def _notify_trust_observers(self, node_id: str) -> None:
        for observer in self._trust_observers:
            observer(node_id)
