"""Adopts domains that were created outside NovaCron, and manages them.

An adoption only creates a record. When the VM is to be managed, its node writes the VM's id into
the domain's metadata, and the guest's state at that time becomes its desired state, so that no
guest starts or stops because of it. A release (`releases.py`) is the reverse.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.network.virtual_ips import with_ports
from controlplane.commands.network.vm_allocation import nat_of
from controlplane.commands.operations import (
    ADOPT,
    MANAGE,
    open_operation,
    open_operation_id,
    put_vm,
    record_done,
)
from controlplane.commands.resources.returning_records import forget_deleted
from controlplane.commands.restored import must_tell
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import IMAGES_LEVEL, TOPOLOGY_LEVEL, has_level, require_level
from controlplane.commands.vm.releases import released
from shared.derived.problems import problem
from shared.derived.vm_properties import PLACED
from shared.errors import StateConflict
from shared.messages.foreign_domains import ForeignDomain, ForeignNic
from shared.messages.protocol import VmReport
from shared.model import (
    Attempt,
    AttemptState,
    Condition,
    NicSpec,
    ObservedPower,
    Power,
    Problem,
    Vm,
    VmStatus,
)
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.attachments import DiskState, Port
from shared.parts.ovn import INTEGRATION_BRIDGE
from shared.records.networks import Network
from shared.runtime.ids import looks_like_id

# The desired power of an adopted VM follows its guest until a user changes it.
_POWERS: dict[ObservedPower, Power] = {
    ObservedPower.RUNNING: Power.RUNNING,
    ObservedPower.PAUSED: Power.PAUSED,
}
_NAME_LENGTH_MAX = 63
_NOT_IN_A_NAME = re.compile(r"[^a-z0-9.-]+")


class AdoptDomain(Struct, frozen=True, kw_only=True, tag="adopt_domain"):
    """Returns the operation's id. Raises StateConflict, UpgradeUnfinished.

    ``domain`` is the node's latest description; ``manage``: the VM is to be managed as well.
    """

    node_id: str
    tenant: str
    domain: ForeignDomain
    manage: bool
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "adopting domains")
        node, domain = transaction.node(self.node_id), self.domain
        if domain.refused or domain.spec is None:
            raise StateConflict(f"domain {domain.name!r} cannot be adopted: {domain.refused}")
        has_copy = any(vm.id == domain.vm_id and vm.has_copy for vm in node.recovery.vms)
        if domain.vm_id and (has_copy or must_tell(transaction.cluster(), node)):
            # An adoption would lose what the copy of its record has.
            raise StateConflict(
                f"the VMs of {node.name!r} are still being checked after the cluster restore: try "
                "again in a moment"
            )
        known = transaction.vm_by_domain(domain.uuid)
        if known is not None and not _has_left(known):
            where = transaction.node(known.status.node or "").name
            raise StateConflict(
                f"VM {known.name!r} on {where} has the same UUID as {domain.name!r}"
            )
        vm = _vm_of(transaction, self.tenant, node.id, domain, known)
        if any(port.virtual_ips for port in vm.ports):
            vm = _with_virtual_ips(transaction, vm, self.by)
        forget_deleted(transaction, vm.id)  # It was undeleted after the restored backup.
        transaction.audit(ADOPT, vm.id, self.by, vm.tenant)
        transaction.event(
            "vm.adopted",
            vm.id,
            self.by,
            tenant=vm.tenant,
            node=node.id,
            node_name=node.name,
            domain=domain.name,
            power=domain.power.value,
        )
        if not self.manage:
            operation_id = record_done(transaction, ADOPT, vm, self.by)
            put_vm(transaction, vm)
            return operation_id
        operation_id = open_operation(transaction, ADOPT, vm, self.by)
        put_vm(transaction, _marking(vm))
        return operation_id


class ManageVm(Struct, frozen=True, kw_only=True, tag="manage_vm"):
    """Returns the operation's id. Raises NotFound; StateConflict unless the VM is only watched."""

    vm_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = transaction.vm(self.vm_id)
        stage = None if vm.adoption is None else vm.adoption.stage
        if stage is AdoptionStage.MARKING:
            known = open_operation_id(transaction, MANAGE, vm) or open_operation_id(
                transaction, ADOPT, vm
            )
            return known or open_operation(transaction, MANAGE, vm, self.by)
        if stage is not AdoptionStage.WATCHED:
            state = "is being released" if stage is AdoptionStage.RELEASING else "is managed"
            raise StateConflict(f"{vm.name!r} {state} already")
        operation_id = open_operation(transaction, MANAGE, vm, self.by)
        transaction.audit(MANAGE, vm.id, self.by, vm.tenant)
        put_vm(transaction, _marking(vm))
        return operation_id


def plugged(
    networks: Iterable[Network], domain: ForeignDomain
) -> tuple[tuple[Port, ...], tuple[str, ...]]:
    """Return the ports of a domain's NICs, and a tie for each NIC whose bridge has no network."""
    known = sorted(
        (network for network in networks if network.ovn is None), key=lambda each: each.id
    )
    ports, ties = list[Port](), list[str]()
    for nic in domain.nics:
        own = [port for port in possible_ports(known, nic) if port.address] if domain.vm_id else []
        port = own[0] if own else _port(known, nic)
        if port is not None:
            ports.append(port)
            if port.nat is not None:
                ties.append(f"its NIC {nic.mac} gets its address in {nic.network} from its node")
            continue
        if nic.bridge == INTEGRATION_BRIDGE:
            ties.append(f"its NIC {nic.mac} is in an OVN network, which adopted VMs cannot use")
            continue
        ties.append(
            f"its NIC {nic.mac} is on bridge {nic.bridge}, which has no network: create one "
            f"(novacron network create NAME --bridge {nic.bridge}), then release and adopt it "
            "again"
        )
    return tuple(ports), tuple(ties)


def possible_ports(networks: Iterable[Network], nic: ForeignNic) -> Iterator[Port]:
    """Yield a port for each network with a subnet that a NIC of NovaCron's may be in.

    Several VLANs can share a bridge. A NIC whose address is known is in the one that contains it.
    """
    for network in networks:
        is_named = not network.bridge and network.name == nic.network
        is_on_bridge = bool(network.bridge) and network.bridge == nic.bridge
        if network.ovn or network.subnet is None or not (is_named or is_on_bridge):
            continue
        port = Port(
            network=network.name,
            mac=nic.mac,
            bridge=network.bridge,
            vlan=network.vlan,
            nat=nat_of(network),
        )
        subnet = ipaddress.ip_network(network.subnet)
        try:
            address = ipaddress.ip_address(nic.address)
        except ValueError:
            yield port
        else:
            if address in subnet:
                own = f"{address}/{subnet.prefixlen}"
                yield replace(port, address=own, virtual_ips=nic.virtual_ips)


def observe_adopted(transaction: Transaction, vm: Vm, report: VmReport, by: Author) -> Vm | None:
    """Apply a report on a VM that is only watched; return the VM once it is managed."""
    assert vm.adoption is not None, "only an adopted VM is watched"
    if vm.adoption.stage is AdoptionStage.RELEASING:
        if report.removed:
            released(transaction, vm, by)
        elif vm.adoption.created and report.keeps_managed:
            # The node has changed nothing, and does not try again by itself. Any other fault may
            # have been reported before the node was told.
            status = replace(vm.status, fault=report.fault)
            put_vm(transaction, replace(vm, adoption=None, status=status))
        return None
    marking = vm.adoption.stage is AdoptionStage.MARKING
    if marking and report.generation == vm.status.generation:
        return _observe_marking(transaction, vm, report)
    if report.power is ObservedPower.UNKNOWN or report.fault is not None:
        return None
    seen = _as_seen(vm, report.power)
    fault = _gone(vm) if report.power is ObservedPower.ABSENT else None
    seen = replace(seen, status=replace(seen.status, fault=fault))
    # A VM that was managed before has used generations that no record contains.
    used = max(vm.status.generation, report.highest_used)
    seen = replace(seen, status=replace(seen.status, generation=used))
    if seen != vm:
        if report.power is not vm.status.power_seen:
            transaction.event(
                f"vm.{report.power.value}", vm.id, by, tenant=vm.tenant, node=vm.status.node
            )
        put_vm(transaction, seen)
    return None


def _observe_marking(transaction: Transaction, vm: Vm, report: VmReport) -> Vm | None:
    """Apply a node's report on whether the domain's metadata has the VM's id."""
    if report.power is ObservedPower.UNKNOWN:
        return None
    if report.fault is not None or report.power is ObservedPower.ABSENT:
        status = replace(vm.status, fault=report.fault or _gone(vm))
        put_vm(transaction, _at_stage(replace(vm, status=status), AdoptionStage.WATCHED))
        return None
    assert vm.status.node is not None, "an adopted VM is where its domain is"
    node = transaction.node(vm.status.node)
    attempt = Attempt(
        generation=report.generation,
        node=node.id,
        boot_id=node.boot_id,
        state=AttemptState.PERMITTED,
        permitted_at=transaction.now,
    )
    if report.power in _POWERS:
        vm = _as_seen(vm, report.power)
    # It has its place already, however full its node is.
    placed = Condition(type=PLACED, status=True, since=transaction.now)
    status = with_condition(replace(vm.status, attempt=attempt, fault=None), placed)
    managed = _at_stage(replace(vm, status=status), AdoptionStage.MANAGED)
    put_vm(transaction, managed)
    return managed


def _gone(vm: Vm) -> Problem:
    return problem(
        "domain_gone",
        f"its node no longer has a domain {vm.domain_name!r}: release the VM, and adopt the "
        "domain again if it was only renamed",
    )


def _as_seen(vm: Vm, power: ObservedPower) -> Vm:
    wanted = _POWERS.get(power, Power.STOPPED)
    return replace(
        vm,
        spec=replace(vm.spec, power=wanted),
        status=replace(vm.status, power_seen=power),
    )


def _with_virtual_ips(transaction: Transaction, vm: Vm, by: Author) -> Vm:
    """Reserve the virtual IPs of a VM whose record a restore has lost. Raises StateConflict."""
    from controlplane.commands.vm.recovered_nics import NicRecovery

    obstacles: list[str] = []
    recovery = NicRecovery(transaction, by, obstacles, [])
    ports = [recovery.with_virtual_ips(vm, port) for port in vm.ports]
    if obstacles:
        why = "; ".join(obstacles)
        raise StateConflict(f"domain {vm.domain_name!r} cannot be adopted by this tenant: {why}")
    return with_ports(vm, ports)


def _marking(vm: Vm) -> Vm:
    """Return a VM whose node is to mark its domain, with a generation that was never used."""
    status = replace(vm.status, generation=vm.status.generation + 1, fault=None)
    return _at_stage(replace(vm, status=status), AdoptionStage.MARKING)


def _at_stage(vm: Vm, stage: AdoptionStage) -> Vm:
    assert vm.adoption is not None, "only an adopted VM has stages"
    return replace(vm, adoption=replace(vm.adoption, stage=stage))


def _has_left(vm: Vm) -> bool:
    """Return whether a watched domain was moved away by hand: its record then follows it."""
    assert vm.adoption is not None, "only adopted VMs are found by their domain"
    watched = vm.adoption.stage is AdoptionStage.WATCHED
    return watched and vm.status.power_seen is ObservedPower.ABSENT


def _vm_of(
    transaction: Transaction, tenant: str, node_id: str, domain: ForeignDomain, known: Vm | None
) -> Vm:
    """Return the record of a domain: ``known`` with the domain's new state, or a new record."""
    assert domain.spec is not None, "it was not refused"
    ports, unplugged = plugged(transaction.all_of(Network), domain)
    nics = tuple(NicSpec(network=port.network) for port in ports)
    sockets = domain.spec.sockets if has_level(transaction, TOPOLOGY_LEVEL) else None
    spec = replace(domain.spec, nics=nics, sockets=sockets)
    name = _free_name(transaction, tenant, domain) if known is None else known.name
    vm_id = known.id if known is not None else domain.vm_id or transaction.new_id("vm")
    # A generation is never used twice, wherever the domain has been since.
    given = 0 if known is None else known.status.generation
    vm = Vm(
        id=vm_id,
        name=name,
        tenant=tenant if known is None else known.tenant,
        labels={} if known is None else known.labels,
        created_at=transaction.now if known is None else known.created_at,
        updated_at=transaction.now,
        spec=spec,
        domain_name=domain.name,
        domain_uuid=domain.uuid,
        ports=ports,
        disks=DiskState(files=domain.files),
        protected=True,
        adoption=Adoption(
            ties=(*domain.ties, *unplugged),
            settings=(*domain.settings, *unplugged),
            notes=domain.notes,
            autostart=domain.autostart,
        ),
        status=VmStatus(node=node_id, generation=max(given, domain.generation), has_run=True),
    )
    return _as_seen(vm, domain.power)


def _port(networks: Iterable[Network], nic: ForeignNic) -> Port | None:
    """Return the port of a NIC; None when no network has its bridge."""
    for network in networks:
        if network.bridge == nic.bridge and network.vlan is None and network.trunk is None:
            return Port(network=network.name, mac=nic.mac, bridge=nic.bridge)
        if network.nat and network.name == nic.network:
            return Port(network=network.name, mac=nic.mac, nat=nat_of(network))
    return Port(network=nic.network, mac=nic.mac) if nic.network else None


def _free_name(transaction: Transaction, tenant: str, domain: ForeignDomain) -> str:
    """Return a name for the VM: its domain's, as far as names allow, and unique."""
    return next(n for n in _names(domain) if transaction.vm_by_name(tenant, n) is None)


def _names(domain: ForeignDomain) -> Iterator[str]:
    # A domain that NovaCron created has its VM's name as its title, also after its release.
    is_ours = domain.vm_id or looks_like_id(domain.name)
    label = domain.title if is_ours and domain.title else domain.name
    plain = _NOT_IN_A_NAME.sub("-", label.lower()).strip("-.")
    if not plain or looks_like_id(plain):
        plain = "adopted"
    yield plain[:_NAME_LENGTH_MAX].strip("-.")
    number = 1
    while True:
        number += 1
        suffix = f"-{number}"
        yield plain[: _NAME_LENGTH_MAX - len(suffix)].strip("-.") + suffix
