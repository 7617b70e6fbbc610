"""Names the policies by which VMs are placed on nodes, and reserve capacity there."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from shared.text.open_enum import OpenEnum


class PlacementPolicy(OpenEnum):
    """How the scheduler chooses among the nodes that can run a VM.

    SPREAD: the node that stays freest. PACK: one in use, so that few are. FIT: the one whose free
    room stays useful for most of the other VMs. KEEP_EMPTY: the freest one of those that run VMs;
    the others stay empty while these have room. LOAD: the least busy one at present.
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
        description="choice among the nodes that can run a VM, unless the VM or its tenant has a "
        "policy: spread keeps headroom everywhere, pack needs the fewest nodes, fit keeps "
        "room for large VMs and GPUs usable, keep-empty leaves nodes without VMs empty while "
        "others have room, load prefers nodes that are less busy at present"
    ),
]


class SpareNodes(OpenEnum):
    """What happens where the loss of one node could not be absorbed by the others."""

    OFF = "off"
    WARN = "warn"
    REFUSE = "refuse"
    UNKNOWN = "unknown"


SpareNodesRule = Annotated[
    SpareNodes,
    Meta(
        description="room for the VMs of any one lost node: warn says when it is missing (novacron "
        "doctor), refuse also lets new VMs wait rather than take it"
    ),
]
