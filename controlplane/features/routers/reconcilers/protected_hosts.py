"""Records the addresses of replicas and of DNS names, so that routers can close them to tenants.

A replica's registration ends with its process, and DNS can fail; the record outlasts both.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Iterable
from urllib.parse import urlsplit

from controlplane.commands.network.machines import hosts_of, is_ipv4
from controlplane.features.ovn.host_lookup import HostLookup
from controlplane.features.routers.commands.routers import NoteProtectedHosts
from controlplane.reconcilers.term_parts import TermParts
from shared.records.coordination import Replica
from shared.records.network.routers import PROTECTED_HOSTS, ProtectedHosts, Router
from shared.text.addresses import host_and_port

log = logging.getLogger(__name__)

RESOLVE_S = 300.0
# Each lookup has a thread.
NAMES_AT_ONCE = 8
PAUSE_S = 0.5
_HTTPS_PORT = 443


class RecordProtectedHosts:
    name = "protected hosts"
    period_s = 30.0

    def __init__(
        self, term: TermParts, lookup: HostLookup, replicas: Callable[[], Iterable[Replica]]
    ) -> None:
        self._term = term
        self._lookup = lookup
        self._replicas = replicas
        self._resolved_s = -math.inf
        self._failed: set[str] = set()

    async def reconcile(self) -> None:
        state = self._term.state
        known = state.find(ProtectedHosts, PROTECTED_HOSTS)
        wanted = None
        if any(stored.record.outside for stored in state.all_of(Router)):
            wanted = await self._hosts(known or ProtectedHosts(id=PROTECTED_HOSTS))
        if wanted != known:
            await self._term.applier.submit(NoteProtectedHosts(hosts=wanted))
        if wanted is not None:
            await asyncio.sleep(PAUSE_S)

    async def _hosts(self, known: ProtectedHosts) -> ProtectedHosts:
        replicas = {replica.name: replica for replica in self._replicas()}
        of_replicas = {name: _hosts_of(replica) for name, replica in replicas.items()}
        others = (host for host in hosts_of(self._term.state) if not is_ipv4(host))
        hosts = {*others, *self._lookup.store_hosts}.union(*of_replicas.values())
        # Overlay networks have no IPv6.
        names = await self._resolved([host for host in hosts if ":" not in host], known)
        addresses = {
            name: tuple(sorted({*replicas[name].addresses}.union(*(names.get(h, ()) for h in own))))
            for name, own in of_replicas.items()
        }
        ports = {
            name: urlsplit(replica.url).port or _HTTPS_PORT for name, replica in replicas.items()
        }
        return ProtectedHosts(
            id=PROTECTED_HOSTS,
            replicas=known.replicas | addresses,
            api_ports=known.api_ports | ports,
            names=names,
            unresolved=tuple(sorted(self._failed & names.keys())),
        )

    async def _resolved(
        self, hosts: Collection[str], known: ProtectedHosts
    ) -> dict[str, tuple[str, ...]]:
        """Return the addresses of names. One that does not resolve keeps those that it had."""
        names = {host: known.names.get(host, ()) for host in sorted(hosts)}
        now_s = asyncio.get_running_loop().time()
        is_due = now_s - self._resolved_s >= RESOLVE_S
        self._resolved_s = now_s if is_due else self._resolved_s
        pending = iter([host for host in names if is_due or host not in known.names])

        async def resolve_next() -> None:
            for host in pending:
                try:
                    names[host] = (host,) if is_ipv4(host) else await self._lookup.resolve(host)
                    self._failed.discard(host)
                except OSError as error:
                    log.warning("the address of %s cannot be resolved: %r", host, error)
                    self._failed.add(host)

        await asyncio.gather(*(resolve_next() for _ in range(NAMES_AT_ONCE)))
        return names


def _hosts_of(replica: Replica) -> set[str]:
    return {urlsplit(replica.url).hostname or "", host_and_port(replica.agent_address)[0]} - {""}
