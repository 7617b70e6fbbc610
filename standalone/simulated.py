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
from collections.abc import Callable, Mapping
from pathlib import Path

from msgspec import Struct
from prometheus_client import CollectorRegistry

from agent.simulated.fabric import SimulatedFabric
from controlplane.api.app import build_app
from controlplane.api.server import ApiServer, ApiServerSettings
from controlplane.app import ControlPlane
from controlplane.cell_files import ENCRYPTION_KEYS, CellFiles
from controlplane.commands.node.admission import MakeJoinToken
from controlplane.commands.transaction import Author
from controlplane.config import BootstrapConfig, EncryptionConfig, EnrolmentConfig
from controlplane.encryption import Encryptor
from controlplane.features.alerts.port import Receivers
from controlplane.features.alerts.receivers import ConfiguredReceivers
from controlplane.features.alerts.settings import AlertSettings
from controlplane.features.backups.commands.vaults import EnrolVault
from controlplane.features.backups.simulated import SimulatedVaults
from controlplane.features.ovn.port import Databases
from controlplane.features.ovn.simulated import SimulatedOvn
from controlplane.features.webhooks.port import WebhookTransport
from controlplane.features.webhooks.sink_port import SinkTransport
from controlplane.features.webhooks.sink_transport import NetworkSinks
from controlplane.features.webhooks.webhook_transport import HttpWebhooks
from controlplane.images.download import fetcher
from controlplane.images.files import ImageFolder
from controlplane.images.settings import ImageSettings
from controlplane.issuer import VAULT_LIFETIME, Issuer
from controlplane.pki import end_of
from controlplane.ports.registry import Ports
from controlplane.registry import ROUTES
from controlplane.replica_files import read_bootstrap, read_issuer, read_key_ring
from controlplane.replica_images import ReplicaImagePorts
from controlplane.replica_ports import ReplicaPorts, ReplicaSettings
from controlplane.sessions.grpc_server import AgentServer
from controlplane.sessions.peer_grpc import PeerDialler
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
from shared.runtime.clock import SystemClock
from shared.runtime.executor import ThreadOffload, inline
from shared.runtime.tasks import until_one_ends
from shared.transport.tls import TlsMaterial, load_material
from shared.version import VERSION
from standalone.ports import LOOPBACK, free_ports
from standalone.simulated_node import Plug, run_node
from standalone.simulated_source import add_source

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


async def serve(stop: asyncio.Event, ready: Ready, plugs: Mapping[str, Plug] | None = None) -> None:
    """Run the cluster until ``stop`` is set, then delete all its files.

    ``plugs`` are those of the nodes, by name, for a caller that wants to pull them.
    """
    plugs = plugs or {name: Plug() for name in NODES}
    with tempfile.TemporaryDirectory(prefix="novacron-simulated-") as folder:
        files = CellFiles(Path(folder), SystemClock(), random.SystemRandom())
        files.ensure_cell()
        files.add_replica(REPLICA, LOOPBACK)
        for name in NODES:
            files.add_node(name, LOOPBACK)
        fabric, vaults = SimulatedFabric(), SimulatedVaults(SystemClock())
        fabric.vaults = vaults
        add_source(vaults.reached(VAULT_ADDRESS))
        ovn = SimulatedOvn()
        replica = _Replica(files, vaults, ovn.add_replica(LOOPBACK))
        try:
            await replica.start()
            rng = random.SystemRandom()
            await until_one_ends(
                stop.wait(),
                replica.run(),
                replica.report(ready),
                *(
                    run_node(
                        name,
                        replica.agents_address,
                        _material(files, f"nodes/{name}/agent"),
                        fabric,
                        ovn,
                        SystemClock(),
                        rng,
                        plugs[name],
                    )
                    for name in NODES
                ),
            )
        finally:
            await replica.close()


class _Replica:
    """Runs the control plane with its network servers on a model of etcd."""

    def __init__(self, files: CellFiles, vaults: SimulatedVaults, ovn: Databases) -> None:
        api_port, agents_port = free_ports(2)
        issued = files.root / "replicas" / REPLICA / "controlplane"
        self.agents_address = f"{LOOPBACK}:{agents_port}"
        self._files = files
        self._url = f"https://{LOOPBACK}:{api_port}"
        self._tls = _material(files, str(issued.relative_to(files.root)))
        self._images = ThreadOffload("images")
        self._passwords = ThreadOffload("passwords")
        self._model = ModelEtcd()
        bootstrap = read_bootstrap(
            BootstrapConfig(
                cluster_file=files.root / "cluster.json",
                admin_key_file=files.root / "admin-key.json",
            )
        )
        self._issuer = _issuer(files, bootstrap.cluster.cell, self._tls.ca)
        rng = random.SystemRandom()
        windows = Windows()
        encryptor = read_key_ring(EncryptionConfig(keys=files.root / ENCRYPTION_KEYS))
        metrics = Metrics(CollectorRegistry(), replica=REPLICA, version=VERSION, windows=windows)
        self._ports = ReplicaPorts(
            store=EtcdStore([ModelMember(self._model, 1)], rng),
            history=History(None, inline),
            clock=SystemClock(),
            rng=rng,
            bootstrap=bootstrap,
            offload=inline,
            windows=windows,
            metrics_history=MetricsHistory(windows, PointMemory(), inline, SystemClock()),
            week_files=WeekFiles(PointMemory(), inline),
            metrics=metrics,
            peers=PeerDialler(self._tls),
            settle_memory=_leave_memory,
            images=ReplicaImagePorts(
                ImageFolder(files.root / "images"), self._images, fetcher(IMAGES)
            ),
            issuer=self._issuer,
            encryptor=encryptor,
            hashing=self._passwords,
            vaults=vaults,
            adapters=_adapters(encryptor, ovn),
        )
        self._control_plane = ControlPlane(self._settings(), self._ports)
        self._api = ApiServer(
            build_app(self._control_plane.context(), metrics, ROUTES),
            ApiServerSettings(
                host=LOOPBACK,
                port=api_port,
                certificate=issued.with_suffix(".crt"),
                key=issued.with_suffix(".key"),
            ),
        )
        self._agents = AgentServer(
            self._ports.bootstrap.cluster.cell,
            self._control_plane.agent_sessions,
            self._control_plane.leader_address,
            self._control_plane.telemetry,
            self._control_plane.images.streams,
            self._control_plane.consoles,
            self._control_plane.peers,
            self._control_plane.renew,
        )

    async def start(self) -> None:
        await self._agents.start(self.agents_address, self._tls, self._issuer.agents_ca)

    async def run(self) -> None:
        await until_one_ends(self._control_plane.run(), self._api.run())

    async def close(self) -> None:
        await self._agents.stop()
        await self._ports.store.close()
        await self._model.close()
        await self._ports.history.close()
        self._images.close()
        self._passwords.close()

    async def report(self, ready: Ready) -> None:
        """Call ``ready`` once every node is ready; never returns."""
        await self._api.started()
        while not self._is_ready():  # noqa: ASYNC110 - no single event covers all nodes
            await asyncio.sleep(READY_POLL_S)
        await self._enrol_vault()
        login = Login(self._url, self._files.ca_file, self._files.token_file)
        await asyncio.to_thread(ready, login)
        await asyncio.Event().wait()

    async def _enrol_vault(self) -> None:
        """Let the simulated vault join, as a machine with a token does."""
        context = self._control_plane.context()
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

    def _is_ready(self) -> bool:
        agent_sessions, state = self._control_plane.agent_sessions(), self._control_plane.state
        ids = [state.node_id_by_name(name) for name in NODES]
        return agent_sessions is not None and all(
            each is not None and agent_sessions.trusts(each) for each in ids
        )

    def _settings(self) -> ReplicaSettings:
        return ReplicaSettings(
            name=REPLICA,
            incarnation=uuid.uuid4().hex,
            url=self._url,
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
