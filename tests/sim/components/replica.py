"""A replica in the simulation: its disk, its processes one after the other, its supervisor."""

from __future__ import annotations

import asyncio
import logging
import random
import sqlite3
import tempfile
from collections.abc import Callable, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from controlplane.app import ControlPlane
from controlplane.cluster_backup.file import BackupFile
from controlplane.features.alerts.port import Receivers
from controlplane.features.exports.port import VaultDisks
from controlplane.features.ledger.files import LedgerStorage
from controlplane.features.ledger.times import LedgerTimes
from controlplane.features.ovn.port import Databases
from controlplane.features.sign_on.port import ProviderTransport
from controlplane.features.webhooks.port import WebhookTransport
from controlplane.ports.registry import Ports
from controlplane.replica.images import ReplicaImagePorts
from controlplane.replica.ports import ReplicaPorts, ReplicaSettings
from controlplane.services.authentication import Authenticator, authenticator_of
from controlplane.sessions.agent_sessions import GREETING_TIMEOUT_S
from controlplane.sessions.peer_messages import PEER_METHOD
from controlplane.store.etcd_pool import EtcdStore
from controlplane.store.history import History
from controlplane.telemetry.cpu_week import WeekFiles
from controlplane.telemetry.exporter import unscraped_metrics
from controlplane.telemetry.metrics_history import MetricsHistory
from controlplane.telemetry.point_files import PointMemory
from controlplane.telemetry.windows import Windows
from shared.errors import Disconnected, NovacronError
from shared.messages.consoles import CONSOLE_METHOD
from shared.messages.protocol import SESSION_METHOD, NotLeader
from shared.providers.port import Providers
from shared.records.images import IMAGE_METHOD, ImageRequest
from shared.runtime.executor import inline
from shared.transport.tls import Identity, ProcessRole
from shared.version import VERSION
from tests.sim.components.encryptor import PlainEncryptor
from tests.sim.components.etcd_link import EtcdLink
from tests.sim.components.image_disk import ImageDisk
from tests.sim.components.ledger_disk import LedgerDisk
from tests.sim.components.network import Stream
from tests.sim.components.peer_port import PeersOfProcess
from tests.sim.components.power import PowerOfProcess
from tests.sim.components.process import Process, later
from tests.sim.components.vault_port import VaultsOfProcess
from tests.sim.observers.events import Died
from tests.sim.previous_processes import make_replica, replica_kinds, serve_as

if TYPE_CHECKING:
    from tests.sim.cluster import SimCluster

log = logging.getLogger(__name__)

T = TypeVar("T")

# As a supervisor restarts what died.
RESTART_DELAY_S = 1.0


class SimReplica:
    """``is_previous``: its next process is of the previous release, and so is ``control_plane``.

    ``slow_disk_s``: how long SQLite takes for each thing, at least and at most.
    """

    def __init__(self, cluster: SimCluster, name: str) -> None:
        self._cluster = cluster
        self._rng = cluster.part()
        self.name = name
        self._disk = History(None, inline)
        self._points = PointMemory()
        self.cpu_week = PointMemory()
        self.ledger_files = LedgerDisk()
        self.images = ImageDisk()
        self.slow_disk_s: tuple[float, float] | None = None
        self._started = 0
        self._store: EtcdStore | None = None
        self._main: asyncio.Task[None] | None = None
        self.process: Process | None = None
        self.control_plane: ControlPlane | None = None
        self.authenticator: Authenticator | None = None
        self.is_previous = False
        self.ovn = cluster.ovn.add_replica(name, runs=self._runs)

    @property
    def address(self) -> str:
        return f"{self.name}:8444"

    def start(self) -> None:
        """Start a new process on what the disk has kept."""
        assert self.process is None, "a replica has one process"
        self._started += 1
        process = Process(
            self.name, f"{self.name}.{self._started}", self._cluster.host_clock(self.name)
        )
        self._cluster.trace.note(f"start {process.incarnation}")
        self.process = process
        self._main = process.spawn(self._run(process), process.incarnation)

    def crash(self, *, power_loss: bool = False) -> None:
        """kill -9."""
        if self.process is None:
            return
        self._cluster.trace.note(f"kill {self.process.incarnation}")
        process, self.process, self.control_plane = self.process, None, None
        process.kill(power_loss=power_loss)

    async def lose_disk(self) -> None:
        """Die, and have neither history nor the ledger's files at the next start."""
        self.crash(power_loss=True)
        self._cluster.trace.note(f"{self.name} loses its disk")
        lost, self._disk, self.ledger_files = self._disk, History(None, inline), LedgerDisk()
        await lost.close()

    async def take_from(self, backup: bytes) -> None:
        """Get history and the ledger's files, as the replica on which a backup is restored."""
        with tempfile.NamedTemporaryFile() as file:
            file.write(backup)
            file.flush()
            for entries in BackupFile(Path(file.name)).history():
                await self._disk.append(entries)
            for day, data in BackupFile(Path(file.name)).ledger_files():
                self.ledger_files.files.setdefault(day, data)

    async def stop(self) -> None:
        """End as on SIGTERM."""
        if self.process is not None and self._main is not None:
            self._main.cancel()
            await asyncio.wait({self._main})
            self.crash()
        await self._disk.close()

    def _runs(self) -> bool:
        return self.process is not None and self.process.stopped is None

    async def _run(self, process: Process) -> None:
        rng = random.Random(self._rng.getrandbits(64))
        make = self._make_previous if self.is_previous else self._make_present
        try:
            control_plane, store = make(process, rng)
        except Exception as error:
            self._cluster.observe(Died(process.incarnation, repr(error)))
            raise
        await self._run_to_its_end(process, control_plane, store)

    def _make_previous(self, process: Process, rng: random.Random) -> tuple[Any, Any]:
        cluster = self._cluster
        disk = _HistoryOfProcess(self._disk, process, self._disk_delay_s)
        control_plane, store = make_replica(
            cluster, self, process, (self._disk, disk.offload, self._points), rng
        )
        self.control_plane, self.authenticator = control_plane, None
        serve = serve_as(control_plane, cluster.bootstrap.cluster.cell)
        cluster.network.listen(process, self.address, serve, replica_kinds())
        return control_plane, store

    def _adapters(self, process: Process) -> Ports:
        cluster, ports = self._cluster, Ports()
        ports[Receivers] = cluster.receivers
        ports[WebhookTransport] = cluster.webhooks
        ports[Databases] = self.ovn
        ports[ProviderTransport] = cluster.providers
        ports[Providers] = cluster.cloud
        ports[VaultDisks] = VaultsOfProcess(cluster.network, process, cluster.vaults)
        ports[LedgerStorage] = LedgerStorage(self.ledger_files, process.offload)
        ports[LedgerTimes] = cluster.settings.ledger
        return ports

    def _make_present(self, process: Process, rng: random.Random) -> tuple[Any, Any]:
        cluster = self._cluster
        links = [EtcdLink(cluster.network, process, each) for each in cluster.etcd.members]
        store = EtcdStore(links, rng, cluster.settings.store)
        windows = Windows()
        ports = ReplicaPorts(
            store=store,
            history=_HistoryOfProcess(self._disk, process, self._disk_delay_s),
            clock=cluster.clock_of(self.name),
            rng=rng,
            bootstrap=cluster.bootstrap,
            offload=inline,
            windows=windows,
            metrics_history=MetricsHistory(
                windows, self._points, process.offload, cluster.clock_of(self.name)
            ),
            week_files=WeekFiles(self.cpu_week, process.offload),
            metrics=unscraped_metrics(windows),
            peers=PeersOfProcess(cluster.network, process),
            settle_memory=_leave_memory,
            images=ReplicaImagePorts(self.images, process.offload, cluster.web.fetch),
            encryptor=PlainEncryptor(),
            power=PowerOfProcess(cluster, process),
            vaults=VaultsOfProcess(cluster.network, process, cluster.vaults),
            adapters=self._adapters(process),
        )
        process.at_death(self.ovn.kill)
        settings = ReplicaSettings(
            name=self.name,
            incarnation=process.incarnation,
            url=f"https://{self.name}:8443",
            agent_address=self.address,
            version=VERSION,
            election=cluster.settings.election,
            sessions=cluster.settings.sessions,
            exchange_period_s=cluster.settings.exchange_period_s,
            comparison_period_s=cluster.settings.comparison_period_s,
        )
        control_plane = self.control_plane = ControlPlane(*cluster.equip(process, settings, ports))
        self.authenticator = authenticator_of(control_plane.context())

        async def serve(method: str, stream: Stream, host: str) -> None:
            await _serve(control_plane, cluster.bootstrap.cluster.cell, method, stream, host)

        cluster.network.listen(process, self.address, serve)
        return control_plane, store

    async def _run_to_its_end(self, process: Process, control_plane: Any, store: Any) -> None:
        try:
            await control_plane.run()
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as error:
            self._end(process, control_plane, error)
        finally:
            await store.close()

    def _disk_delay_s(self) -> float:
        return 0.0 if self.slow_disk_s is None else self._rng.uniform(*self.slow_disk_s)

    def _end(self, process: Process, control_plane: Any, error: BaseException) -> None:
        """Die of an error. Only a process that has not reached the store yet may do so."""
        foreseen = all(isinstance(each, NovacronError) for each in leaves(error))
        if not foreseen or control_plane.state.revision > 0:
            logging.getLogger(__name__).error("the process dies", exc_info=error)
            self._cluster.observe(Died(process.incarnation, repr(error)))
        if self.process is process:
            self.crash()
            later(RESTART_DELAY_S, self._start_again)

    def _start_again(self) -> None:
        if self.process is None:
            self.start()


async def _serve(
    control_plane: ControlPlane, cell: str, method: str, stream: Stream, host: str
) -> None:
    """Do what controlplane/sessions/grpc_server.py does with what a peer has opened."""
    try:
        if method == PEER_METHOD:
            peer = Identity(cell, ProcessRole.REPLICA, host)
            await stream.send(await control_plane.peers.answer(await stream.receive(), peer))
            return
        if method == IMAGE_METHOD:
            request: ImageRequest = await stream.receive()
            async with aclosing(control_plane.images.streams.send(request, host)) as answers:
                async for answer in answers:
                    await stream.send(answer)
            return
        identity = Identity(cell, ProcessRole.AGENT, host)
        if method == CONSOLE_METHOD:
            await control_plane.consoles.serve(stream, identity)
            return
        if method != SESSION_METHOD:
            await control_plane.telemetry.serve(stream, identity)
            return
        agent_sessions = control_plane.agent_sessions()
        if agent_sessions is None:
            async with asyncio.timeout(GREETING_TIMEOUT_S):
                await stream.receive()
            await stream.send(NotLeader(agent_address=control_plane.leader_address()))
        else:
            await agent_sessions.serve(stream, identity)
    except (Disconnected, TimeoutError):
        pass
    except NovacronError as error:
        log.warning("the stream of %s ended: %s", host, error)


def _leave_memory() -> None:
    """Many replicas of many clusters share this process, one cluster after the other."""


def leaves(error: BaseException) -> Sequence[BaseException]:
    """Return the errors that a group is made of, however deep."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in leaves(each)]
    return [error]


class _HistoryOfProcess(History):
    """The replica's SQLite as one of its processes has it open."""

    def __init__(self, disk: History, process: Process, delay_s: Callable[[], float]) -> None:
        self._database: sqlite3.Connection = disk._database
        self._path = None
        self._archive = None
        self._dense_from = None
        self._is_prepared = True
        self._process = process
        self._delay_s = delay_s
        self._offload = self.offload

    async def offload(self, work: Callable[[], T]) -> T:
        self._process.check()
        delay_s = self._delay_s()
        if delay_s > 0:
            await asyncio.sleep(delay_s / 2)
            self._process.check()
        result = work()
        if delay_s > 0:
            await asyncio.sleep(delay_s / 2)
            self._process.check()
        return result

    async def close(self) -> None:
        """The disk stays."""
