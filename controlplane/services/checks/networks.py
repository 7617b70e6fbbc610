"""Checks that guests stay in the VLANs of their networks. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.services.issue import NAME, Issue, some
from controlplane.services.schemas.finding_views import FindingCode
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import ports_of
from shared.model import DEFAULT_TENANT, Vm
from shared.records.networks import Network

_DROP = f"run novacron network set {NAME} --drop-tags"
_REPLACE = "remove these NICs and add them again (novacron vm nic)"


def check_tags(state: ClusterState) -> Iterator[Issue]:
    """Yield the networks with NICs that pass all tags, unless that may be wanted.

    A firewall VM of the tenant ``default`` may rely on tags, until its network drops them.
    """
    if not has_level(state, REVIEW_LEVEL):
        return
    for stored in state.all_of(Network):
        network = stored.record
        if not (network.passes_all_tags or network.drops_tags):
            continue
        vms = (state.vms[vm_id].record for vm_id in state.vm_ids_in_network(network.key))
        unwanted = (vm for vm in vms if network.drops_tags or vm.tenant != DEFAULT_TENANT)
        if names := sorted(vm.name for vm in unwanted if _passes_tags(vm, network)):
            yield Issue(
                code=FindingCode.NETWORK_PASSES_TAGS,
                kind="network",
                id=network.id,
                name=network.name,
                detail="NICs of VMs can send into other VLANs",
                own=f": {some(names)}",
                remedy=_REPLACE if network.drops_tags else f"{_DROP}, then {_REPLACE}",
            )


def _passes_tags(vm: Vm, network: Network) -> bool:
    """An adopted domain keeps its own definition, whatever its network says."""
    ports = ports_of(vm.id, vm.spec, vm.ports) if vm.adoption is None else ()
    return any(port.network_key == network.key and not port.drops_tags for port in ports)
