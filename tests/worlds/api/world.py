"""A replica's API over a cluster in memory: real services, commands and history, no etcd.

``submit`` decides a command on a draft and applies it, as the leader's applier does.
"""

from __future__ import annotations

import functools
import random
from collections.abc import AsyncGenerator, Callable
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar, cast

import httpx
from msgspec.structs import replace
from prometheus_client import CollectorRegistry
from starlette.applications import Starlette

from controlplane.api.app import build_app
from controlplane.commands.cluster.cluster import BootstrapCluster
from controlplane.commands.node.nodes import JoinNode, SetNodeState
from controlplane.commands.transaction import Author, Command, Transaction
from controlplane.commands.vm.attempts import BindVm, PermitStart
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.commands.vm.reports import ObserveVm
from controlplane.crypto.encryption import KEY_BYTES, KeyRing
from controlplane.crypto.issuer import Issuer, Trust
from controlplane.crypto.pki import make_authority, new_key
from controlplane.crypto.tokens import Token, digest
from controlplane.features.backups.simulated import SimulatedVaults
from controlplane.features.clouds.simulated import SimulatedCloud
from controlplane.features.exports.port import VaultDisks
from controlplane.features.sign_on.providers import Providers
from controlplane.images.contents import ImageContents
from controlplane.images.settings import ImageSettings
from controlplane.images.sources import ImageSources
from controlplane.registry import default_ports
from controlplane.scheduler.request import SchedulerSettings
from controlplane.services.console_tickets import ConsoleTickets
from controlplane.services.context import Consoles, Context, Leadership
from controlplane.services.key_uses import KeyUses
from controlplane.services.passwords import Passwords
from controlplane.services.refusals import Refusals
from controlplane.services.snapshot_cache import Snapshots
from controlplane.sessions.console_streams import ConsoleStreams
from controlplane.state.cluster_state import ClusterState
from controlplane.store import keys
from controlplane.store.applier import apply_writes
from controlplane.store.history import History
from controlplane.store.port import KeyValue, Listing, MemberStatus, Room, Store
from controlplane.store.space import Repaired
from controlplane.telemetry.exporter import Metrics
from controlplane.telemetry.progress import ProgressBoard
from controlplane.telemetry.windows import Windows
from shared.errors import NodeUnreachable
from shared.messages.deleted import MarkResult
from shared.messages.foreign_domains import ForeignDomain, ForeignDomains
from shared.messages.hardware import HardwareReport
from shared.messages.protocol import VmReport
from shared.messages.queries import KsmReport, Query, QueryKind
from shared.model import NodeState, ObservedPower
from shared.parts.audit import ChainEnd
from shared.parts.cluster.settings import RequestLimits
from shared.parts.guests import GuestAnswer, GuestFacts
from shared.parts.inventory import CpuFacts, Inventory, PoolFacts, VersionFacts
from shared.providers import port as clouds
from shared.records.cluster import Cluster
from shared.records.coordination import Applied, Replica
from shared.records.identity import ApiKey
from shared.runtime.clock import SystemClock
from shared.runtime.codec import pack
from shared.runtime.executor import inline
from shared.runtime.ids import IdSource
from shared.version import VERSION
from tests.sign_on.own_provider import OwnProvider
from tests.sim.components.image_disk import ImageDisk
from tests.sim.components.web import Web
from tests.worlds.api.pools import PoolNodes
from tests.worlds.api.routes import RoutesOnDemand
from tests.worlds.core.lone_replica import NO_TICKETS, own_reads

Result = TypeVar("Result")

CELL = "abc123"
BORN = datetime(2026, 11, 1, 12, 0, tzinfo=UTC)
SYSTEM = Author("system")
SECRET = "s" * 52
HIGHEST_LIMITS = RequestLimits(per_second=1_000_000, at_once=1_000_000)
SPEC: dict[str, Any] = {
    "vcpus": 1,
    "memory_mib": 64,
    "boot": {"kernel": "tiny-kernel", "initrd": "tiny-initrd"},
}


class SteppedClock:
    """A clock that a test moves; each look takes a millisecond, so that ids have an order."""

    def __init__(self) -> None:
        self.at = BORN

    def now(self) -> datetime:
        self.at += timedelta(milliseconds=1)
        return self.at

    def boottime_s(self) -> float:
        return (self.at - BORN).total_seconds()


class OneMember:
    """As much of a store as the API asks of it: the cluster's record and the commit marker."""

    def __init__(self, state: ClusterState, audit: Callable[[], ChainEnd | None]) -> None:
        self._state = state
        self._audit = audit

    async def get(self, key: str) -> KeyValue:
        assert key == keys.COMMIT_MARKER
        marker = Applied(group="group-1", seq=self._state.last_seq, audit=self._audit())
        return KeyValue(key, pack(marker), 1, 1)

    async def scan(self, prefix: str) -> AsyncGenerator[Listing]:
        record = pack(self._state.cluster())
        yield Listing(self._state.revision, (KeyValue(keys.CLUSTER, record, 1, 1),), 1)

    async def members(self) -> tuple[MemberStatus, ...]:
        return (
            MemberStatus(
                endpoint="127.0.0.1:2379",
                reachable=True,
                version="3.4.23",
                is_leader=True,
                db_size_bytes=4096,
                alarms=("NOSPACE",),
            ),
        )


@functools.cache
def an_issuer(cell: str = CELL) -> Issuer:
    """Return an issuer of the cell, with CAs made for these tests."""
    clock = SystemClock()
    ca, agents, qemu = (
        make_authority(title, new_key(), clock.now()) for title in ("cell", "agents", "QEMUs")
    )
    trust = Trust(*(each.certificate_pem() for each in (ca, agents, qemu)))
    return Issuer(cell, agents, qemu, trust, timedelta(days=7), clock)


class HandSpace:
    """Room in the store, as a test says."""

    def __init__(self) -> None:
        self.room = Room.ENOUGH
        self.detail = "1% of the store's quota is in use"
        self.repairs = 0

    async def repair(self) -> Repaired:
        self.repairs += 1
        self.room = Room.ENOUGH
        return Repaired(before_bytes=8192, after_bytes=4096, skipped=())


class World:
    """One replica that leads, with an admin's token."""

    def __init__(self, clock: SteppedClock | None = None, cell: str = CELL) -> None:
        self.clock = clock or SteppedClock()
        self.rng = random.Random(1)
        self.ids = IdSource(cell, self.clock, self.rng)
        self.state = ClusterState()
        self.audit: ChainEnd | None = None
        self.history = History(None, inline)
        self.windows = Windows()
        self.progress = ProgressBoard(self.clock)
        self.replicas: tuple[Replica, ...] = (REPLICA,)
        self.agents: dict[str, str] = {}
        self.leadership = Leadership("r1", "https://127.0.0.1:8443", "1.7", BORN)
        self.space = HandSpace()
        self.is_current = True
        self.images = ImageDisk()
        self.web, self.pools = Web(), PoolNodes()
        self.vaults = SimulatedVaults(self.clock)
        self.provider = OwnProvider(self.clock)
        self.console = b"guest says hello\n"
        self.foreign_domains: tuple[ForeignDomain, ...] = ()
        self.asked: list[tuple[str, Query]] = []
        self.token = str(Token(self.ids.new("key"), SECRET))
        self.apply(
            BootstrapCluster(
                cluster=Cluster(id=self.ids.new("cluster"), cell=cell, epoch=1, created_at=BORN),
                admin_key=self.key(self.token.split("_")[1]),
                by=SYSTEM,
            )
        )
        self.metrics = Metrics(
            CollectorRegistry(), replica="r1", version="0.1.0", windows=self.windows
        )
        self.consoles = ConsoleStreams(self.state, self.ask, "r1:8444")
        self.context = Context(
            state=self.state,
            execute=self.submit,
            ask=self.ask,
            history=self.history,
            figures=own_reads(self.windows, self.clock),
            progress=self.progress,
            store=cast(Store, OneMember(self.state, lambda: self.audit)),
            space=self.space,
            clock=self.clock,
            file_scheduler=SchedulerSettings(),
            file_migrations=MigrationLimits(),
            leadership=lambda: self.leadership,
            replicas=lambda: self.replicas,
            agents=lambda: self.agents,
            offload=inline,
            version="0.1.0",
            new_id=self.ids.new,
            consoles=Consoles(
                ConsoleTickets(), self.consoles.open, "https://r1:8443", NO_TICKETS.redeem
            ),
            issuer=an_issuer() if cell == CELL else an_issuer(cell),
            encryptor=KeyRing([bytes(KEY_BYTES)]),
            replica="r1",
            images=ImageContents(self.images, inline, ImageSettings()),
            sources=ImageSources(ImageSettings(), self.web.fetch),
            is_current=lambda: self.is_current,
            passwords=Passwords(inline, self.clock),
            key_uses=KeyUses(),
            refusals=Refusals(),
            snapshots=Snapshots(self.state, SchedulerSettings()),
            ports=default_ports(),
            vaults=self.vaults,
        )
        self._set_adapters()

    def _set_adapters(self) -> None:
        ports, ring = self.context.ports, KeyRing([bytes(KEY_BYTES)])
        ports[clouds.Providers] = self.cloud = SimulatedCloud()
        ports[VaultDisks] = self.vaults
        ports[Providers] = Providers(self.provider, self.clock, ring)

    def app(self) -> Starlette:
        return build_app(self.context, self.metrics, RoutesOnDemand())

    def client(self, *, token: str | None = "") -> httpx.AsyncClient:
        """Return a client that authenticates as the admin, with a token, or not at all (None)."""
        headers = {} if token is None else {"Authorization": f"Bearer {token or self.token}"}
        transport = httpx.ASGITransport(app=self.app())
        return httpx.AsyncClient(transport=transport, base_url="https://api", headers=headers)

    async def call(self, request: str, body: Any = None, status: int = 0, **headers: str) -> Any:
        """Send a request such as ``POST vms``, and return the body of the expected answer."""
        method, path = request.split()
        async with self.client() as client:
            answer = await client.request(method, f"/api/v1/{path}", json=body, headers=headers)
        assert answer.status_code == status or (answer.is_success and not status), answer.text
        return answer.json() if answer.content else None

    async def errors(self, request: str, body: Any) -> dict[str, str]:
        refused = await self.call(request, body, 422)
        return {error["pointer"]: error["code"] for error in refused["errors"]}

    def limit_requests(self, limits: RequestLimits = HIGHEST_LIMITS) -> None:
        """Set the limits on requests; by default so that a test of many requests never waits."""
        (stored,) = self.state.all_of(Cluster)
        self.state.put(replace(stored.record, requests=limits), stored.revision)

    def key(self, key_id: str, **changes: Any) -> ApiKey:
        fields: dict[str, Any] = {
            "id": key_id,
            "sha256": digest(SECRET),
            "principal": "admin",
            "role": "admin",
            "created_at": BORN,
        }
        return ApiKey(**{**fields, **changes})

    def apply(self, command: Command[Result]) -> Result:
        transaction = Transaction(self.state, self.ids, self.clock.now())
        decided = command.decide(transaction)
        sealed = transaction.prepare(self.state.last_seq, self.audit)
        self.audit = sealed.audit
        if sealed:
            revision = self.state.revision + 1
            apply_writes(self.state, sealed.changes, sealed.history, sealed.trimmed, revision)
        return decided

    async def submit(self, command: Command[Result]) -> Result:
        return self.apply(command)

    async def ask(self, node_id: str, query: Query) -> bytes:
        if self.state.nodes[node_id].record.state is not NodeState.READY:
            raise NodeUnreachable(f"node {node_id} is not heard")
        self.asked.append((node_id, query))
        if query.kind is QueryKind.FOREIGN_DOMAINS:
            return pack(ForeignDomains(self.foreign_domains))
        if query.kind is QueryKind.POOL:
            return self.pools.answer(self.state.nodes[node_id].record.name, query.payload)
        if query.kind is QueryKind.HARDWARE:
            return pack(HardwareReport(boot_id="boot-1"))
        if query.kind is QueryKind.KSM:
            return pack(KsmReport())
        if query.kind is QueryKind.DELETED:
            return pack(MarkResult())
        if query.kind is QueryKind.GUEST:
            return pack(GuestAnswer(facts=GuestFacts(hostname="guest")))
        return self.console

    def join(self, name: str, **changes: Any) -> str:
        node_id = self.apply(
            JoinNode(
                name=name,
                address="10.0.0.1",
                boot_id=f"boot-{name}",
                labels={"zone": "a"},
                inventory=inventory(**changes),
                foreign_domains=(),
                by=SYSTEM,
            )
        )
        self.apply(SetNodeState(node_id=node_id, state=NodeState.READY, by=SYSTEM))
        return node_id

    def run(self, vm_id: str, node_id: str) -> None:
        """Bring a VM that waits for a node to run there."""
        self.apply(BindVm(vm_id=vm_id, node_id=node_id, by=SYSTEM, check=lambda *_: None))
        generation = self.apply(PermitStart(vm_id=vm_id, by=SYSTEM, check=lambda *_: None))
        report = VmReport(
            vm_id=vm_id, generation=generation, power=ObservedPower.RUNNING, permit_used=True
        )
        self.apply(ObserveVm(node_id=node_id, report=report, by=SYSTEM))

    async def trim_history(self) -> None:
        """Move all history from memory to SQLite, as the trimmer does."""
        await self.history.append(list(self.state.history.values()))
        for seq in list(self.state.history):
            self.state.remove_history(seq)


REPLICA = Replica(
    name="r1",
    incarnation="i1",
    url="https://127.0.0.1:8443",
    agent_address="127.0.0.1:8444",
    version="0.1.0",
    started_at=BORN,
)


def inventory(**changes: Any) -> Inventory:
    changes.setdefault("copies_directly", True)
    fields: dict[str, Any] = {
        "cpus": 4,
        "memory_mib": 4096,
        "cpu": CpuFacts(model="qemu64"),
        "pools": (PoolFacts(name="default", capacity_gib=100, free_gib=90),),
        "networks": ("lan",),
        "artefacts": ("tiny-initrd", "tiny-kernel"),
        "versions": VersionFacts(agent=VERSION, libvirt="9.0.0", qemu="7.2", kernel="6.1"),
    }
    return Inventory(**{**fields, **changes})


def new_vm(name: str = "web-1", **spec: Any) -> dict[str, Any]:
    return {"name": name, "labels": {"tier": "gold"}, "spec": {**SPEC, **spec}}
