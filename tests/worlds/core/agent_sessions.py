"""Shares the fixtures of ``tests/unit/core/sessions/test_agent_sessions.py``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, cast

from controlplane.commands.transaction import Command
from controlplane.commands.vm.attempts import BindVm, PermitStart
from controlplane.commands.vm.vms import CreateVm
from controlplane.sessions.agent_sessions import AgentSessions, AgentSessionSettings
from controlplane.store.applier import Applier
from shared.messages.protocol import (
    Hello,
    ImageProgress,
    InSync,
    MigrationProgress,
    TermAccepted,
    VmReport,
    Welcome,
)
from shared.model import ObservedPower, Term
from shared.transport.tls import Identity, ProcessRole
from tests.worlds.agent.pipes import PipeEnd, pipe
from tests.worlds.core.world import INVENTORY, LEADER, USER, no_check, spec
from tests.worlds.store.applier import Writer, writer

A_WHILE_S = 1.0


class Site:
    """A hub of one term, and what the tests do to it."""

    def __init__(self, writer: Writer) -> None:
        self.writer = writer
        self.state = writer.state
        self.applier: Applier = writer.applier
        self.progress: list[MigrationProgress | ImageProgress] = []
        self.replicas = {"r1": "192.0.2.10:8444", "r2": "192.0.2.11:8444"}
        self.agent_sessions = AgentSessions(
            self.applier,
            self.state,
            "cluster-1",
            AgentSessionSettings(),
            writer.applier._ids,
            self.progress.append,
            lambda: dict(self.replicas),
        )
        self.serving: list[asyncio.Future[None]] = []

    def dial(self, name: str = "n1") -> PipeEnd:
        ours, theirs = pipe()
        identity = Identity(role=ProcessRole.AGENT, name=name, cell="abc123")
        self.serving.append(
            asyncio.ensure_future(self.agent_sessions.serve(cast(Any, theirs), identity))
        )
        return ours

    async def joined(self, *reports: VmReport, **hello: Any) -> PipeEnd:
        """Return the stream of an agent that was greeted, up to the mark."""
        stream = self.dial()
        await stream.send(a_hello(domains=reports, **hello))
        welcome = await stream.expect(Welcome)
        await stream.send(TermAccepted(term=welcome.term))
        return stream

    async def submit(self, command: Command[Any]) -> Any:
        return await self.applier.submit(command)

    @property
    def node_id(self) -> str:
        found = self.state.node_id_by_name("n1")
        assert found is not None
        return found

    async def permitted_vm(self, name: str = "web-1") -> str:
        """Return a VM that is bound to n1 and has a start permit."""
        await self.submit(CreateVm(name=name, tenant="default", labels={}, spec=spec(), by=USER))
        vm_id = self.state.vm_id_by_name("default", name)
        assert vm_id is not None
        await self.submit(BindVm(vm_id=vm_id, node_id=self.node_id, by=LEADER, check=no_check))
        await self.submit(PermitStart(vm_id=vm_id, by=LEADER, check=no_check))
        return vm_id

    def seen(self, vm_id: str) -> ObservedPower:
        return self.state.vms[vm_id].record.status.power_seen


def a_hello(**changes: Any) -> Hello:
    fields: dict[str, Any] = {
        "node_name": "n1",
        "boot_id": "boot-1",
        "incarnation": "i1",
        "address": "192.0.2.1",
        "agent_version": "0.1.0",
        "highest_term": Term(0, 0),
        "inventory": INVENTORY,
        "domains": (),
    }
    return Hello(**{**fields, **changes})


async def greeted(it: Site, name: str) -> PipeEnd:
    """Return the stream of an agent that has been told of all its VMs."""
    stream = it.dial(name)
    await stream.send(a_hello(node_name=name))
    welcome = await stream.expect(Welcome)
    await stream.send(TermAccepted(term=welcome.term))
    await stream.expect(InSync)
    return stream


def a_report(vm_id: str, power: ObservedPower, generation: int = 1) -> VmReport:
    return VmReport(vm_id=vm_id, generation=generation, power=power, permit_used=True)


@asynccontextmanager
async def site() -> AsyncIterator[Site]:
    async with writer() as made:
        it = Site(made)
        try:
            yield it
        finally:
            for serving in it.serving:
                serving.cancel()
            ends = await asyncio.gather(*it.serving, return_exceptions=True)
            assert all(end is None or isinstance(end, asyncio.CancelledError) for end in ends)
