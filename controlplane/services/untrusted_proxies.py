"""Remembers the addresses that act as proxies before this replica without being trusted."""

from __future__ import annotations

from datetime import datetime, timedelta

# More than a cluster has proxies. Any client with a login can add its own address.
ADDRESSES_MAX = 16
RETENTION = timedelta(hours=1)


class UntrustedProxies:
    def __init__(self) -> None:
        # The least recent comes first.
        self._seen: dict[str, datetime] = {}

    def note(self, address: str, now: datetime) -> None:
        """Remember that a request with a login and ``X-Forwarded-For`` came from an address."""
        self._seen.pop(address, None)
        self._seen[address] = now
        if len(self._seen) > ADDRESSES_MAX:
            del self._seen[next(iter(self._seen))]

    def recent(self, now: datetime) -> list[str]:
        """Return the addresses of the last hour."""
        return sorted(address for address, at in self._seen.items() if now - at < RETENTION)
