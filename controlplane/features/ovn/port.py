"""Hides OVN's databases and ``ovn-northd`` from the control plane.

The databases are not a source of truth. The north database is rebuilt each time a leader starts
serving. The south database, which nodes read, stays on the replica's disk only so that nodes find
their flows unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from msgspec import Struct

from controlplane.features.ovn.wiring import Rewiring, Wiring
from shared.errors import Unavailable

NOT_INSTALLED = "OVN is not installed on this replica"

# The UUID of a backend's port, the protocol, and the port number that a health check tries.
CheckedPort = tuple[str, str, int]
# Names of nodes. With a number, only the certificates of that enrolment are meant.
Revoked = frozenset[str | tuple[str, int]]


class Binding(Struct, frozen=True, kw_only=True, gc=False):
    """Where OVN has a port. Nodes are names, and empty for none.

    ``node`` has taken it, and has its flows once it is ``up``. ``awaited`` is the destination of a
    migration, once that may take it, too.
    """

    node: str = ""
    up: bool = False
    awaited: str = ""


class Central(Protocol):
    """The databases while they serve the nodes.

    Each call has a time limit, and raises Unavailable if a process has ended or hangs: then the
    service has to begin again.
    """

    @property
    def nodes(self) -> Mapping[str, int]:
        """The nodes that have tunnels, by name, each with the last write that it has taken in."""
        ...

    @property
    def bindings(self) -> Mapping[str, Binding]:
        """Where the ports are, by their UUIDs, and the active gateways, by ``gateway_port``."""
        ...

    @property
    def health(self) -> Mapping[CheckedPort, bool]:
        """The results of the load balancers' health checks, for backends that have one."""
        ...

    def check(self) -> None:
        """Raise Unavailable if the service is known to have broken."""
        ...

    async def write(self, change: Rewiring) -> int:
        """Make a change at once, and return its number when nodes can read it.

        Numbers rise, and are above all in ``nodes`` at the beginning of the service. An empty
        change gets one too, which shows the nodes that follow.
        """
        ...

    async def read(self) -> Wiring:
        """Return what the north database holds."""
        ...

    async def forget(self, node: str) -> None:
        """Take a node's tunnels away. It registers again as long as it can connect."""
        ...


class Databases(Protocol):
    """OVN on one replica. It either serves or copies, and runs no process in between."""

    @property
    def copy_port(self) -> int:
        """The TCP port from which other replicas copy while this one serves."""
        ...

    @property
    def is_copy_current(self) -> bool:
        """Whether ``copy`` runs, has all that the leader has, and follows its changes."""
        ...

    async def release(self) -> str:
        """Return the installed release, such as 23.03.1; empty if none is. Raises Unavailable."""
        ...

    def serve(
        self,
        wiring: Wiring,
        tunnels: Mapping[str, str],
        changed: Callable[[], None],
        revoked: Revoked = frozenset(),
    ) -> AbstractAsyncContextManager[Central]:
        """Serve the nodes while the context lasts, and while the replica's event loop runs.

        No node can connect before the south database agrees with ``wiring``, has the nodes of
        ``tunnels`` (names with their addresses), and each port on the first of its nodes. A copy
        that is missing, old or damaged is no error. ``changed`` is called whenever ``nodes``,
        ``bindings`` or ``health`` change, and when the service breaks. No certificate with one of
        the ``revoked`` names can connect. Raises Unavailable.
        """
        ...

    async def copy(self, leader: str) -> None:
        """Keep a copy of the south database at ``host:port`` until cancelled; serve no node.

        While that cannot be read, the copy stays as it is. Raises Unavailable.
        """
        ...


class NoOvn:
    """Stands in on a replica without OVN."""

    copy_port = 0
    is_copy_current = False

    async def release(self) -> str:
        return ""

    def serve(
        self,
        wiring: Wiring,
        tunnels: Mapping[str, str],
        changed: Callable[[], None],
        revoked: Revoked = frozenset(),
    ) -> AbstractAsyncContextManager[Central]:
        raise Unavailable(NOT_INSTALLED)

    async def copy(self, leader: str) -> None:
        raise Unavailable(NOT_INSTALLED)
