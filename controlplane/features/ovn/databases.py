"""Runs OVN's databases on a replica: as the leader's service, or as a follower's copy."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from pathlib import Path
from typing import TypeVar

import msgspec

from controlplane.crypto import pki
from controlplane.features.ovn import processes, south
from controlplane.features.ovn.central import (
    NORTH_FILE,
    NORTH_SOCKET,
    SOUTH_FILE,
    SOUTH_SOCKET,
    Progress,
    RunningCentral,
)
from controlplane.features.ovn.ovsdb import Connection, Row
from controlplane.features.ovn.parent import REPLICA_HUNG
from controlplane.features.ovn.port import NOT_INSTALLED, Central, Revoked
from controlplane.features.ovn.processes import Processes
from controlplane.features.ovn.programs import NORTH_SCHEMA, SOUTH_SCHEMA, Programs
from controlplane.features.ovn.settings import OvnSettings
from controlplane.features.ovn.wiring import Wiring
from shared.errors import Unavailable
from shared.relay.credentials import TlsFiles
from shared.relay.link import client_context
from shared.runtime import durable_files
from shared.runtime.clock import Clock
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.addresses import host_and_port
from shared.text.machine_addresses import in_url

log = logging.getLogger("controlplane.ovn.databases")

T = TypeVar("T")

TRUSTED_FILE = "trusted.crt"
LEADERS_SCHEMA_FILE = "leader.ovsschema"
# How often a follower compares its copy with the leader's database, or tries to reach that.
COMPARE_S = 0.5
CONNECT_LIMIT_S = 5.0 * TIMEOUT_FACTOR
# A copy counts as current for so long after it was last found to be.
CURRENT_S = 3.0
# After an error, such as a full disk, ovsdb-server copies nothing until it connects again.
BEHIND_LIMIT_S = 300.0

_SOUTH = "OVN's southbound database"


class OvnDatabases:
    """Implements ``Databases`` with OVN's programs, and files in ``folder``.

    ``address`` is where the leader listens. ``tls`` is the replica's; ``agents_ca`` has the CAs of
    nodes' certificates, if those are others.
    """

    def __init__(
        self,
        folder: Path,
        address: str,
        settings: OvnSettings,
        tls: TlsFiles,
        agents_ca: bytes,
        clock: Clock,
        programs: Programs | None = None,
    ) -> None:
        self.copy_port = settings.copy_port
        self._current_until_s = -math.inf
        self._folder = folder.absolute()
        self._address = address
        self._settings = settings
        self._tls = TlsFiles(*(str(Path(file).absolute()) for file in tls))
        self._agents_ca = agents_ca
        self._clock = clock
        self._programs = programs or Programs()
        self._files_in_use = asyncio.Lock()

    @property
    def is_copy_current(self) -> bool:
        return self._clock.boottime_s() < self._current_until_s

    async def release(self) -> str:
        with _as_unavailable():
            return await self._programs.release()

    @contextlib.asynccontextmanager
    async def serve(
        self,
        wiring: Wiring,
        tunnels: Mapping[str, str],
        changed: Callable[[], None],
        revoked: Revoked = frozenset(),
    ) -> AsyncIterator[Central]:
        # The caller may change its own while the service begins.
        wiring, tunnels = wiring.copy(), dict(tunnels)
        progress = Progress()
        async with self._files_in_use, contextlib.AsyncExitStack() as stack:
            with _as_unavailable():
                await self._make_folder()
                address = await self._free_address()
                await self._write(TRUSTED_FILE, await asyncio.to_thread(self._trusted, revoked))
                schema = self._programs.schema(SOUTH_SCHEMA)
                has_copy = await self._prepare_south_file(schema)
                try:
                    central = await self._begin(stack, wiring, tunnels, progress)
                except Unavailable as error:
                    if not has_copy or str(error) == REPLICA_HUNG:
                        raise
                    await stack.aclose()
                    await self._discard_copy(error, schema)
                    central = await self._begin(stack, wiring, tunnels, progress)
                await central.open(address, self._settings)
            progress.listener = changed
            yield central

    async def copy(self, leader: str) -> None:
        async with self._files_in_use:
            with _as_unavailable():
                await self._make_folder()
                while True:
                    await self._copy_while_reachable(leader)
                    await asyncio.sleep(COMPARE_S)

    def _trusted(self, revoked: Revoked) -> bytes:
        authorities = Path(self._tls.ca).read_bytes() + b"\n" + self._agents_ca
        try:
            return pki.without_names(authorities, revoked) if revoked else authorities
        except ValueError as error:
            raise Unavailable(f"revoked nodes cannot be excluded from the CAs: {error}") from error

    async def _begin(
        self,
        stack: contextlib.AsyncExitStack,
        wiring: Wiring,
        tunnels: Mapping[str, str],
        progress: Progress,
    ) -> RunningCentral:
        """Start the programs, which ``stack`` ends, and fill the databases. No port is open."""
        await self._programs.create(self._folder / NORTH_FILE, self._programs.schema(NORTH_SCHEMA))
        stack.callback(_try_to_remove, self._folder / NORTH_FILE)
        group = await stack.enter_async_context(
            processes.running(self._programs, self._folder, progress)
        )
        # By default it sends a chain from its trust store, with the names of all revoked nodes.
        chain = f"--peer-ca-cert={self._tls.ca}"
        control = await self._start_south(group, str(self._folder / TRUSTED_FILE), chain)
        await group.start("north", "ovsdb-server", f"--remote=punix:{NORTH_SOCKET}", NORTH_FILE)
        central = RunningCentral(
            group,
            progress,
            north=await group.connect(NORTH_SOCKET, "OVN's northbound database"),
            south=await group.connect(SOUTH_SOCKET, _SOUTH),
            south_control=control,
        )
        # A node first reports the number that it has from the last service, of which no copy may be
        # left. No service writes a thousand times a second, so the date is above it.
        await central.prepare(wiring, tunnels, int(self._clock.now().timestamp() * 1000))
        return central

    async def _copy_while_reachable(self, leader: str) -> None:
        """Run the copy for as long as the leader's database answers.

        ovsdb-server says that it replicates also after it has lost the leader. So a connection of
        the replica's own shows whether the leader is there, and how far it is.
        """
        context = client_context(self._tls)
        try:
            async with asyncio.timeout(CONNECT_LIMIT_S):
                reader, writer = await asyncio.open_connection(*host_and_port(leader), ssl=context)
        except OSError as error:
            log.debug("cannot reach OVN's database", extra={"leader": leader, "why": repr(error)})
            return
        address, port, *_ = writer.get_extra_info("peername")
        original = Connection("the leader's southbound database", reader, writer)
        try:
            if (schema := await _unless_away(original.call("get_schema", south.DATABASE))) is None:
                return
            await self._prepare_south_file(await self._schema_for_copying(schema))
            async with processes.running(self._programs, self._folder) as group:
                source = f"--sync-from=ssl:{in_url(address)}:{port}"
                control = await self._start_south(group, self._tls.ca, source)
                await self._compare(group, control, original)
        finally:
            await original.close()

    async def _compare(self, group: Processes, control: Connection, original: Connection) -> None:
        """Note whether the copy is current, until the leader is away or the copy stays behind."""
        current_s = self._clock.boottime_s()
        try:
            own = await group.connect(SOUTH_SOCKET, _SOUTH)
            while (number := await _unless_away(south.number_in(original))) is not None:
                await asyncio.sleep(COMPARE_S)
                status = await control.call("ovsdb-server/sync-status")
                if "replicating" in status and await south.number_in(own) >= number:
                    current_s = self._clock.boottime_s()
                    self._current_until_s = current_s + CURRENT_S
                elif self._clock.boottime_s() - current_s > BEHIND_LIMIT_S:
                    log.warning("the copy of OVN's database is lagging", extra={"why": status})
                    return
        except Unavailable as error:
            raise await group.fail(error) from error
        finally:
            self._current_until_s = -math.inf

    async def _start_south(self, group: Processes, ca: str, *arguments: str) -> Connection:
        """Start the south database without a TCP port, whichever its rows name."""
        return await group.start(
            "south",
            "ovsdb-server",
            f"--remote=punix:{SOUTH_SOCKET}",
            f"--private-key={self._tls.key}",
            f"--certificate={self._tls.certificate}",
            f"--ca-cert={ca}",
            *arguments,
            SOUTH_FILE,
        )

    async def _make_folder(self) -> None:
        if not await self._programs.release():
            raise Unavailable(NOT_INSTALLED)
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)

    async def _schema_for_copying(self, leaders: Row) -> Path:
        """Return the file with the earlier of the leader's schema and the installed one.

        ovsdb-server copies nothing between the schemas of 23.03 and 25.03. A copy can be converted
        to a later schema when this replica serves, but not to an earlier one.
        """
        installed = self._programs.schema(SOUTH_SCHEMA)
        try:
            own = msgspec.json.decode(installed.read_bytes())
            if _version_of(own) <= _version_of(leaders):
                return installed
        except (msgspec.DecodeError, KeyError, ValueError) as error:
            raise Unavailable(f"{installed} or the leader's schema has no version") from error
        await self._write(LEADERS_SCHEMA_FILE, msgspec.json.encode(leaders))
        return self._folder / LEADERS_SCHEMA_FILE

    async def _write(self, name: str, content: bytes) -> None:
        await asyncio.to_thread(durable_files.replace, self._folder / name, content, 0o600)

    async def _prepare_south_file(self, schema: Path) -> bool:
        """Leave a south database with a schema. Return whether it is an earlier one."""
        file = self._folder / SOUTH_FILE
        if not file.exists():
            await self._programs.create(file, schema)
            return False
        try:
            await self._programs.convert(file, schema)
        except Unavailable as error:
            await self._discard_copy(error, schema)
            return False
        return True

    async def _discard_copy(self, error: Unavailable, schema: Path) -> None:
        log.warning("OVN's southbound database starts empty", extra={"why": str(error)})
        await self._programs.create(self._folder / SOUTH_FILE, schema)

    async def _free_address(self) -> str:
        """Return the IP address to listen at. ovsdb-server only logs that a port is in use."""
        loop, address = asyncio.get_running_loop(), self._address
        for port in (self._settings.nodes_port, self._settings.copy_port):
            try:
                bound = await loop.create_server(
                    asyncio.Protocol, address, port, start_serving=False
                )
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                raise Unavailable(
                    f"another program is listening on {in_url(address)}:{port}: stop it. If it is "
                    "an ovsdb-server from Debian's units, stop and mask ovn-central"
                ) from error
            address = bound.sockets[0].getsockname()[0]
            bound.close()
        return in_url(address)


async def _unless_away(call: Awaitable[T]) -> T | None:
    """Return the answer of the leader's database; None if it gives none."""
    try:
        return await call
    except Unavailable as error:
        log.info("OVN's database cannot be copied now", extra={"why": str(error)})
        return None


def _version_of(schema: Row) -> tuple[int, ...]:
    return tuple(map(int, schema["version"].split(".")))


def _try_to_remove(file: Path) -> None:
    """An error here would end the replica. The next service meets it again, and reports it."""
    with contextlib.suppress(OSError):
        file.unlink()


@contextlib.contextmanager
def _as_unavailable() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Unavailable(f"OVN's databases cannot run: {error}") from error
