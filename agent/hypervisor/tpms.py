"""Defines the port for the state files of guests' TPMs. They hold the guests' keys in clear.

A guest that starts without a file silently gets a new TPM, and one with a damaged file does not
start. A live migration moves the file; defining and undefining a domain leave it alone.
"""

from __future__ import annotations

from typing import Protocol

from shared.errors import HypervisorError

# In QEMU's message if libtpms fails with a state. A locked or unreadable file has another code.
STATE_REJECTED = "CMD_INIT: 0x101"


def is_state_rejected(error: HypervisorError) -> bool:
    """Return whether a start has failed because swtpm cannot load its state."""
    return STATE_REJECTED in str(error)


class GuestTpms(Protocol):
    """``uuid`` is that of a domain, which need not exist. All methods raise HypervisorError."""

    async def read(self, uuid: str, *, cached: bool = False) -> bytes | None:
        """Return the file, or None if there is none.

        ``cached`` is for polling: it sees every change by swtpm, but may miss other programs'.
        """
        ...

    async def put(self, uuid: str, content: bytes) -> None:
        """Write or replace the file; refused while the guest runs."""
        ...

    async def delete(self, uuid: str) -> None:
        """Delete the file, if there is one; refused while the guest runs."""
        ...

    async def is_dead(self, uuid: str) -> bool:
        """Return whether a guest runs without its swtpm process; False if that is unknown."""
        ...
