"""Defines the ports through which the agent uses relays: for migrations, and to read from vaults.

The source's libvirtd never reaches the destination's over the network: it connects to a unix socket
of its own node, and those bytes go over mTLS between the two nodes to the destination's libvirt
socket. Both ends are processes of their own (``docs/decisions/0007-relay-processes.md``).

A name is ``<vm id>.<generation>`` of the migrating attempt; it is used for one relay, ever. Where a
destination fetches files first, its agent reaches the source's libvirtd in the same way.

Backups use the same links, from QEMU's socket to a vault.
"""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from shared.messages.queries import MigrationNetworkDown, MigrationPath, PathCheck, PathTest
from shared.messages.vault import VaultPlace


class RelayTarget(Struct, frozen=True):
    """The other end: the ``host:port`` of its relays, and the name of the expected node."""

    address: str
    node_name: str


class VaultExports(Protocol):
    """Lets this node's QEMU read disks that a vault offers; a relay's name belongs to one disk.

    A relay outlives the agent, and ends by itself some time after its last use.
    """

    def is_open(self, name: str) -> bool: ...

    async def open(self, name: str, vault: VaultPlace, token: str, *, waits: bool = False) -> str:
        """Return the path of the unix socket to which QEMU connects, as often as it likes.

        If the relay is open, it uses this vault and token from the next connection on. With
        ``waits`` it tries a vault that does not answer again for a while: QEMU sees an I/O error
        later, or none. Raises Unavailable.
        """
        ...

    async def close(self, name: str) -> None:
        """End the relay if it is open. Raises OutcomeUnknown as ``Relays.revoke`` does."""
        ...

    def fault(self, name: str) -> str:
        """Return why QEMU's last connection failed; empty if none has."""
        ...


class Relays(Protocol):
    """Both sides: a destination admits, withdraws and revokes, a source opens and closes.

    Neither ``revoke`` nor ``close`` checks whether a migration still needs the relay: libvirt may
    resume a guest on both nodes when its connection breaks around the switch.
    """

    async def admit(self, name: str, source_node: str) -> str:
        """Return a new token for ``source_node``; only one of a name's tokens is ever used.

        Raises StateConflict if a token of that name was used or revoked, and Overloaded.
        """
        ...

    async def withdraw(self, name: str) -> None:
        """Refuse the name's token permanently; a relay that has used it runs on."""
        ...

    async def revoke(self, name: str) -> None:
        """Refuse the name's token permanently, and end the relay that used it.

        Once this returns, no byte passes any more. Raises OutcomeUnknown if the process does not
        end in time; then call it again.
        """
        ...

    async def open(
        self, name: str, target: RelayTarget, token: str, *, for_agent: bool = False
    ) -> str:
        """Return the URI by which only this node's libvirtd reaches the target's.

        With ``for_agent`` only this agent can use it. It works for one connection, which must come
        soon. Raises StateConflict if a relay of that name is open, Unavailable if it cannot be
        opened.
        """
        ...

    async def check_path(self, path: MigrationPath, test: PathTest) -> PathCheck:
        """Check whether this node reaches another through the migration network."""
        ...

    async def send(self, name: str, vault: VaultPlace, token: str, socket: str) -> None:
        """Connect a unix socket of this node with a vault; returns once both sides are open.

        Raises StateConflict if a relay of that name is open, Unavailable if it cannot be opened.
        """
        ...

    async def is_open(self, name: str) -> bool:
        """Return whether a relay that this node has opened still runs."""
        ...

    async def close(self, name: str) -> None:
        """End the relay if it is open, also one of an earlier agent; its connections are closed on
        return.

        Raises OutcomeUnknown as ``revoke`` does.
        """
        ...


async def require_path(relays: Relays, path: MigrationPath | None, test: PathTest) -> None:
    """Raise MigrationNetworkDown if a copy uses the migration network, and that has a fault."""
    if path is not None and (fault := (await relays.check_path(path, test)).fault):
        raise MigrationNetworkDown.because(fault)
