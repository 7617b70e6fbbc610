"""Names the policies by which VMs are placed on nodes, and reserve capacity there."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from shared.text.open_enum import OpenEnum


class PlacementPolicy(OpenEnum):
    """How the scheduler chooses among the nodes that can run a VM.

    SPREAD: the node with the most free capacity. PACK: a node already in use, to use as few as
    possible. FIT: the one whose free capacity stays useful for most of the other VMs. KEEP_EMPTY:
    the emptiest of those that run VMs; the others stay empty while these have capacity. LOAD: the
    currently least busy node.
    """

    SPREAD = "spread"
    PACK = "pack"
    FIT = "fit"
    KEEP_EMPTY = "keep-empty"
    LOAD = "load"
    UNKNOWN = "unknown"


POLICY_NAMES = tuple(each.value for each in PlacementPolicy if each is not PlacementPolicy.UNKNOWN)
ClusterPolicy = Annotated[
    PlacementPolicy,
    Meta(
        description=(
            "default placement policy, unless the VM or its tenant sets one: spread keeps "
            "headroom on every node, pack uses the fewest nodes, fit preserves capacity for large "
            "VMs and GPUs, keep-empty avoids empty nodes while others have capacity, load prefers "
            "nodes that are currently less busy"
        )
    ),
]


class SpareNodes(OpenEnum):
    """What happens when the cluster lacks failover capacity for one node (N+1)."""

    OFF = "off"
    WARN = "warn"
    REFUSE = "refuse"
    UNKNOWN = "unknown"


SpareNodesRule = Annotated[
    SpareNodes,
    Meta(
        description=(
            "failover capacity for any one node (N+1): warn reports a shortfall (novacron "
            "doctor), refuse also keeps new VMs pending rather than use it"
        )
    ),
]
