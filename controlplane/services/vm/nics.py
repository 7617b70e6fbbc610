"""Lists a VM's NICs, and adds and removes them."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.nic_groups import rules_of
from controlplane.commands.network.routing import default_route_port
from controlplane.commands.network.virtual_ips import refusal_of
from controlplane.commands.upgrade import STORAGE_LEVEL, check_spec, require_level
from controlplane.commands.vm.nics import NIC_CHANGES, AddNic, RemoveNic, with_nic, with_nic_spec
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import PlanView
from controlplane.services.schemas.views import VmView
from controlplane.services.scope import find_vm, needs
from controlplane.services.spec.growth import limit_faults, new_objections
from controlplane.services.spec.requested_addresses import nic_address_faults, trusted_overlays
from controlplane.services.spec.validation import network_faults
from controlplane.services.vm import vms
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import ports_of
from shared.errors import FieldError
from shared.model import NicSpec, Vm
from shared.parts.attachments import Port
from shared.parts.live.changes import Link
from shared.records.network.routers import FloatingIp


class NicView(Struct, frozen=True, kw_only=True):
    """``address`` is the assigned one with its prefix length, such as 10.0.4.17/24.

    ``gateway`` is set if the NIC is to have a default route. ``dhcp``: the guest can ask for these
    settings; otherwise it has them from cloud-init, or from its administrator.

    ``allowed`` are the inbound rules of its security ``groups``; without a group, the NIC is
    unfiltered and this is null. ``floating_ip`` leads to the NIC from outside. ``leaving``: it was
    removed, and stays with its ``link`` down until the guest releases it or stops.

    It may also use its ``virtual_ips``. It has given up its ``leaving_ips``, which stay reserved
    until its node has confirmed that, or the VM has stopped.
    """

    network: str
    overlay: bool
    mac: str
    address: str | None
    gateway: str | None
    dhcp: bool
    slot: int | None
    groups: tuple[str, ...] = ()
    allowed: tuple[str, ...] | None = None
    floating_ip: str | None = None
    link: Link = "up"
    mbit_per_s: int = 0
    leaving: bool = False
    virtual_ips: tuple[str, ...] = ()
    leaving_ips: tuple[str, ...] = ()


class NicList(Struct, frozen=True, kw_only=True):
    items: tuple[NicView, ...]


@needs(Permission.VMS_READ)
async def list_nics(context: Context, principal: Principal, reference: str) -> NicList:
    """Return a VM's NICs in the guest's order. Raises Forbidden, NotFound."""
    vm = find_vm(context, principal, reference).record
    nics = zip(vm.spec.nics, ports_of(vm.id, vm.spec, vm.ports), strict=True)
    return NicList(items=tuple(_view(context.state, vm, nic, port) for nic, port in nics))


@needs(Permission.VMS_WRITE)
async def add_nic(context: Context, principal: Principal, reference: str, nic: NicSpec) -> VmView:
    """Give a VM a NIC after its others, and return the VM.

    Raises Forbidden, NotFound, ValidationFailed with all faults, StateConflict, UpgradeUnfinished,
    and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    require_level(context.state, STORAGE_LEVEL, NIC_CHANGES)
    faults = [*network_faults(context.state, vm.tenant, nic.network, "/network")]
    changed = with_nic(context.state, vm, nic, nic.mac or "", faults)
    faults += nic_address_faults(context.state, principal, vm.tenant, nic)
    check_spec(context.state, changed.spec)
    if all(fault.pointer != "/network" for fault in faults):
        unlimited = with_nic_spec(changed, len(vm.spec.nics), replace(nic, mbit_per_s=0))
        faults += _node_faults(context, principal, vm, unlimited)
        faults += limit_faults(context, principal, unlimited, changed, "/mbit_per_s")
    if faults:
        raise refusal_of(faults)
    overlays = trusted_overlays(context.state, vm.tenant, (nic,))
    command = AddNic(vm_id=vm.id, nic=nic, by=principal.author, overlays=overlays)
    return vms.changed(context, await context.execute(command), vm)


@needs(Permission.VMS_WRITE)
async def remove_nic(context: Context, principal: Principal, reference: str, nic: str) -> VmView:
    """Remove a VM's NIC, named by its MAC or its network, and return the VM.

    Raises Forbidden, NotFound, StateConflict, UpgradeUnfinished, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    require_level(context.state, STORAGE_LEVEL, NIC_CHANGES)
    command = RemoveNic(vm_id=vm.id, nic=nic, by=principal.author)
    return vms.changed(context, await context.execute(command), vm)


@needs(Permission.VMS_WRITE)
async def plan_removal(
    context: Context, principal: Principal, reference: str, nic: str
) -> PlanView:
    """Return the plan for removing a NIC. Raises what ``remove_nic`` raises."""
    vm, revision = find_vm(context, principal, reference).record, cluster_revision(context.state)
    await dry_run(context, RemoveNic(vm_id=vm.id, nic=nic, by=principal.author))
    return plan_view("vm.remove_nic", (planned_vm(context, vm, "change", None),), revision)


def _node_faults(
    context: Context, principal: Principal, vm: Vm, changed: Vm
) -> Iterator[FieldError]:
    """Yield a fault if the VM's node cannot give it the new NIC."""
    if (objections := new_objections(context, vm, changed)) is None:
        return
    node, reasons = objections
    message = (
        f"{vm.name!r} is on node {node.name}, and {reasons}: migrate the VM to a node with this "
        f"network first (novacron vm migrate {vm.name} --to NODE)"
    )
    hidden = (
        f"the node of {vm.name!r} cannot connect it to this network: an administrator can migrate "
        "the VM to one that can"
    )
    yield FieldError("/network", "not_allowed", message if principal.sees_cell else hidden)


def allowed_inbound(state: ClusterState, tenant: str, nic: NicSpec) -> tuple[str, ...] | None:
    """Return the inbound rules of a NIC's groups as text; None if it is unfiltered."""
    rules = rules_of(state, tenant, nic.groups, inbound=True)
    return tuple(map(str, rules)) if nic.groups else None


def _view(state: ClusterState, vm: Vm, nic: NicSpec, port: Port) -> NicView:
    floating_ips = state.all_of(FloatingIp) if port == default_route_port(vm) else ()
    return NicView(
        network=port.network,
        overlay=port.ovn is not None,
        mac=port.mac,
        address=port.address,
        gateway=port.gateway,
        dhcp=port.address is None or port.nat is not None or port.ovn is not None,
        slot=nic.slot,
        groups=nic.groups,
        allowed=allowed_inbound(state, vm.tenant, nic),
        floating_ip=next((ip.record.name for ip in floating_ips if ip.record.vm == vm.id), None),
        link=nic.link,
        mbit_per_s=nic.mbit_per_s,
        leaving=port.mac in vm.leaving_nics,
        virtual_ips=port.virtual_ips,
        leaving_ips=port.leaving_ips,
    )
