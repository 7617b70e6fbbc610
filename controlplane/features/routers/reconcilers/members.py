"""Decides by OVN's health checks whether members with ``--ready load-balancer`` are ready.

OVN keeps a backend's last result while nobody checks it, and calls it offline while its port is
down. So a result counts only once the present guest's node has had the time to replace it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import timedelta

from controlplane.commands.network.routing import is_serving, router_of
from controlplane.features.ovn.port import CheckedPort
from controlplane.features.ovn.reconcilers.connections import Connections
from controlplane.features.ovn.reconcilers.service import ServeOvn
from controlplane.features.ovn.router_rows import check_delay_s
from controlplane.features.routers.commands.members import NoteMemberHealth
from controlplane.features.routers.reconcilers.health import PAUSE_S
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.term_parts import TermParts
from shared.model import Node, NodeState, ObservedPower, Vm
from shared.parts.firewall import IpProtocol
from shared.parts.membership import CheckKind, Health
from shared.records.network.routers import LoadBalancer
from shared.records.vm_groups import VmGroup

# A guest that keeps crashing stays FAILING for so long after each start, unless its check passes.
BOOT_TIME = timedelta(minutes=1)


class RecordMemberHealth:
    name = "member health"
    period_s = 5.0

    def __init__(self, term: TermParts, service: ServeOvn) -> None:
        self._term = term
        self._service = service
        self._connections = Connections(term.state, service)
        # Since when a guest has been checked without interruption, in this pass and the last one.
        self._checked_s: dict[object, float] = {}
        self._earlier_s: dict[object, float] = {}

    async def reconcile(self) -> None:
        state = self._term.state
        self._earlier_s, self._checked_s = self._checked_s, {}
        if not state.count(VmGroup):
            return
        balancers: dict[str, list[LoadBalancer]] = {}
        for balancer in (stored.record for stored in state.all_of(LoadBalancer)):
            # A UDP check also passes if nothing answers, as while a guest boots.
            if balancer.check_s and balancer.protocol is IpProtocol.TCP:
                balancers.setdefault(balancer.vm_group, []).append(balancer)
        notes = [
            note
            for group_id in sorted(stored.record.id for stored in state.all_of(VmGroup))
            for vm in sorted(state.members_of(group_id), key=lambda vm: vm.id)
            if (note := self._note(vm, balancers.get(group_id, []))) is not None
        ]
        await submit_together(self._term.applier, notes)
        await asyncio.sleep(PAUSE_S)

    def _note(self, vm: Vm, balancers: list[LoadBalancer]) -> NoteMemberHealth | None:
        member = vm.member
        if member is None or member.check.kind is not CheckKind.LOAD_BALANCER:
            return None
        results = {
            check[2]: self._result(vm, check, check_s)
            for check, check_s in self._checks(vm, balancers)
        }
        if not results or None in results.values():
            # A ready member keeps its traffic, but a failure must be seen again.
            is_doubted = member.health is Health.FAILING and not self._has_just_crashed(vm)
            return NoteMemberHealth(seen=vm, health=Health.UNKNOWN) if is_doubted else None
        # A further balancer with a wrong port must not take the members out of the others.
        if (any if member.was_ready else all)(results.values()):
            is_known = member.health is Health.READY and member.was_ready
            return None if is_known else NoteMemberHealth(seen=vm, health=Health.READY)
        if member.health is Health.FAILING:
            return None
        port = min(port for port, passes in results.items() if not passes)
        failure = f"the load balancer cannot connect to port {port}"
        return NoteMemberHealth(seen=vm, health=Health.FAILING, failure=failure)

    def _checks(self, vm: Vm, balancers: list[LoadBalancer]) -> Iterator[tuple[CheckedPort, int]]:
        """Yield the checks of a member, each with its interval."""
        for balancer in balancers:
            for nic in vm.ports:
                router = router_of(self._term.state, nic)
                if nic.ovn is not None and router is not None and router.id == balancer.router:
                    check = nic.ovn.port, balancer.protocol.value, balancer.target_port
                    yield check, balancer.check_s
                    break

    def _result(self, vm: Vm, check: CheckedPort, check_s: int) -> bool | None:
        """Return whether a member passes a check; None if the check could not be made."""
        writer, node = self._service.writer, self._term.state.find(Node, vm.status.node or "")
        if writer is None or node is None or not _can_check(node, vm):
            return None
        guest = writer, node.id, vm.status.generation, check
        # It is None for a moment after each change of the VM's wiring.
        is_connected = self._connections.is_connected(vm, node)
        if is_connected is False or (is_connected is None and guest not in self._earlier_s):
            return None
        now_s = asyncio.get_running_loop().time()
        since_s = self._checked_s[guest] = self._earlier_s.get(guest, now_s)
        return writer.health.get(check) if now_s - since_s > check_delay_s(check_s) else None

    def _has_just_crashed(self, vm: Vm) -> bool:
        attempt, now = vm.status.attempt, self._term.clock.now()
        is_up = attempt and is_serving(vm) and abs(now - attempt.permitted_at) > BOOT_TIME
        return bool(vm.status.crashes) and not is_up


def _can_check(node: Node, vm: Vm) -> bool:
    is_following = node.state is NodeState.READY and node.ovn_behind_since is None
    runs = is_serving(vm) and vm.status.power_seen is ObservedPower.RUNNING
    return is_following and runs and vm.status.migration is None
