"""Adds and removes the NICs of VMs, and sets their security groups, links, limits and virtual IPs.

A NIC is in the record before its guest gets it, and until its guest has lost it (decision 91).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.live.changes import check_live_change, with_live_change
from controlplane.commands.network.leaving_nics import without_nics
from controlplane.commands.network.nic_groups import (
    SECURITY_GROUPS,
    group_faults,
    with_default_group,
)
from controlplane.commands.network.routing import check_floating_ip_kept, with_default_route
from controlplane.commands.network.virtual_ips import refusal_of, virtual_ip_faults, with_ports
from controlplane.commands.network.vm_allocation import (
    Library,
    check_overlays_exist,
    free_mac,
    port_of,
    too_many_ovn_nics,
)
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    HARDWARE_LEVEL,
    REVIEW_LEVEL,
    STORAGE_LEVEL,
    TOPOLOGY_LEVEL,
    check_spec,
    has_level,
    require_level,
)
from controlplane.commands.vm.vm_patch import check_redefinable
from shared.derived.live_changes import has_open_attempt, port_for_stopped
from shared.derived.states import check_local
from shared.derived.vm_properties import ports_of
from shared.errors import FieldError, NotFound, StateConflict, ValidationFailed
from shared.model import NICS_MAX, NicSpec, Node, Vm
from shared.parts.attachments import VIRTUAL_IPS_MAX, Port
from shared.parts.firewall import ADOPTED_IS_UNFILTERED
from shared.parts.live.changes import ChangeKind, Link
from shared.parts.nic_places import NicPlaces, with_added_nic, with_port_of_last
from shared.parts.ovn import is_older
from shared.text.mac_addresses import mac_fault, plain_mac

NIC_CHANGES = "vm nic add and rm"
NIC_SETTINGS = "a NIC's link state, rate limit or virtual IPs"


class AddNic(Struct, frozen=True, kw_only=True, tag="add_nic"):
    """Gives a VM a NIC after its others, and returns the VM's id.

    ``overlays`` are as in ``CreateVm``.
    Raises NotFound, UpgradeUnfinished, ValidationFailed, StateConflict.
    """

    vm_id: str
    nic: NicSpec
    by: Author
    overlays: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> str:
        vm = _changeable(transaction, self.vm_id)
        check_overlays_exist(transaction, self.overlays, "/network")
        if self.nic.groups:
            require_level(transaction, TOPOLOGY_LEVEL, SECURITY_GROUPS)
        # Not the MAC of its position: the guest may have settings for a removed NIC with that one.
        mac = self.nic.mac or free_mac(transaction, transaction.new_id("nic"), 0)
        faults: list[FieldError] = []
        changed = with_nic(transaction, vm, self.nic, mac, faults)
        check_spec(transaction, changed.spec)
        if changed.ports[-1].ovn is not None:
            faults += _older_ovn(transaction, vm)
        if faults:
            raise refusal_of(faults)
        check_floating_ip_kept(transaction, changed)
        nic = with_default_group(transaction, vm.tenant, self.nic, changed.ports[-1], self.by)
        changed = with_nic_spec(changed, len(vm.spec.nics), nic)
        changed = replace(changed, nic_places=_places_with(transaction, vm, self.nic))
        changed = with_live_change(
            transaction, vm, changed, ChangeKind.ADD_NIC, self.by, mac=mac, plugs=True
        )
        record_nic(transaction, changed, changed.ports[-1], self.by, "add_nic", "nic_added")
        return vm.id


class RemoveNic(Struct, frozen=True, kw_only=True, tag="remove_nic"):
    """Removes the NIC that ``nic`` names, as in ``nic_index``, and returns the VM's id.

    Raises NotFound, UpgradeUnfinished, StateConflict.
    """

    vm_id: str
    nic: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        index = nic_index(transaction.vm(self.vm_id), self.nic)
        vm = _changeable(transaction, self.vm_id)
        nics, ports = list(vm.spec.nics), list(ports_of(vm.id, vm.spec, vm.ports))
        mac, nic = ports[index].mac, nics[index]
        staying = [n for n, port in enumerate(ports) if port.mac not in (mac, *vm.leaving_nics)]
        left = _with_nics(transaction, vm, [nics[n] for n in staying], [ports[n] for n in staying])
        check_floating_ip_kept(transaction, left)
        if has_open_attempt(vm):
            nics[index] = replace(nic, link="down")
            changed = _with_nics(transaction, vm, nics, ports)
            changed = replace(changed, leaving_nics=tuple(dict.fromkeys((*vm.leaving_nics, mac))))
            changed = with_live_change(
                transaction, vm, changed, ChangeKind.REMOVE_NIC, self.by, mac=mac, plugs=True
            )
        else:
            changed = without_nics(transaction, vm, (mac,), self.by)
        transaction.audit("vm.remove_nic", vm.id, self.by, vm.tenant)
        _put(transaction, changed)
        return vm.id


class SetNicGroups(Struct, frozen=True, kw_only=True, tag="set_nic_groups"):
    """Replaces the security groups of the NIC that ``nic`` names, and returns the VM's id.

    Raises NotFound, StateConflict, UpgradeUnfinished, ValidationFailed.
    """

    vm_id: str
    nic: str
    groups: tuple[str, ...]
    unfiltered: bool
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, SECURITY_GROUPS)
        vm = transaction.vm(self.vm_id)
        if vm.deleting:
            raise StateConflict(f"{vm.name!r} is being deleted")
        if vm.adoption is not None and self.groups:
            raise StateConflict(f"{vm.name!r} cannot be filtered: {ADOPTED_IS_UNFILTERED}")
        index = nic_index(vm, self.nic)
        port = ports_of(vm.id, vm.spec, vm.ports)[index]
        nic = replace(vm.spec.nics[index], groups=self.groups, unfiltered=self.unfiltered)
        kind = {"is_overlay": port.ovn is not None, "is_trunk": port.trunk is not None}
        if faults := tuple(group_faults(transaction, vm.tenant, nic, "", **kind)):
            raise ValidationFailed(faults)
        nic = with_default_group(transaction, vm.tenant, nic, port, self.by)
        decided = _with_groups_set(transaction, vm, port.mac)
        if nic != vm.spec.nics[index]:
            changed = with_nic_spec(decided, index, nic)
            record_nic(transaction, changed, port, self.by, "set_nic", "nic_changed")
        elif decided != vm:
            _put(transaction, decided)
        return vm.id


def _with_groups_set(transaction: Transaction, vm: Vm, mac: str) -> Vm:
    """Return a VM in which no record copy from before a restore replaces this NIC's groups."""
    cluster = transaction.cluster()
    if cluster is None or cluster.restored is None or not has_level(transaction, REVIEW_LEVEL):
        return vm
    macs = {port.mac for port in ports_of(vm.id, vm.spec, vm.ports)}
    epochs = dict(vm.status.groups_set) | {mac: cluster.epoch}
    groups_set = tuple(entry for entry in epochs.items() if entry[0] in macs)
    return replace(vm, status=replace(vm.status, groups_set=groups_set))


class SetNicLink(Struct, frozen=True, kw_only=True, tag="set_nic_link"):
    """Returns the VM's id. What is None stays as it is; ``groups`` are set in the same transaction.

    Raises NotFound, StateConflict, UpgradeUnfinished, ValidationFailed.
    """

    vm_id: str
    nic: str
    link: Link | None = None
    mbit_per_s: int | None = None
    virtual_ips: tuple[str, ...] | None = None
    groups: SetNicGroups | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, NIC_SETTINGS)
        if self.groups is not None:
            self.groups.decide(transaction)
        vm = transaction.vm(self.vm_id)
        if vm.deleting:
            raise StateConflict(f"{vm.name!r} is being deleted")
        check_local(vm, NIC_SETTINGS)
        index = nic_index(vm, self.nic)
        before, port = vm.spec.nics[index], ports_of(vm.id, vm.spec, vm.ports)[index]
        if port.mac in vm.leaving_nics:
            raise StateConflict(
                f"the NIC {port.mac} of {vm.name!r} was removed, and goes at the next stop: add "
                f"another one (novacron vm nic add {vm.name} {port.network})"
            )
        limit = before.mbit_per_s if self.mbit_per_s is None else self.mbit_per_s
        nic = replace(before, link=self.link or before.link, mbit_per_s=limit)
        changed = with_nic_spec(vm, index, nic)
        if self.virtual_ips is not None:
            changed = _with_virtual_ips(transaction, changed, index, self.virtual_ips)
        # Another tool may have changed the link of a running guest, and an earlier change of its
        # virtual IPs may have failed. So these are always set.
        is_repeated = self.link or (self.virtual_ips is not None and port.reserved_ips)
        if changed == vm and not (is_repeated and has_open_attempt(vm)):
            return vm.id
        check_live_change(transaction, vm, "NICs", plugs=False)
        changed = with_live_change(
            transaction,
            vm,
            changed,
            ChangeKind.SET_NIC,
            self.by,
            mac=port.mac,
            connects=self.link == "up",
        )
        record_nic(transaction, changed, port, self.by, "set_nic", "nic_changed")
        return vm.id


def _with_virtual_ips(transaction: Transaction, vm: Vm, index: int, wanted: tuple[str, ...]) -> Vm:
    """Raises ValidationFailed with all faults; StateConflict if addresses are only in use."""
    ports = list(ports_of(vm.id, vm.spec, vm.ports))
    port = ports[index]
    faults = tuple(virtual_ip_faults(transaction, vm.tenant, port, wanted, ports, ""))
    if faults:
        raise refusal_of(faults)
    if wanted == port.virtual_ips:
        return vm
    if wanted and port.address is None:
        raise StateConflict(
            f"the NIC {port.mac} of {vm.name!r} has no assigned address, so it can already use any"
        )
    if len(port.leaving_ips) > VIRTUAL_IPS_MAX and set(wanted) - set(port.reserved_ips):
        raise StateConflict(
            f"the node of {vm.name!r} has not confirmed the earlier changes of its virtual IPs: "
            "repeat the last one, or stop the VM"
        )
    leaving = tuple(address for address in port.reserved_ips if address not in wanted)
    ports[index] = replace(port, virtual_ips=wanted, leaving_ips=leaving)
    return with_ports(vm, ports)


def with_nic_spec(vm: Vm, index: int, nic: NicSpec) -> Vm:
    nics = (*vm.spec.nics[:index], nic, *vm.spec.nics[index + 1 :])
    return replace(vm, spec=replace(vm.spec, nics=nics))


def with_nic(library: Library, vm: Vm, nic: NicSpec, mac: str, faults: list[FieldError]) -> Vm:
    """Return a VM with one more NIC; it is not usable if this adds to ``faults``."""
    others = ports_of(vm.id, vm.spec, vm.ports)
    if len(others) >= NICS_MAX:
        message = f"{vm.name!r} has {NICS_MAX} NICs, the maximum: remove one first"
        faults.append(FieldError("/network", "not_allowed", message))
    if nic.slot is not None and any(each.slot == nic.slot for each in vm.spec.nics):
        faults.append(FieldError("/slot", "duplicate", "another NIC of this VM already has it"))
    if nic.slot is not None and has_open_attempt(vm):
        message = f"needs a stopped VM: run novacron vm shutdown {vm.name}, or omit the slot"
        faults.append(FieldError("/slot", "not_allowed", message))
    if nic.mac is not None and (reason := mac_fault(nic.mac)) is not None:
        faults.append(FieldError("/mac", "not_allowed", reason))
    port = port_of(library, vm.tenant, vm.id, nic, mac, others, "", faults)
    if port.ovn is not None:
        faults += too_many_ovn_nics(library, (port,), "")
    return _with_nics(library, vm, (*vm.spec.nics, nic), (*others, port))


def nic_index(vm: Vm, reference: str) -> int:
    """Return the position of the NIC with a MAC, or of the only one in a network.

    Raises NotFound; StateConflict if the VM has several in the network.
    """
    ports, mac = ports_of(vm.id, vm.spec, vm.ports), plain_mac(reference)
    found = [
        index
        for index, (nic, port) in enumerate(zip(vm.spec.nics, ports, strict=True))
        if reference in (nic.network, port.network, port.network_key) or port.mac == mac
    ]
    if not found:
        raise NotFound(
            f"{vm.name!r} has no NIC with this network or MAC: see novacron vm nic ls {vm.name}"
        )
    if len(found) > 1:
        macs = ", ".join(ports[index].mac for index in found)
        raise StateConflict(
            f"{vm.name!r} has {len(found)} NICs in {reference!r}: specify one by its MAC ({macs})"
        )
    return found[0]


def _older_ovn(transaction: Transaction, vm: Vm) -> Iterator[FieldError]:
    """Yield a fault if the leader could serve no node any more, because of the VM's own one."""
    cluster, node = transaction.cluster(), transaction.find(Node, vm.status.node or "")
    service = None if cluster is None else cluster.ovn
    facts = None if node is None or node.inventory is None else node.inventory.ovn
    if service is not None and facts is not None and is_older(facts.release, service.release):
        message = (
            f"the node of {vm.name!r} has an older OVN than the control plane: an administrator "
            "can upgrade it, or migrate the VM"
        )
        yield FieldError("/network", "not_allowed", message)


def _changeable(transaction: Transaction, vm_id: str) -> Vm:
    require_level(transaction, STORAGE_LEVEL, NIC_CHANGES)
    vm = transaction.vm(vm_id)
    if vm.deleting:
        raise StateConflict(f"{vm.name!r} is being deleted")
    if has_open_attempt(vm) and has_level(transaction, REVIEW_LEVEL):
        check_live_change(transaction, vm, "NICs", plugs=True)
    else:
        check_redefinable(transaction, vm, "NICs")
    return vm


def _places_with(transaction: Transaction, vm: Vm, nic: NicSpec) -> NicPlaces:
    """Return the places with one more NIC. For a running guest, its node chooses the port."""
    places = with_added_nic(vm.nic_places, nic.slot)
    if has_open_attempt(vm) or nic.slot is not None or not has_level(transaction, REVIEW_LEVEL):
        return places
    return with_port_of_last(places, port_for_stopped(vm.spec, places))


def _with_nics(library: Library, vm: Vm, nics: Sequence[NicSpec], ports: Sequence[Port]) -> Vm:
    """Record the ports also of a VM from before 0.4, whose MACs followed from their positions."""
    spec = replace(vm.spec, nics=tuple(nics))
    return replace(vm, spec=spec, ports=with_default_route(library, ports))


def record_nic(
    transaction: Transaction, vm: Vm, port: Port, by: Author, action: str, event: str
) -> None:
    transaction.audit(f"vm.{action}", vm.id, by, vm.tenant)
    transaction.event(
        f"vm.{event}", vm.id, by, tenant=vm.tenant, network=port.network, mac=port.mac
    )
    _put(transaction, vm)


def _put(transaction: Transaction, vm: Vm) -> None:
    if not has_level(transaction, HARDWARE_LEVEL):
        vm = replace(vm, nic_places=NicPlaces())  # an older replica would drop them
    put_vm(transaction, vm)
