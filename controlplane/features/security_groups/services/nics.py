"""Sets the security groups, link state, rate limit and virtual IPs of a NIC."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import UNSET
from msgspec.structs import replace

from controlplane.commands.network.nic_groups import (
    SECURITY_GROUPS,
    effective_groups,
    group_faults,
)
from controlplane.commands.network.virtual_ips import virtual_ip_faults
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, require_level
from controlplane.commands.vm.nics import (
    NIC_SETTINGS,
    SetNicGroups,
    SetNicLink,
    nic_index,
    with_nic_spec,
)
from controlplane.features.security_groups.schemas import FirewallPlan, NicPatch
from controlplane.features.security_groups.services.cut_off import NicChange, plan_of
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.schemas.views import VmView
from controlplane.services.scope import find_vm, needs
from controlplane.services.spec.growth import limit_faults, new_objections
from controlplane.services.vm import vms
from shared.derived.vm_properties import ports_of
from shared.errors import FieldError, ValidationFailed
from shared.model import Vm


@needs(Permission.VMS_WRITE)
async def set_nic_groups(
    context: Context, principal: Principal, reference: str, nic: str, patch: NicPatch
) -> VmView:
    """Change a NIC, and return the VM.

    Raises Forbidden, NotFound, ValidationFailed, StateConflict, UpgradeUnfinished, and what
    committing raises.
    """
    change, command = _change(context, principal, reference, nic, patch)
    return vms.changed(context, await context.execute(command), change.vm)


@needs(Permission.VMS_WRITE)
async def plan_nic_groups(
    context: Context, principal: Principal, reference: str, nic: str, patch: NicPatch
) -> FirewallPlan:
    """Return what other groups would cut off at a NIC. Raises what the change raises."""
    change, command = _change(context, principal, reference, nic, patch)
    await dry_run(context, command)
    return plan_of(context.state, change.vm.tenant, change.groups, (change,))


def _change(
    context: Context, principal: Principal, reference: str, nic: str, patch: NicPatch
) -> tuple[NicChange, SetNicGroups | SetNicLink]:
    vm = find_vm(context, principal, reference).record
    require_level(context.state, TOPOLOGY_LEVEL, SECURITY_GROUPS)
    index, by = nic_index(vm, nic), principal.author
    port, wanted = ports_of(vm.id, vm.spec, vm.ports)[index], vm.spec.nics[index]
    link, limit = patch.link or None, None if patch.mbit_per_s is UNSET else patch.mbit_per_s
    addresses = None if patch.virtual_ips is UNSET else patch.virtual_ips
    sets_link = link is not None or limit is not None or addresses is not None
    if sets_link:
        require_level(context.state, REVIEW_LEVEL, NIC_SETTINGS)
    groups, faults = None, list[FieldError]()
    if not sets_link or patch.groups is not UNSET or patch.unfiltered is not UNSET:
        wanted = replace(wanted, groups=patch.groups or (), unfiltered=bool(patch.unfiltered))
        faults += group_faults(
            context.state,
            vm.tenant,
            wanted,
            "",
            is_overlay=bool(port.ovn),
            is_trunk=bool(port.trunk),
        )
        faults += _node_faults(context, principal, vm, with_nic_spec(vm, index, wanted))
        groups = SetNicGroups(
            vm_id=vm.id, nic=nic, groups=wanted.groups, unfiltered=wanted.unfiltered, by=by
        )
    if limit:
        limited = with_nic_spec(vm, index, replace(vm.spec.nics[index], mbit_per_s=limit))
        faults += limit_faults(context, principal, vm, limited, "/mbit_per_s")
    if faults:
        faults += virtual_ip_faults(context.state, vm.tenant, port, addresses or (), vm.ports, "")
        raise ValidationFailed(tuple(faults))
    change = NicChange(vm, index, effective_groups(wanted, port))
    if groups is not None and not sets_link:
        return change, groups
    return change, SetNicLink(
        vm_id=vm.id,
        nic=nic,
        link=link,
        mbit_per_s=limit,
        virtual_ips=addresses,
        groups=groups,
        by=by,
    )


def _node_faults(
    context: Context, principal: Principal, vm: Vm, changed: Vm
) -> Iterator[FieldError]:
    """Yield a fault for each node that has the guest, or must start it, and cannot filter it."""
    claim = vm.status.migration
    for node_id in filter(None, (vm.status.node, None if claim is None else claim.destination)):
        if (objections := new_objections(context, vm, changed, node_id)) is not None:
            node, reasons = objections
            hidden = (
                f"the node of {vm.name!r} cannot filter this network: an administrator can set "
                "`agent_bridge_firewall: true` for it, or migrate the VM"
            )
            message = f"{vm.name!r} is on node {node.name}, and {reasons}"
            yield FieldError("/groups", "not_allowed", message if principal.sees_cell else hidden)
