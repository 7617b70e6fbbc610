"""Checks that guests stay in the VLANs of their networks. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.resources.networks import passes_tags
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.services.issue import NAME, Issue, some
from controlplane.services.schemas.finding_views import FindingCode
from controlplane.state.cluster_state import ClusterState
from shared.model import DEFAULT_TENANT
from shared.records.networks import Network

_DROP = f"run novacron network set {NAME} --drop-tags, unless their guests need tags"
_REPLACE = "remove these NICs and add them again (novacron vm nic)"


def check_tags(state: ClusterState) -> Iterator[Issue]:
    """Yield the networks with NICs that pass all tags, unless that may be wanted.

    A firewall VM of the tenant ``default`` may rely on tags, until its network drops them. NICs
    that are older than their network's record have no filter, whatever that says.
    """
    if not has_level(state, REVIEW_LEVEL):
        return
    for name in sorted(set(state.used_network_keys()).difference(state.ovn_network_ids())):
        network = state.named(Network, name)
        drops_tags = network is not None and network.drops_tags
        vms = (state.vms[vm_id].record for vm_id in state.vm_ids_in_network(name))
        unwanted = (vm for vm in vms if drops_tags or vm.tenant != DEFAULT_TENANT)
        if not (found := [vm for vm in unwanted if passes_tags(vm, name)]):
            continue
        is_unguarded = drops_tags or (network is not None and network.passes_all_tags)
        can_drop = is_unguarded and any(vm.tenant != DEFAULT_TENANT for vm in found)
        lack = "" if is_unguarded else "have no anti-spoofing, and "
        yield Issue(
            code=FindingCode.NETWORK_PASSES_TAGS,
            kind="network",
            id="" if network is None else network.id,
            name=name,
            detail=f"NICs of VMs {lack}can send into other VLANs",
            own=f": {some(sorted(vm.name for vm in found))}",
            remedy=_DROP if can_drop else _REPLACE,
        )
