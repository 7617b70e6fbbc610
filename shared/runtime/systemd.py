"""Reports this process's state to systemd: ready, alive, stopping.

The protocol is sd_notify(3), the watchdog sd_watchdog_enabled(3). Without a service manager nothing
is sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Mapping

# systemd's own advice: a sign of life twice in its timeout.
_SIGNS_PER_TIMEOUT = 2


class Systemd:
    """The service manager of this process, from its environment."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._address = _address(environ)
        self._watchdog_s = _watchdog_s(environ)

    def serving(self, status: str) -> None:
        """Report that this process is ready; ``status`` is a line for people."""
        self._notify(f"STATUS={status}")
        self._notify("READY=1")

    def ending(self) -> None:
        """Report that this process is stopping in order."""
        self._notify("STOPPING=1")

    async def stay_alive(self) -> None:
        """Feed systemd's watchdog as long as the event loop runs, until cancelled.

        Run this on the loop that does the work: if that one hangs, the watchdog expires, and
        systemd restarts the process.
        """
        while self._watchdog_s is not None:
            self._notify("WATCHDOG=1")
            await asyncio.sleep(self._watchdog_s / _SIGNS_PER_TIMEOUT)
        await asyncio.Event().wait()

    def _notify(self, assignment: str) -> None:
        if not self._address:
            return
        # A service works on without its manager, which may be restarting itself.
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender,
        ):
            sender.sendto(assignment.encode(), self._address)


def _address(environ: Mapping[str, str]) -> str:
    """Return the address of systemd's socket; empty without a service manager."""
    address = environ.get("NOTIFY_SOCKET", "")
    # An abstract socket is written with an @ for its first byte, which is zero.
    return f"\0{address[1:]}" if address.startswith("@") else address


def _watchdog_s(environ: Mapping[str, str]) -> float | None:
    """Return the watchdog's timeout; None if it is off."""
    text = environ.get("WATCHDOG_USEC", "")
    return int(text) / 1e6 if text.isdecimal() and int(text) > 0 else None
