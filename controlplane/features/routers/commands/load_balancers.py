"""Creates, changes and deletes load balancers, and records the health of their backends."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.routing import (
    BACKENDS_MAX,
    floating_target,
    selects,
    unknown_router,
)
from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.shared_objects import Records, usable
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.features.routers.commands.floating_ips import leads_to
from shared.errors import FieldError, ValidationFailed
from shared.model import Vm
from shared.records.network.routers import FloatingIp, LoadBalancer, Router
from shared.records.networks import Network
from shared.records.vm_groups import VmGroup

# OVN computes the flows of each one for each network of its router.
BALANCERS_PER_ROUTER_MAX = 100
_LEADER = Author("leader")


class CreateLoadBalancer(Struct, frozen=True, kw_only=True, tag="create_load_balancer"):
    """Returns the balancer's id. Raises NameTaken, UpgradeUnfinished, ValidationFailed.

    In ``balancer``, the floating IP, the router and the VM group are names or ids, and the router
    may be empty.
    """

    balancer: LoadBalancer
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "load balancers")
        new = self.balancer
        floating_ip = transaction.named(FloatingIp, new.floating_ip, new.tenant)
        if floating_ip is None:
            message = f"there is no floating IP {new.floating_ip!r}: see novacron floating-ip ls"
            raise ValidationFailed((FieldError("/floating_ip", "not_found", message),))
        others = list(transaction.all_of(LoadBalancer))
        siblings = [other for other in others if other.floating_ip == floating_ip.id]
        faults = list(_address_faults(transaction, new, floating_ip, siblings))
        router = _router_for(transaction, new, floating_ip, siblings, faults)
        if router is not None:
            new = replace(new, floating_ip=floating_ip.id, router=router.id)
            new = _with_checked_backends(transaction, new, faults)
            if sum(other.router == router.id for other in others) >= BALANCERS_PER_ROUTER_MAX:
                message = f"{router.name!r} has {BALANCERS_PER_ROUTER_MAX} balancers, the maximum"
                faults.append(FieldError("/router", "too_many", message))
        if faults:
            raise ValidationFailed(tuple(faults))
        return make_named(transaction, new, self.by)


class ChangeLoadBalancer(Struct, frozen=True, kw_only=True, tag="change_load_balancer"):
    """Returns the balancer's id; None keeps a value. Raises NotFound, ValidationFailed.

    ``selector`` and ``vm_group`` (a name or an id) replace each other.
    """

    balancer_id: str
    selector: dict[str, str] | None = None
    vm_group: str | None = None
    target_port: int | None = None
    check_s: int | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        balancer = transaction.resource(LoadBalancer, self.balancer_id)
        changed = replace(
            balancer,
            target_port=self.target_port or balancer.target_port,
            check_s=balancer.check_s if self.check_s is None else self.check_s,
        )
        faults: list[FieldError] = []
        if self.selector or self.vm_group:
            changed = replace(changed, selector=self.selector or {}, vm_group=self.vm_group or "")
            changed = _with_checked_backends(transaction, changed, faults)
        if faults:
            raise ValidationFailed(tuple(faults))
        if changed.target_port != balancer.target_port or not changed.check_s:
            changed = replace(changed, health={})
        return change_named(transaction, "load_balancer", changed, self.by)


class DeleteLoadBalancer(Struct, frozen=True, kw_only=True, tag="delete_load_balancer"):
    """Returns the balancer's id; its floating IP stays. Raises NotFound."""

    balancer_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        balancer = transaction.resource(LoadBalancer, self.balancer_id)
        return delete_named(transaction, balancer, self.by)


class NoteBackendHealth(Struct, frozen=True, kw_only=True):
    """Records the results of a balancer's health checks at ``target_port``, by VM id."""

    balancer_id: str
    target_port: int
    health: dict[str, bool]

    def decide(self, transaction: Transaction) -> None:
        balancer = transaction.find(LoadBalancer, self.balancer_id)
        if balancer is None or not balancer.check_s or balancer.target_port != self.target_port:
            return
        transaction.put(replace(balancer, health=self.health))
        names: dict[bool, list[str]] = {True: [], False: []}
        for vm_id, is_healthy in self.health.items():
            vm = transaction.find(Vm, vm_id)
            if vm is not None and is_healthy != balancer.health.get(vm_id, True):
                names[is_healthy].append(vm.name)
        subject, tenant = balancer.id, balancer.tenant
        if vms := names[False]:
            kind = "load_balancer.backend_failing"
            transaction.event(kind, subject, _LEADER, tenant=tenant, vms=vms)
        if vms := names[True]:
            kind = "load_balancer.backend_healthy"
            transaction.event(kind, subject, _LEADER, tenant=tenant, vms=vms)


def _address_faults(
    transaction: Transaction,
    new: LoadBalancer,
    floating_ip: FloatingIp,
    siblings: list[LoadBalancer],
) -> Iterator[FieldError]:
    if (target := floating_target(transaction, floating_ip)) is not None:
        yield FieldError("/floating_ip", "in_use", leads_to(floating_ip, target[0]))
    for other in siblings:
        if (other.protocol, other.port) == (new.protocol, new.port):
            message = f"load balancer {other.name!r} has this port of {floating_ip.name}"
            yield FieldError("/port", "duplicate", message)


def _router_for(
    transaction: Transaction,
    new: LoadBalancer,
    floating_ip: FloatingIp,
    siblings: list[LoadBalancer],
    faults: list[FieldError],
) -> Router | None:
    """Return the named router or the only possible one; None with a fault added."""
    outside = transaction.resource(Network, floating_ip.network)
    possible = [
        router
        for router in transaction.all_of(Router)
        if (router.tenant, router.outside) == (new.tenant, outside.id)
        if all(sibling.router == router.id for sibling in siblings)
    ]
    names = ", ".join(sorted(router.name for router in possible))
    chosen = transaction.named(Router, new.router, new.tenant) if new.router else None
    if chosen in possible or (not new.router and len(possible) == 1):
        return chosen or possible[0]
    if new.router and chosen is None:
        faults.append(unknown_router(new.router))
    elif possible:
        message = f"must be a router that can have {floating_ip.name}: {names}"
        faults.append(FieldError("/router", "not_allowed" if chosen else "missing", message))
    else:
        message = (
            f"no router is attached to network {outside.name!r}: create one (novacron router "
            f"create NAME --outside {outside.name})"
        )
        faults.append(FieldError("/router", "not_found", message))
    return None


def _with_checked_backends(
    transaction: Transaction, balancer: LoadBalancer, faults: list[FieldError]
) -> LoadBalancer:
    """Return a balancer that names its VM group by id; add the faults of its backends."""
    if bool(balancer.selector) == bool(balancer.vm_group):
        code = "not_allowed" if balancer.selector else "missing"
        faults.append(FieldError("/selector", code, "give either labels or a VM group"))
    elif balancer.selector:
        faults += _selector_faults(transaction, balancer)
    elif (group := transaction.named(VmGroup, balancer.vm_group, balancer.tenant)) is None:
        message = f"there is no VM group {balancer.vm_group!r}: see novacron vm-group ls"
        faults.append(FieldError("/vm_group", "not_found", message))
    elif group.deleting:
        faults.append(FieldError("/vm_group", "not_allowed", f"{group.name!r} is being deleted"))
    elif problem := group_problem(transaction, balancer, group):
        faults.append(FieldError("/vm_group", "not_allowed", problem))
    else:
        return replace(balancer, vm_group=group.id)
    return balancer


def group_problem(records: Records, balancer: LoadBalancer, group: VmGroup) -> str:
    """Return why a balancer cannot reach a group's new members; empty if it can."""
    nics = group.current.spec.nics
    networks = filter(None, (usable(records, Network, nic.network, group.tenant) for nic in nics))
    overlays = [network for network in networks if network.ovn]
    router = records.find(Router, balancer.router)
    if router is None or any(network.router == router.id for network in overlays):
        return ""
    problem = f"new members of {group.name!r} are in no network of router {router.name!r}"
    if overlays:
        return f"{problem} (novacron network set {overlays[0].name} --router {router.name})"
    return f"{problem}: use a template with a NIC in an overlay network"


def _selector_faults(transaction: Transaction, balancer: LoadBalancer) -> Iterator[FieldError]:
    networks = (net for net in transaction.all_of(Network) if net.router == balancer.router)
    vms = (vm for network in networks for vm in transaction.vms_in_network(network.id))
    count = len({vm.id for vm in vms if selects(balancer, vm) and not vm.deleting})
    if count > BACKENDS_MAX:
        message = f"matches {count} VMs, but a balancer has at most {BACKENDS_MAX}: add a label"
        yield FieldError("/selector", "too_many", message)
