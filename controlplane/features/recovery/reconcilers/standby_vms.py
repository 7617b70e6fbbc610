"""Plans a member's standby VM from the source's description of the original."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from controlplane.commands.vm.vms import CreateVm
from controlplane.features.peers import wire
from controlplane.features.peers.client import PeerClient
from controlplane.features.peers.services.plan import ArrivalPlan
from controlplane.features.peers.services.plan_nics import RESTRICTED, UNCHECKED
from controlplane.features.recovery.commands.members import BY
from controlplane.features.recovery.commands.moves import must_leave, next_series
from controlplane.features.recovery.commands.standby_vms import FollowOriginal, in_known_pools
from controlplane.features.recovery.services.fit import choose_node
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.context import Context, Principal, Scope
from controlplane.services.placement.placement import hypothetical_vm
from controlplane.services.roles import IN_CLUSTER
from controlplane.services.spec.cloud_init import seal
from shared.errors import CellRefused, NotFound, StateConflict
from shared.journals.peers import TransitStage
from shared.model import Vm
from shared.records.identity import Role, Tenant
from shared.records.peering.peers import Peer
from shared.records.peering.recovery import RecoveryMember, RecoveryPlan

_ABOUT_ADDRESSES = ("address_changes", "address_in_use", "virtual_ip_lost", "link_down", RESTRICTED)


class StandbyVms:
    def __init__(self, term: TermParts, capacity: Capacity) -> None:
        self._term = term
        self._capacity = capacity
        # Each VM is placed, and gets its addresses, beside the ones before.
        self._turn = asyncio.Lock()

    async def follow(self, peer: Peer, plan: RecoveryPlan, member: RecoveryMember) -> None:
        """Create or change a member's standby VM. Raises NovacronError."""
        client, tenant = self._term.ports[PeerClient], self._term.state.find(Tenant, plan.tenant)
        if tenant is None or peer.link is None:
            raise NotFound("the plan's tenant or peer no longer exists")
        vm_id = member.source.vm
        asked = wire.Describe(tenant=tenant.name, vm=vm_id, with_seed=True, for_recovery=True)
        found = await client.ask(peer, "describe", asked, wire.Description)
        if found.vm != vm_id:
            raise CellRefused(f"{peer.name} has described another VM than {vm_id}")
        principal = Principal(BY.principal, IN_CLUSTER[Role.OPERATOR], Scope(tenant=plan.tenant))
        maps = peer.link.networks | plan.networks, peer.link.pools | plan.pools
        async with self._turn:
            context, standby = client.context(), self._existing(member)
            planned = ArrivalPlan(context, principal, member.source, found, *maps, standby)
            planned.check_spec()
            # A standby VM keeps its name while another VM has the original's new one.
            if faults := [f for f in planned.obstacles if not (standby and f.code == "name_taken")]:
                raise StateConflict("; ".join(dict.fromkeys(fault.message for fault in faults)))
            # Unlike in a migration, no operator has seen this VM: its labels put it into the plan.
            if unchecked := [w.message for w in planned.warnings if w.code == UNCHECKED]:
                raise StateConflict(f"{'; '.join(unchecked)}: replace that NIC at the source")
            wanted = hypothetical_vm(context, principal, planned.new)
            new = CreateVm(
                name=found.name,
                tenant=plan.tenant,
                description=found.description,
                labels=found.labels,
                spec=planned.new.spec,
                by=BY,
                seed=None if found.seed is None else seal(context, plan.tenant, found.seed),
                flavor=None if planned.new.flavor is None else planned.new.flavor.id,
                nic_places=found.nic_places,
            )
            follow = FollowOriginal(
                member_id=member.id,
                digest=member.digest,
                found=found,
                new=new,
                vm_id="" if standby is None else standby.id,
                node_id=await _new_node(context, wanted, standby),
                check=self._capacity.check_capacity,
                warnings=tuple(w.message for w in planned.warnings if w.code in _ABOUT_ADDRESSES),
            )
            await self._term.applier.submit(follow)

    def _existing(self, member: RecoveryMember) -> Vm | None:
        """Return a member's standby VM, or the one that it had in an earlier plan."""
        state, source = self._term.state, member.source
        if member.vm:
            return state.find(Vm, member.vm)
        for vm in (state.vms[vm_id].record for vm_id in state.vm_ids_of(member.tenant)):
            is_kept = vm.transit and vm.transit.stage is TransitStage.STANDBY and not vm.deleting
            other = vm.transit.other if vm.transit and is_kept else None
            if other is not None and (other.cell, other.vm) == (source.cell, source.vm):
                return vm
        return None


async def _new_node(context: Context, wanted: Vm, standby: Vm | None) -> str:
    """Return the node for a new standby VM, or for one that moves; empty for any other."""
    state = context.state
    if standby is None:
        return await choose_node(context, wanted)
    if not (must_leave(state, standby) or next_series(state, standby)):
        return ""
    spec = in_known_pools(state, standby, wanted.spec)
    status = replace(wanted.status, leftovers=standby.status.leftovers)
    return await choose_node(context, replace(wanted, id=standby.id, spec=spec, status=status))
