"""Looks up the DNS names of etcd's endpoints, so that fencing recognizes the members' machines."""

from __future__ import annotations

import asyncio
import contextlib
from ipaddress import ip_address

from shared.text.addresses import host_and_port

# Fencing waits for this, perhaps because the name server ran on the failed node.
LOOKUP_S = 0.5


class EndpointNames:
    """Each name has one lookup at a time, and keeps its last addresses while lookups fail."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[str, ...]] = {}
        self._lookups: dict[str, asyncio.Task[None]] = {}

    async def resolve(self, endpoint: str) -> tuple[str, ...] | None:
        """Return the addresses of a ``host:port`` as in ``MemberStatus.resolved``."""
        try:
            host = host_and_port(endpoint)[0]
        except ValueError:
            return ()
        with contextlib.suppress(ValueError):
            ip_address(host)
            return ()
        if host not in self._lookups or self._lookups[host].done():
            self._lookups[host] = asyncio.create_task(self._look_up(host))
        await asyncio.wait([self._lookups[host]], timeout=LOOKUP_S)
        return self._known.get(host)

    async def _look_up(self, host: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(host, None)
            self._known[host] = tuple(sorted({str(entry[4][0]) for entry in found}))
