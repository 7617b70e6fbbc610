"""Adds to the faults of two clusters: paused and suspended leaders, and a site without power."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from shared.journals.recovery import RecoveryJournal
from shared.model import Operation
from shared.records.peering.recovery import RecoveryMember
from tests.sim.components.replica import SimReplica
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.peers.faults import AIM_S, Faults, confirm_off
from tests.sim.peers.sites import Site
from tests.sim.recovery.sites import Sites
from tests.sim.virtual_loop import true_time_s

# Of the commits that begin a copy.
COPY_SHARE = 0.08
# The rate of the clock of a machine that is suspended.
STANDING = 1e-6


class SiteFaults(Faults):
    def __init__(self, sites: Sites, *, restores: bool) -> None:
        super().__init__(sites, restores=restores, loses=False)
        self._kinds += [self.pause_leader, self.reboot_node, self.confirm_node_off]

    async def pause_leader(self, site: Site) -> None:
        replica = _leader(site)
        if replica and (process := replica.process) and self._take(site):
            process.pause()
            site.cluster.network.paused(process)
            await self._last()
            process.resume()
            self._busy.discard(site)

    async def confirm_node_off(self, site: Site) -> None:
        """Its VMs on shared pools restart elsewhere, and it returns."""
        if not site.restores and (node := self._node(site)):
            node.lose_power()
            await confirm_off(site, node)
            await self._last()
            node.boot()
            self._busy.discard(node)

    async def restore(self, site: Site) -> None:
        before = site.restores
        await super().restore(site)
        if site.restores > before:
            await self._last()
            await site.request("POST", "/cluster/actions/confirm-restore", {})

    def has(self, part: object) -> bool:
        return part in self._busy

    @asynccontextmanager
    async def reserved(self, *parts: object) -> AsyncIterator[None]:
        """Wait until other faults have left control planes and nodes, and keep them away."""
        for part in parts:
            while not self._take(part):  # noqa: ASYNC110 - faults end without a signal
                await asyncio.sleep(0.5)
        yield
        self._busy.difference_update(parts)

    @asynccontextmanager
    async def suspended_leader(self, site: Site) -> AsyncIterator[None]:
        """Suspend the leader's machine before its next call; it wakes as if it still led."""
        async with self.reserved(site):
            if (replica := _leader(site)) is None:
                yield
                return
            cluster, host, url = site.cluster, replica.name, site.url(replica.name)
            others = [*(it.host for it in cluster.etcd.members), *cluster.nodes, *cluster.replicas]
            links = [link for it in others if it != host for link in ((it, host), (host, it))]
            await self._before_call(site)
            cluster.trace.note(f"suspend {host}")
            since_s = true_time_s()
            cluster.set_rate(host, STANDING)
            site._users.links[url].cut()
            for link in links:
                cluster.network.cut(*link)
            try:
                yield
            finally:  # After a violation too, or the replica would never stop.
                cluster.trace.note(f"wake {host}")
                cluster.set_rate(host, 1.0)
            cluster.host_clock(host).date_off_s += (true_time_s() - since_s) * (1 - STANDING)
            await asyncio.sleep(5)
            site._users.links[url].restore()
            for link in links:
                cluster.network.heal(*link)

    async def _before_call(self, site: Site) -> None:
        source, called = site.other, asyncio.Event()
        source.on_call = lambda path: path.endswith("/list") and called.set()
        await asyncio.wait({waiting := asyncio.create_task(called.wait())}, timeout=30)
        waiting.cancel()
        await asyncio.sleep(self._rng.uniform(9, 10))

    def _step_of(self, operation: Operation) -> str:
        is_ours = isinstance(operation.saga, RecoveryJournal)
        return f"{operation.kind.partition('.')[2]} {operation.phase}" if is_ours else ""

    def _aim(self, site: Site, event: SimEvent) -> None:
        super()._aim(site, event)
        for _, key, record in event.records if isinstance(event, Committed) else ():
            if isinstance(record, Operation) and isinstance(record.saga, RecoveryJournal):
                moment, share = (record.phase, record.undoing, record.saga.stage), self._share
            elif isinstance(record, RecoveryMember) and record.pending:
                moment, share = record.pending.copy, COPY_SHARE
            else:
                continue
            is_new, self._moments[f"plan {key}"] = (
                self._moments.get(f"plan {key}") != moment,
                moment,
            )
            if is_new and self._rng.random() < share:
                self._strike(self._rng.choice(AIM_S))


def _leader(site: Site) -> SimReplica | None:
    leading, replicas = site.cluster.leading(), site.cluster.replicas.values()
    return next((it for it in replicas if leading and it.control_plane is leading), None)
