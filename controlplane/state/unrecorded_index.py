"""Indexes what the VMs without a record hold, as their nodes have reported it after a restore.

The NICs that the record of a running VM lacks are indexed in the same way.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from shared.model import AttemptState, Node, Vm
from shared.parts.attachments import Port, bare_address
from shared.parts.restores import UnrecordedVm


class UnrecordedIndex:
    """Empty, and false, in a cluster without such VMs. Tenants and networks are matched by name,
    since they may have been created again with other ids.
    """

    def __init__(self) -> None:
        self._by_node: dict[str, tuple[UnrecordedVm, ...]] = {}
        self._nics_by_vm: dict[str, UnrecordedVm] = {}
        # Built at the first lookup after a change.
        self._holders: dict[tuple[str, ...], dict[str, UnrecordedVm]] | None = None

    def __bool__(self) -> bool:
        return bool(self._by_node or self._nics_by_vm)

    def note(self, node_id: str, node: Node | None) -> None:
        """Apply a node's record; None if it was deleted."""
        vms = () if node is None else node.recovery.vms
        if node is not None and node.recovery.unrecorded and not vms:
            # A leader of release 0.7 records only the ids.
            vms = tuple(UnrecordedVm(id=vm_id) for vm_id in node.recovery.unrecorded)
        if vms != self._by_node.get(node_id, ()):
            self._by_node[node_id], self._holders = vms, None
            if not vms:
                del self._by_node[node_id]

    def note_vm(self, vm_id: str, vm: Vm | None) -> None:
        """Apply a VM's record; None if it was deleted."""
        if vm is not None and (nics := vm.status.unrecorded_nics) is not None:
            attempt = vm.status.attempt
            has_guest = attempt is not None and attempt.state is not AttemptState.ENDED
            is_running = has_guest or vm.status.unproven is not None
            self._nics_by_vm[vm_id], self._holders = replace(nics, is_running=is_running), None
        elif self._nics_by_vm.pop(vm_id, None) is not None:
            self._holders = None

    def vms(self) -> Iterator[tuple[str, UnrecordedVm]]:
        """Yield each VM after the id of a node that reports it."""
        return ((node_id, vm) for node_id, vms in self._by_node.items() for vm in vms)

    def with_address(self, tenant_name: str, network: str, address: str) -> list[UnrecordedVm]:
        """``tenant_name`` is that of an overlay network, and empty for a cluster-wide one."""
        return self._holding("address", tenant_name, network, address)

    def with_unknown_address(self, network: str) -> list[UnrecordedVm]:
        """Return the running VMs that may have any address of a cluster-wide network."""
        return self._holding("unknown", network)

    def with_overlay_nics(self) -> list[UnrecordedVm]:
        return self._holding("overlay")

    def with_mac(self, mac: str) -> list[UnrecordedVm]:
        return self._holding("mac", mac)

    def with_volume(self, volume_id: str) -> list[UnrecordedVm]:
        return self._holding("volume", volume_id)

    def has(self, item_id: str) -> bool:
        """Return whether an id is that of such a VM, or of one of its volumes."""
        return bool(self._holding("id", item_id) or self.with_volume(item_id))

    def members_of(self, tenant_name: str, group_name: str) -> list[UnrecordedVm]:
        return self._holding("group", tenant_name, group_name)

    def _holding(self, *key: str) -> list[UnrecordedVm]:
        if self._holders is None:
            self._holders = {}
            # Of a VM on two nodes, the report of a running guest comes last and counts.
            reported = sorted(self.vms(), key=lambda found: (found[1].is_running, found[0]))
            for _, vm in (*reported, *sorted(self._nics_by_vm.items())):
                for held in _keys_of(vm):
                    self._holders.setdefault(held, {})[vm.id] = vm
        return list(self._holders.get(key, {}).values())


def address_key(tenant_name: str, port: Port) -> tuple[str, str, str]:
    """Return the arguments of ``with_address`` for a port of a tenant's VM."""
    return tenant_name if port.ovn else "", port.network, bare_address(port.address or "")


def _keys_of(vm: UnrecordedVm) -> Iterator[tuple[str, ...]]:
    yield "id", vm.id
    for port in vm.ports:
        yield "mac", port.mac
        if port.ovn is not None:
            yield ("overlay",)
        yield from (("address", "", port.network, address) for address in port.reserved_ips)
        if port.address is not None:
            yield "address", *address_key(vm.tenant_name, port)
        elif vm.is_running and not vm.has_copy:
            yield "unknown", port.network
    yield from (("volume", volume_id) for volume_id in vm.volumes)
    if vm.group_name:
        yield "group", vm.tenant_name, vm.group_name
