"""Processes of the previous release: a replica and an agent, wired to the same world.

They run their own code (``previous.py``), and are wired as it was at its release. Disk, etcd,
libvirt, relays and the network are the present ones, behind ports that translate; what goes over
streams are bytes, as ever.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from agent.app import AgentPorts
from agent.inventory import NodeFacts
from controlplane.sessions.peer_messages import PEER_METHOD
from controlplane.store.history import History
from controlplane.telemetry.point_files import PointFiles
from shared.errors import Disconnected, NotFound, NovacronError
from shared.messages.consoles import CONSOLE_METHOD
from shared.messages.protocol import SESSION_METHOD
from shared.messages.telemetry import TELEMETRY_METHOD
from shared.records.images import IMAGE_METHOD
from shared.runtime.executor import Offload, inline
from tests.previous_release import VERSION
from tests.sim.components.encryptor import PlainEncryptor
from tests.sim.components.etcd_link import EtcdLink
from tests.sim.components.network import Serve, Stream
from tests.sim.components.peer_port import PeersOfProcess
from tests.sim.components.power import PowerOfProcess
from tests.sim.components.process import Process
from tests.sim.components.vault_port import VaultsOfProcess
from tests.sim.previous import Translated, load, to_previous

if TYPE_CHECKING:
    from tests.sim.cluster import SimCluster
    from tests.sim.components.replica import SimReplica


def make_replica(
    cluster: SimCluster,
    replica: SimReplica,
    process: Process,
    disk: tuple[History, Offload, PointFiles],
    rng: random.Random,
) -> tuple[Any, Any]:
    """Return its ``ControlPlane`` and its ``EtcdStore``."""
    parts = load("controlplane.replica_ports")
    windows = load("controlplane.telemetry.windows").Windows()
    links = [Translated(EtcdLink(cluster.network, process, each)) for each in cluster.etcd.members]
    store = load("controlplane.store.etcd_pool").EtcdStore(
        links, rng, to_previous(cluster.settings.store)
    )
    answers = load("controlplane.sessions.peer_messages").PeerAnswer
    past, offload, points = disk
    name = replica.name
    clock = cluster.clock_of(name)
    ports = parts.ReplicaPorts(
        store=store,
        history=_history(past, offload),
        clock=clock,
        rng=rng,
        bootstrap=to_previous(cluster.bootstrap),
        offload=inline,
        windows=windows,
        metrics_history=load("controlplane.telemetry.metrics_history").MetricsHistory(
            windows, points, process.offload, clock
        ),
        week_files=load("controlplane.telemetry.cpu_week").WeekFiles(
            replica.cpu_week, process.offload
        ),
        metrics=load("controlplane.telemetry.exporter").unscraped_metrics(windows),
        peers=PeersOfProcess(cluster.network, process, answers),
        settle_memory=lambda: None,
        images=load("controlplane.replica_images").ReplicaImagePorts(
            Translated(replica.images), process.offload, cluster.web.fetch
        ),
        encryptor=Translated(PlainEncryptor()),
        power=Translated(PowerOfProcess(cluster, process)),
        vaults=Translated(VaultsOfProcess(cluster.network, process, cluster.vaults)),
        adapters=_adapters(cluster, replica, process),
    )
    process.at_death(replica.ovn.kill)
    settings = parts.ReplicaSettings(
        name=name,
        incarnation=process.incarnation,
        url=f"https://{name}:8443",
        agent_address=replica.address,
        version=VERSION,
        election=to_previous(cluster.settings.election),
        sessions=to_previous(cluster.settings.sessions),
        exchange_period_s=cluster.settings.exchange_period_s,
        comparison_period_s=cluster.settings.comparison_period_s,
    )
    return load("controlplane.app").ControlPlane(settings, ports), store


def _adapters(cluster: SimCluster, replica: SimReplica, process: Process) -> Any:
    def of(module: str) -> Any:
        return load(f"controlplane.features.{module}")

    ports = load("controlplane.ports.registry").Ports()
    ports[of("alerts.port").Receivers] = Translated(cluster.receivers)
    ports[of("webhooks.port").WebhookTransport] = Translated(cluster.webhooks)
    ports[of("ovn.port").Databases] = Translated(replica.ovn)
    ports[of("sign_on.port").ProviderTransport] = Translated(cluster.providers)
    ports[of("clouds.port").Providers] = Translated(cluster.cloud)
    storage = of("ledger.files").LedgerStorage
    ports[storage] = storage(replica.ledger_files, process.offload)
    ports[of("ledger.times").LedgerTimes] = to_previous(cluster.settings.ledger)
    return ports


def replica_kinds() -> dict[str, Any]:
    """Return what such a replica takes the messages of each method for."""
    return {
        SESSION_METHOD: load("shared.messages.protocol").AgentMessage,
        TELEMETRY_METHOD: load("shared.messages.telemetry").TelemetryMessage,
        IMAGE_METHOD: load("shared.records.images").ImageRequest,
        CONSOLE_METHOD: load("shared.messages.consoles").FromGuest,
        PEER_METHOD: load("controlplane.sessions.peer_messages").PeerRequest,
    }


def serve_as(control_plane: Any, cell: str) -> Serve:
    """Return what its controlplane/sessions/grpc_server.py does with what a peer has opened."""
    tls, protocol = load("shared.transport.tls"), load("shared.messages.protocol")
    greeting_timeout_s = load("controlplane.sessions.agent_sessions").GREETING_TIMEOUT_S

    async def serve(method: str, stream: Stream, host: str) -> None:
        try:
            if method == PEER_METHOD:
                peer = tls.Identity(cell, tls.ProcessRole.REPLICA, host)
                await stream.send(await control_plane.peers.answer(await stream.receive(), peer))
                return
            if method == IMAGE_METHOD:
                pieces = control_plane.images.streams.send(await stream.receive(), host)
                async with aclosing(pieces) as answers:
                    async for answer in answers:
                        await stream.send(answer)
                return
            identity = tls.Identity(cell, tls.ProcessRole.AGENT, host)
            if method == CONSOLE_METHOD:
                await control_plane.consoles.serve(stream, identity)
                return
            if method == TELEMETRY_METHOD:
                await control_plane.telemetry.serve(stream, identity)
                return
            agent_sessions = control_plane.agent_sessions()
            if agent_sessions is not None:
                await agent_sessions.serve(stream, identity)
                return
            async with asyncio.timeout(greeting_timeout_s):
                await stream.receive()
            await stream.send(protocol.NotLeader(agent_address=control_plane.leader_address()))
        except (Disconnected, TimeoutError, NovacronError):
            return

    return serve


def make_agent(
    cluster: SimCluster, facts: NodeFacts, replicas: tuple[str, ...], ports: AgentPorts
) -> Any:
    """Return its ``Agent``, which gets the ports of a present one."""
    app = load("agent.app")
    answers = load("shared.messages.protocol").LeaderMessage

    async def dial(address: str) -> Stream:
        return await cluster.network.dial(address, SESSION_METHOD, answers)

    async def dial_image(address: str, request: Any) -> Stream:
        pieces = load("shared.records.images").ImageAnswer
        stream = await cluster.network.dial(address, IMAGE_METHOD, pieces)
        await stream.send(request)
        return stream

    images = load("agent.storage.image_fetch").ImagePorts(
        pool=Translated(ports.images.pool),
        states=Translated(ports.images.states),
        dial=dial_image,
        offload=inline,
        rng=ports.rng,
    )
    assert ports.guests is not None

    async def dial_console(address: str) -> Stream:
        typed = load("shared.messages.consoles").ConsoleData
        return await cluster.network.dial(address, CONSOLE_METHOD, typed)

    guests = app.GuestPorts(
        consoles=Translated(ports.guests.consoles),
        agents=Translated(ports.guests.agents),
        dial=dial_console,
        check_service=Translated(ports.guests).check_service,
    )
    return app.Agent(
        to_previous(replace(facts, agent_version=VERSION)),
        replicas,
        app.AgentPorts(
            hypervisor=Translated(ports.hypervisor),
            relays=Translated(ports.relays),
            log=ports.log,
            offload=ports.offload,
            images=images,
            disks=Translated(ports.disks),
            restores=Translated(ports.restores),
            exports=Translated(ports.exports),
            dial=dial,
            rng=ports.rng,
            guests=guests,
            reach=Translated(ports).reach,
            backups=None if ports.backups is None else Translated(ports.backups),
            standbys=None if ports.standbys is None else Translated(ports.standbys),
        ),
    )


async def serve_use_case(
    use_case: Callable[..., Awaitable[Any]], context: Any, *arguments: Any, **named: Any
) -> Any:
    """Do what the previous release does for the same request, and return its own answer.

    Raises NotFound for what it lacks.
    """
    module = use_case.__module__
    try:
        found = getattr(load(module), use_case.__name__)
    except (ModuleNotFoundError, AttributeError):
        raise NotFound(f"{VERSION} has no {module}.{use_case.__name__}") from None
    return await found(
        context, *map(to_previous, arguments), **{k: to_previous(v) for k, v in named.items()}
    )


def _history(disk: History, offload: Offload) -> Any:
    """Return its view of a replica's SQLite, whose tables have not changed."""
    kind = load("controlplane.store.history").History
    history = kind.__new__(kind)
    history._offload, history._database = offload, disk._database
    history._path, history._archive, history._dense_from = None, None, None
    history._is_prepared = True
    return history
