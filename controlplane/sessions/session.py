"""Keeps the leader's state of one connected agent: messages sent, queries open, reports received.

The number of the node's VMs bounds every queue here.
"""

from __future__ import annotations

import asyncio
from itertools import islice

from shared.errors import NodeUnreachable
from shared.messages.protocol import (
    TOGETHER_MAX,
    AgentMessage,
    Desired,
    Heartbeat,
    Hello,
    InventoryReport,
    LeaderMessage,
    MigrationReport,
    VmReport,
)
from shared.messages.queries import Answer
from shared.records.pools import Pool
from shared.transport.channel import Channel

AgentChannel = Channel[LeaderMessage, AgentMessage]
# Reports on several VMs, the node's inventory, or a heartbeat that asks for a commit.
QueuedReports = tuple[VmReport, ...] | InventoryReport | Heartbeat
# An agent has five workers, and each waits for one such heartbeat at a time.
PROBES_MAX = 8
# Other boots with a node's certificate that are tracked at once.
CONTENDERS_MAX = 16


class AgentSession:
    """``last_message_s`` is the time of the last message, on the loop's clock; ``greeted`` is true
    once the node has accepted the term.

    ``serial`` is the serial number of the agent's certificate.
    """

    def __init__(
        self, node_id: str, hello: Hello, channel: AgentChannel, now_s: float, serial: str = ""
    ) -> None:
        self.node_id = node_id
        self.serial = serial
        self.node_name = hello.node_name
        self.boot_id = hello.boot_id
        self.agent_version = hello.agent_version
        self.channel = channel
        self.last_message_s = now_s
        self.greeted = False
        # The node's date minus the time on the loop's clock, at its last heartbeat.
        self.date_offset_s: float | None = None
        self.sent: dict[str, Desired] = {}
        # The stamps of the node's record copies by VM id; None if its agent stores none.
        self.copies = hello.record_copies
        self.pools: list[Pool] | None = None
        # The keys that the node has or was sent, each with what tells the forms of a key apart.
        self.keys: dict[str, object] = dict.fromkeys(hello.keys)
        self.dirty: dict[str, None] = {}
        self.wake = asyncio.Event()
        self.queries: dict[str, asyncio.Future[bytes]] = {}
        self.displaced = asyncio.Event()
        self.migrations: dict[str, MigrationReport] = {}
        self._contenders: dict[str, float] = {}
        self._reports: dict[str, VmReport] = {}
        self._inventory: InventoryReport | None = None
        self._probes: tuple[Heartbeat, ...] = ()
        self._has_reports = asyncio.Event()

    def note_contender(self, boot_id: str, now_s: float) -> float:
        """Return when another boot first tried to take this session's place."""
        if boot_id not in self._contenders and len(self._contenders) >= CONTENDERS_MAX:
            del self._contenders[next(iter(self._contenders))]
        return self._contenders.setdefault(boot_id, now_s)

    def mark(self, vm_id: str) -> None:
        """Mark a VM as changed, so that its desired state is sent again if it differs."""
        self.dirty[vm_id] = None
        self.wake.set()

    def queue_report(self, message: VmReport | InventoryReport | Heartbeat) -> None:
        """Queue a report of the agent; a newer report on the same VM replaces the older."""
        if isinstance(message, Heartbeat):
            self._probes = (*self._probes, message)[-PROBES_MAX:]
        elif isinstance(message, InventoryReport):
            self._inventory = message
        else:
            self._reports.pop(message.vm_id, None)
            self._reports[message.vm_id] = message
        self._has_reports.set()

    def requeue_reports(self, queued: QueuedReports) -> None:
        """Put reports back that could not be committed, unless a newer one has arrived."""
        if isinstance(queued, InventoryReport):
            self._inventory = self._inventory or queued
        elif not isinstance(queued, Heartbeat):
            for report in queued:
                self._reports.setdefault(report.vm_id, report)
        self._has_reports.set()

    async def next_reports(self) -> QueuedReports:
        """Wait for reports and take them from the queue, oldest first."""
        while not self._reports and self._inventory is None and not self._probes:
            self._has_reports.clear()
            await self._has_reports.wait()
        if self._probes:
            probe, self._probes = self._probes[0], self._probes[1:]
            return probe
        if self._reports:
            vm_ids = list(islice(self._reports, TOGETHER_MAX))
            return tuple(self._reports.pop(vm_id) for vm_id in vm_ids)
        queued, self._inventory = self._inventory, None
        assert queued is not None, "one of the two was there"
        return queued

    def settle_query(self, answer: Answer) -> None:
        waiting = self.queries.get(answer.query_id)
        if waiting is None or waiting.done():
            return
        if answer.problem is None:
            waiting.set_result(answer.data)
        else:
            waiting.set_exception(NodeUnreachable(f"{self.node_name}: {answer.problem.detail}"))

    def fail_queries(self) -> None:
        for query in self.queries.values():
            if not query.done():
                query.set_exception(NodeUnreachable(f"{self.node_name} disconnected"))
