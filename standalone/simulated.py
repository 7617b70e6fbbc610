"""Runs a cluster of simulated nodes in this process, with a real HTTPS API on the loopback.

Control plane and agents run their normal code and communicate over gRPC and TLS; etcd is an
in-memory model, and guests and OVN are simulated. Certificates and token come from the code of
``novacron init``, in a temporary directory that is deleted at the end.
"""

from __future__ import annotations

import asyncio
import random
import tempfile
import uuid
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from pathlib import Path

import msgspec
from msgspec import Struct
from prometheus_client import CollectorRegistry

from agent.simulated.fabric import SimulatedFabric
from controlplane.admin.cell_files import ENCRYPTION_KEYS, CellFiles, ClusterFile
from controlplane.api.app import build_app
from controlplane.api.server import ApiServer, ApiServerSettings
from controlplane.app import ControlPlane
from controlplane.commands.node.admission import MakeJoinToken
from controlplane.commands.transaction import Author
from controlplane.crypto.encryption import Encryptor
from controlplane.crypto.issuer import VAULT_LIFETIME, Issuer
from controlplane.crypto.pki import end_of
from controlplane.features.alerts.port import Receivers
from controlplane.features.alerts.receivers import ConfiguredReceivers
from controlplane.features.alerts.settings import AlertSettings
from controlplane.features.backups.commands.vaults import EnrolVault
from controlplane.features.backups.simulated import SimulatedVaults
from controlplane.features.exports.port import VaultDisks
from controlplane.features.federation.index.slot import IndexSlot
from controlplane.features.ovn.port import Databases
from controlplane.features.ovn.simulated import SimulatedOvn
from controlplane.features.webhooks.port import WebhookTransport
from controlplane.features.webhooks.sink_port import SinkTransport
from controlplane.features.webhooks.sink_transport import NetworkSinks
from controlplane.features.webhooks.webhook_transport import HttpWebhooks
from controlplane.images.download import fetcher
from controlplane.images.files import ImageFolder
from controlplane.images.settings import ImageSettings
from controlplane.outbound.cells.port import CellCalls
from controlplane.outbound.cells.tls_cells import TlsCells
from controlplane.ports.registry import Ports
from controlplane.power.port import NoPowerDevices, PowerSwitch
from controlplane.replica.images import ReplicaImagePorts
from controlplane.replica.ports import Bootstrap, ReplicaPorts, ReplicaSettings
from controlplane.sessions.grpc_server import AgentServer
from controlplane.sessions.peer_grpc import PeerDialler
from controlplane.startup.config import BootstrapConfig, EncryptionConfig, EnrolmentConfig
from controlplane.startup.replica_files import (
    index_file,
    read_bootstrap,
    read_issuer,
    read_key_ring,
)
from controlplane.store.etcd_pool import EtcdStore
from controlplane.store.history import History
from controlplane.store.model_etcd import ModelEtcd
from controlplane.store.model_member import ModelMember
from controlplane.telemetry.cpu_week import WeekFiles
from controlplane.telemetry.exporter import Metrics
from controlplane.telemetry.metrics_history import MetricsHistory
from controlplane.telemetry.point_files import PointMemory
from controlplane.telemetry.windows import Windows
from shared.messages.vault import VAULT_PORT
from shared.runtime.clock import Clock, SystemClock
from shared.runtime.executor import ThreadOffload, inline
from shared.runtime.ids import IdSource
from shared.runtime.tasks import until_one_ends
from shared.transport.tls import TlsMaterial, load_material
from shared.version import VERSION
from standalone.ports import LOOPBACK, free_ports
from standalone.simulated_node import Plug, SimulatedNode, run_node
from standalone.simulated_publisher import with_simulated_publishers
from standalone.simulated_source import add_source, add_vcenter

REPLICA = "replica-1"
NODES = ("n1", "n2", "n3")
VAULT = "v1"
VAULT_ADDRESS = f"{LOOPBACK}:{VAULT_PORT}"
# Small limits, because each node's copy of an image is in this process's memory.
IMAGES = ImageSettings(size_gib_max=0.125, keep_free_gib=0.25)
READY_POLL_S = 0.05


class Login(Struct, frozen=True):
    """The API's URL and the files needed to log in."""

    url: str
    ca_file: Path
    token_file: Path


# Called once every node is ready, in a thread, so that it may use the API.
Ready = Callable[[Login], None]


class ClusterSetup(Struct, frozen=True, kw_only=True):
    """What differs between simulated clusters.

    The cell id and the API's port are random unless they are set. ``adapters`` override the
    features' ports. ``populate`` runs once all nodes are ready, before the cluster counts as ready.
    ``tasks`` run as long as the cluster.
    """

    nodes: tuple[SimulatedNode, ...]
    clock: Clock = SystemClock()
    cell: str = ""
    api_port: int = 0
    power: PowerSwitch = NoPowerDevices()
    adapters: Ports = Ports()
    populate: Callable[[SimulatedCluster], Awaitable[None]] | None = None
    tasks: tuple[Callable[[SimulatedCluster], Coroutine[None, None, None]], ...] = ()


async def serve(stop: asyncio.Event, ready: Ready, plugs: Mapping[str, Plug] | None = None) -> None:
    """Run an empty cluster of three nodes until ``stop`` is set.

    ``plugs`` are those of the nodes, by name, for a caller that wants to pull them.
    """
    plugs = plugs or {name: Plug() for name in NODES}
    nodes = tuple(SimulatedNode(name=name, plug=plugs[name]) for name in NODES)
    await serve_cluster(ClusterSetup(nodes=nodes), stop, ready)


async def serve_cluster(setup: ClusterSetup, stop: asyncio.Event, ready: Ready) -> None:
    """Run a cluster until ``stop`` is set, then delete all its files."""
    with tempfile.TemporaryDirectory(prefix="novacron-simulated-") as folder:
        cluster = SimulatedCluster(setup, _create_files(setup, Path(folder)))
        try:
            await cluster.start()
            await until_one_ends(stop.wait(), cluster.run(), cluster.report(ready))
        finally:
            await cluster.close()


def _create_files(setup: ClusterSetup, root: Path) -> CellFiles:
    clock, rng = setup.clock, random.SystemRandom()
    if cell := setup.cell:
        identity = ClusterFile(IdSource(cell, clock, rng).new("cluster"), cell, clock.now())
        (root / "cluster.json").write_bytes(msgspec.json.encode(identity))
    files = CellFiles(root, clock, rng)
    files.ensure_cell()
    files.add_replica(REPLICA, LOOPBACK)
    for node in setup.nodes:
        files.add_node(node.name, LOOPBACK)
    return files


class SimulatedCluster:
    """Runs one replica with its network servers on a model of etcd, the nodes, and a vault."""

    def __init__(self, setup: ClusterSetup, files: CellFiles) -> None:
        free_port, agents_port = free_ports(2)
        api_port = setup.api_port or free_port
        issued = files.root / "replicas" / REPLICA / "controlplane"
        self.agents_address = f"{LOOPBACK}:{agents_port}"
        self._files = files
        self._setup = setup
        self.login = Login(f"https://{LOOPBACK}:{api_port}", files.ca_file, files.token_file)
        self._tls = _material(files, str(issued.relative_to(files.root)))
        self._images = ThreadOffload("images")
        self._passwords = ThreadOffload("passwords")
        self._model = ModelEtcd()
        self._ovn = SimulatedOvn()
        self._cells = TlsCells()
        self.fabric = SimulatedFabric()
        self.point_files = PointMemory()
        bootstrap = read_bootstrap(
            BootstrapConfig(
                cluster_file=files.root / "cluster.json",
                admin_key_file=files.root / "admin-key.json",
            )
        )
        self._issuer = _issuer(files, bootstrap.cluster.cell, self._tls.ca)
        self.ports = self._replica_ports(bootstrap)
        self.control_plane = ControlPlane(self._settings(), self.ports)
        replica = self.control_plane
        self.app = build_app(replica.context(), self.ports.metrics, replica.features)
        self._api = ApiServer(
            self.app,
            ApiServerSettings(
                host=LOOPBACK,
                port=api_port,
                certificate=issued.with_suffix(".crt"),
                key=issued.with_suffix(".key"),
            ),
        )
        self._agents = AgentServer(
            self.ports.bootstrap.cluster.cell,
            self.control_plane.agent_sessions,
            self.control_plane.leader_address,
            self.control_plane.telemetry,
            self.control_plane.images.streams,
            self.control_plane.consoles,
            self.control_plane.peers,
            self.control_plane.renew,
        )

    def _replica_ports(self, bootstrap: Bootstrap) -> ReplicaPorts:
        root, clock = self._files.root, self._setup.clock
        rng, windows = random.SystemRandom(), Windows()
        encryptor = read_key_ring(EncryptionConfig(keys=root / ENCRYPTION_KEYS))
        self.fabric.vaults = self.vaults = vaults = SimulatedVaults(clock)
        add_source(vaults.reached(VAULT_ADDRESS))
        add_vcenter(vaults.reached(VAULT_ADDRESS))
        adapters = _adapters(encryptor, self._ovn.add_replica(LOOPBACK))
        adapters[CellCalls] = self._cells
        adapters[VaultDisks] = vaults
        adapters[IndexSlot] = IndexSlot(index_file(root))
        return ReplicaPorts(
            store=EtcdStore([ModelMember(self._model, 1)], rng),
            history=History(None, inline),
            clock=clock,
            rng=rng,
            bootstrap=bootstrap,
            offload=inline,
            windows=windows,
            metrics_history=MetricsHistory(windows, self.point_files, inline, clock),
            week_files=WeekFiles(PointMemory(), inline),
            metrics=Metrics(CollectorRegistry(), replica=REPLICA, version=VERSION, windows=windows),
            peers=PeerDialler(self._tls),
            settle_memory=_leave_memory,
            images=ReplicaImagePorts(
                ImageFolder(root / "images"),
                self._images,
                with_simulated_publishers(fetcher(IMAGES)),
            ),
            issuer=self._issuer,
            encryptor=encryptor,
            power=self._setup.power,
            hashing=self._passwords,
            vaults=vaults,
            adapters=Ports(adapters, self._setup.adapters),
        )

    async def start(self) -> None:
        await self._agents.start(self.agents_address, self._tls, self._issuer.agents_ca)

    async def run(self) -> None:
        nodes = map(self._run_node, self._setup.nodes)
        tasks = (task(self) for task in self._setup.tasks)
        await until_one_ends(self.control_plane.run(), self._api.run(), *nodes, *tasks)

    async def _run_node(self, node: SimulatedNode) -> None:
        # An agent that finds no leader backs off for up to a second.
        while self.control_plane.agent_sessions() is None:  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(READY_POLL_S)
        tls, ports = _material(self._files, f"nodes/{node.name}/agent"), self.ports
        await run_node(
            node, self.agents_address, tls, self.fabric, self._ovn, ports.clock, ports.rng
        )

    async def close(self) -> None:
        self._cells.close()
        await self._agents.stop()
        await self.ports.store.close()
        await self._model.close()
        await self.ports.history.close()
        self._images.close()
        self._passwords.close()

    async def report(self, ready: Ready) -> None:
        """Call ``ready`` once every node is ready; never returns."""
        await self._api.started()
        while not self.is_ready():  # noqa: ASYNC110 - no single event covers all nodes
            await asyncio.sleep(READY_POLL_S)
        await self._enrol_vault()
        if self._setup.populate is not None:
            await self._setup.populate(self)
        await asyncio.to_thread(ready, self.login)
        await asyncio.Event().wait()

    async def _enrol_vault(self) -> None:
        """Let the simulated vault join, as a machine with a token does."""
        context = self.control_plane.context()
        token = MakeJoinToken(
            id=context.new_id("join"),
            sha256="",
            nodes=(),
            vault=VAULT,
            needs_approval=False,
            lifetime_s=60.0,
            by=Author("novacron up"),
        )
        vault = EnrolVault(
            token_id=await context.execute(token),
            name=VAULT,
            address=VAULT_ADDRESS,
            key_sha256="",
            serial="",
            expires_at=context.clock.now() + VAULT_LIFETIME,
        )
        await context.execute(vault)

    def is_ready(self) -> bool:
        agent_sessions, state = self.control_plane.agent_sessions(), self.control_plane.state
        ids = [state.node_id_by_name(node.name) for node in self._setup.nodes]
        return agent_sessions is not None and all(
            each is not None and agent_sessions.trusts(each) for each in ids
        )

    def _settings(self) -> ReplicaSettings:
        return ReplicaSettings(
            name=REPLICA,
            incarnation=uuid.uuid4().hex,
            url=self.login.url,
            agent_address=self.agents_address,
            version=VERSION,
            images=IMAGES,
            certificate_ends_at=end_of(self._tls.certificate),
        )


def _material(files: CellFiles, stem: str) -> TlsMaterial:
    return load_material(files.ca_file, files.root / f"{stem}.crt", files.root / f"{stem}.key")


def _issuer(files: CellFiles, cell: str, ca: bytes) -> Issuer:
    config = EnrolmentConfig(
        agents_ca=files.root / "agents-ca.crt",
        agents_ca_key=files.root / "agents-ca.key",
        qemu_ca=files.root / "qemu-ca.crt",
        qemu_ca_key=files.root / "qemu-ca.key",
    )
    issuer = read_issuer(config, cell, ca, SystemClock())
    assert issuer is not None, "the configuration names the issuer's files"
    return issuer


def _leave_memory() -> None:
    """Skip freezing the garbage collector's objects: the agents in this process change them."""


def _adapters(encryptor: Encryptor | None, ovn: Databases) -> Ports:
    ports = Ports()
    ports[Receivers] = ConfiguredReceivers(AlertSettings(), encryptor, SystemClock())
    ports[WebhookTransport] = HttpWebhooks(AlertSettings(), SystemClock())
    ports[SinkTransport] = NetworkSinks(AlertSettings())
    ports[Databases] = ovn
    return ports
