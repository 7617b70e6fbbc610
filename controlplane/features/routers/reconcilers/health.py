"""Records the results of the load balancers' health checks, so that every replica can show them."""

from __future__ import annotations

import asyncio

from controlplane.commands.network.routing import backends_of, networks_by_router, vms_behind
from controlplane.features.ovn.reconcilers.service import ServeOvn
from controlplane.features.routers.commands.load_balancers import NoteBackendHealth
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from shared.records.network.routers import LoadBalancer

# Bounds the writes of a backend that keeps failing and recovering.
PAUSE_S = 1.0


class RecordBackendHealth:
    name = "backend health"
    period_s = 30.0

    def __init__(self, term: TermParts, service: ServeOvn) -> None:
        self._term = term
        self._service = service

    async def reconcile(self) -> None:
        state, writer = self._term.state, self._service.writer
        balancers = [
            stored.record for stored in state.all_of(LoadBalancer) if stored.record.check_s
        ]
        if writer is None or not balancers:
            return
        networks = networks_by_router(state)
        routers = {balancer.router for balancer in balancers}
        behind = {router: vms_behind(state, networks.get(router, ())) for router in routers}
        notes = []
        for balancer in balancers:
            check = balancer.protocol.value, balancer.target_port
            health = {
                vm.id: result
                for vm, port in backends_of(state, balancer, behind[balancer.router])
                if port.ovn and (result := writer.health.get((port.ovn.port, *check))) is not None
                # OVN calls a backend offline while its port changes nodes.
                if result or vm.status.migration is None or balancer.health.get(vm.id) is False
            }
            if health != balancer.health:
                notes.append(
                    NoteBackendHealth(balancer_id=balancer.id, target_port=check[1], health=health)
                )
        await submit_together(self._term.applier, notes)
        await asyncio.sleep(PAUSE_S)
