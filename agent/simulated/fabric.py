"""Connects simulated nodes: their addresses, broken links, relays, and migrations between them.

libvirt and QEMU run a migration, so it continues when the agent that started it is gone. Migrations
end as with libvirt 9.0, also badly: if a relay breaks between the destination's resume and
libvirt's message about it, the source resumes the guest as well.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Protocol

from msgspec import Struct

from agent.hypervisor.port import DomainDefinition
from agent.relay.port import RelayTarget
from agent.simulated.guest import SimulatedDomain
from agent.simulated.storage import SimulatedStorage, VolumeContent
from agent.simulated.tpms import NodeTpms
from shared.errors import HypervisorError, NovacronError, StateConflict, Unavailable
from shared.journals.migration import MigrationFigures
from shared.messages.queries import MigrationPath, PathCheck, PathTest
from shared.messages.vault import VaultPlace
from shared.parts.attachments import PoolFile

# A node's migration address is its ordinary one with this ending.
MIGRATION_SUFFIX = ".migration"


class MigrationTimes(Struct, frozen=True, kw_only=True):
    """The duration of each part of a migration; ``reply_s``: from the resume to the
    source's reply.
    """

    prepare_s: float = 0.2
    transfer_s: float = 1.0
    switch_s: float = 0.1
    # The last part of the switchover, in which the domain is persistent and the guest does not run
    # yet.
    stays_s: float = 0.03
    reply_s: float = 0.01
    confirm_s: float = 0.8
    # For each backing file that is copied before.
    fetch_s: float = 1.0
    # For the capture of a VM's disks, and for each merge of its standby's copies.
    capture_s: float = 0.5
    # For a helper's commit under a running guest.
    commit_s: float = 0.5
    # For a guest's own commit, in Ceph.
    own_commit_s: float = 0.0
    # libvirt's keepalive between the two nodes: 5 s, six times.
    stall_timeout_s: float = 30.0


class MigrationEnd(Protocol):
    """A node as migrations use it; implemented by `SimulatedNodeState`."""

    address: str
    domains: dict[str, SimulatedDomain]
    figures: dict[str, MigrationFigures]
    migration_logs: set[str]
    unflushed_removals: dict[str, tuple[SimulatedDomain, float]]
    uefi_variables: dict[str, bytes]
    tpms: NodeTpms
    libvirtd_runs: bool
    has_files_unit: bool
    storage: SimulatedStorage

    def receive(self, definition: DomainDefinition) -> SimulatedDomain: ...

    def forget(self, domain: SimulatedDomain) -> None: ...


class RelayedMigration(Protocol):
    """A migration as its relay uses it."""

    def relay_broke(self) -> None: ...


class VaultLink(Protocol):
    """A node's connection to a vault for one disk."""

    @property
    def is_open(self) -> bool: ...

    def close(self) -> None:
        """End it, as when the node's end dies: an unfinished backup fails."""
        ...


class VaultEnd(Protocol):
    """All vaults as simulated nodes reach them.

    A disk is a map from the numbers of its written blocks to their content, a number. Both methods
    raise Unavailable, and Unauthenticated for a token that is unknown or used.
    """

    def save(
        self,
        place: VaultPlace,
        token: str,
        blocks: Mapping[int, int],
        marked: frozenset[int] | None,
    ) -> VaultLink:
        """Bring a disk as it is now; ``marked`` are the blocks that may have changed since the
        base, None if nothing marks them.
        """
        ...

    def fetch(self, place: VaultPlace, token: str) -> Mapping[int, int]: ...


class OpenDisk:
    """A disk that a QEMU offers for a backup, as it was at one moment; see ``VaultEnd``."""

    def __init__(self, blocks: Mapping[int, int], marked: frozenset[int] | None, size: int) -> None:
        self.size = size
        self.blocks = blocks
        self.marked = marked
        self.links: list[VaultLink] = []

    def close(self) -> None:
        for link in self.links:
            link.close()


class SimulatedRelay:
    """One relay by its name: the destination admits it, the source opens it, either side may end
    it. One with ``files`` leads to a sender of those, instead of libvirtd. ``dialled`` is the
    address to which its data goes, once it is used.
    """

    def __init__(self, destination: str, source_node: str, token: str) -> None:
        self.destination = destination
        self.source_node = source_node
        self.token = token
        self.files: frozenset[PoolFile] | None = None
        self.used = False
        self.dialled = ""
        self.ended = False
        self.migration: RelayedMigration | None = None

    def end(self) -> None:
        self.ended = True
        if self.migration is not None:
            self.migration.relay_broke()


class SimulatedFabric:
    """All nodes by address. ``linked`` returns whether two of them can reach each other.

    ``merged`` are the volumes, by pool and name, that were merged into other files of their pool.
    ``vaults`` is None where there are none. ``open_disks`` are those that QEMUs offer for backups,
    by socket. ``exports`` are the vaults and tokens behind the sockets at which QEMUs read disks.
    ``cell``, ``others`` and ``cells_linked`` are set by ``connect_clusters``. ``unplugged`` are the
    nodes whose cable to the migration network is pulled.
    """

    def __init__(
        self,
        times: MigrationTimes | None = None,
        linked: Callable[[str, str], bool] = lambda one, other: True,
    ) -> None:
        self.times = times or MigrationTimes()
        self.linked = linked
        self.nodes: dict[str, MigrationEnd] = {}
        self.relays: dict[str, SimulatedRelay] = {}
        self._shared_pools: dict[str, dict[str, int]] = {}
        self.shared_layers: dict[tuple[str, str], str] = {}
        self.shared_contents: dict[tuple[str, str], VolumeContent] = {}
        self.shared_markers: dict[tuple[str, str], bytes] = {}
        self.merged: dict[tuple[str, str], None] = {}
        self.vaults: VaultEnd | None = None
        self.open_disks: dict[str, OpenDisk] = {}
        self.exports: dict[str, tuple[VaultPlace, str]] = {}
        self.cell = ""
        self.others: Mapping[str, SimulatedFabric] = {}
        self.cells_linked: Callable[[str, str], bool] = lambda one, other: True
        self.unplugged: set[str] = set()
        self._tokens = 0

    def is_cut(self, dialled: str, *nodes: str) -> bool:
        """Return whether an address is in the migration network, and one of the nodes is not."""
        return dialled.endswith(MIGRATION_SUFFIX) and not self.unplugged.isdisjoint(nodes)

    def reaches(self, address: str, fabric: SimulatedFabric, other: str) -> bool:
        """Return whether bytes pass between a node and one of ``fabric``, which may be this one."""
        if fabric is self:
            return self.linked(address, other)
        are_up = self.linked(address, address) and fabric.linked(other, other)
        return are_up and self.cells_linked(self.cell, fabric.cell)

    def shared_pool(self, name: str) -> dict[str, int]:
        """Return the volumes of a shared pool: sizes in GiB by name."""
        return self._shared_pools.setdefault(name, {})

    def next_token(self) -> str:
        self._tokens += 1
        return f"token-{self._tokens}"

    def read_export(self, socket: str) -> Mapping[int, int]:
        """Return the blocks of a disk that a vault offers. Raises HypervisorError as QEMU does."""
        if socket not in self.exports or self.vaults is None:
            raise HypervisorError(f"{socket} accepts no connection")
        try:
            return self.vaults.fetch(*self.exports[socket])
        except NovacronError as error:
            raise HypervisorError(f"{socket} cannot be read: {error}") from error

    def close_exports(self, address: str) -> None:
        """End all relays to vaults of a node, as a loss of its power does."""
        for socket in [export for export in self.exports if export.startswith(f"{address}/")]:
            del self.exports[socket]

    def relay(self, uri: str, source: str) -> SimulatedRelay:
        """Return the relay behind a URI. Raises HypervisorError as libvirt does."""
        relay = self.relays.get(uri)
        if relay is None or relay.ended or relay.migration is not None or relay.files is not None:
            raise HypervisorError(f"{uri} accepts no connection")
        is_cut = self.is_cut(relay.dialled, source, relay.destination)
        if is_cut or not self.linked(source, relay.destination):
            raise HypervisorError(f"{relay.destination} is unreachable")
        if not self.nodes[relay.destination].libvirtd_runs:
            raise HypervisorError(f"the libvirtd of {relay.destination} does not answer")
        return relay


def connect_clusters(
    fabrics: Mapping[str, SimulatedFabric],
    linked: Callable[[str, str], bool] = lambda one, other: True,
) -> None:
    """Let the nodes of clusters, given by cell, copy files while ``linked`` holds for the cells."""
    for cell, fabric in fabrics.items():
        fabric.cell, fabric.others, fabric.cells_linked = cell, fabrics, linked


class SimulatedRelays:
    """Implements ``agent.relay.port.Relays`` for one node's agents."""

    def __init__(self, fabric: SimulatedFabric, address: str) -> None:
        self._fabric = fabric
        self._address = address
        self._sendings: dict[str, VaultLink] = {}

    async def admit(self, name: str, source_node: str) -> str:
        known = self._fabric.relays.get(name)
        if known is not None and (known.used or known.ended):
            raise StateConflict(f"the relay {name} was used already")
        token = self._fabric.next_token()
        self._fabric.relays[name] = SimulatedRelay(self._address, source_node, token)
        return token

    async def withdraw(self, name: str) -> None:
        known = self._fabric.relays.get(name)
        if known is None or not known.used:
            await self.revoke(name)

    async def revoke(self, name: str) -> None:
        known = self._fabric.relays.get(name)
        if known is None:
            known = self._fabric.relays[name] = SimulatedRelay(self._address, "", "")
        known.end()

    async def open(
        self, name: str, target: RelayTarget, token: str, *, for_agent: bool = False
    ) -> str:
        relay = self._fabric.relays.get(name)
        if relay is None or relay.ended or relay.used or relay.token != token:
            raise Unavailable(f"{target.node_name} rejects the token of {name}")
        if not self._fabric.linked(self._address, relay.destination):
            raise Unavailable(f"{target.node_name} is unreachable")
        relay.used, relay.dialled = True, target.address if for_agent else ""
        return name

    async def check_path(self, path: MigrationPath, test: PathTest) -> PathCheck:
        here, there = self._address, path.ordinary_relay
        if test is PathTest.ROUTE:
            return PathCheck()
        if not self._fabric.linked(here, there):
            return PathCheck(unchecked="the other node accepts no connection on either network")
        if self._fabric.is_cut(path.relay, here, there):
            return PathCheck(fault="the other node answers only at its ordinary address")
        return PathCheck()

    async def send(self, name: str, vault: VaultPlace, token: str, socket: str) -> None:
        disk, vaults = self._fabric.open_disks.get(socket), self._fabric.vaults
        if disk is None or vaults is None:
            raise Unavailable(f"relay {name} did not start: nobody accepts its connection")
        try:
            link = vaults.save(vault, token, disk.blocks, disk.marked)
        except NovacronError as error:
            raise Unavailable(f"relay {name} did not start: {error}") from error
        disk.links.append(link)
        self._sendings[name] = link

    async def is_open(self, name: str) -> bool:
        link = self._sendings.get(name)
        return link is not None and link.is_open

    async def close(self, name: str) -> None:
        link = self._sendings.pop(name, None)
        if link is not None:
            link.close()
        relay = self._fabric.relays.get(name)
        if relay is not None and relay.used:
            relay.end()
