"""Tells whether a change could help a VM that fitted nowhere. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from controlplane.scheduler.node_view import Countable, DeviceView, NodeView
from controlplane.scheduler.request import Load

_NOTHING = Load()
_NO_DEVICES = DeviceView(0)


def has_same_facts(before: NodeView, after: NodeView) -> bool:
    """Whether two states of a node differ only in what its VMs take."""
    return before.pools.keys() == after.pools.keys() and _facts(before) == _facts(after)


def is_only_fuller(before: NodeView, after: NodeView) -> bool:
    """Whether a VM that did not fit before certainly does not fit now."""
    return (
        after.allocated_vcpus >= before.allocated_vcpus
        and after.allocated_memory_mib >= before.allocated_memory_mib
        and after.groups == before.groups
        and has_same_facts(before, after)
        and all(
            pool.promised_gib >= before.pools[name].promised_gib
            and pool.new_disks_max_gib <= before.pools[name].new_disks_max_gib
            and pool.allocatable_gib <= before.pools[name].allocatable_gib
            for name, pool in after.pools.items()
        )
        and _have_no_more_free(before.devices, after.devices)
        and _have_no_more_free(before.hugepages, after.hugepages)
    )


def _have_no_more_free(
    before: dict[Countable, DeviceView], after: dict[Countable, DeviceView]
) -> bool:
    return all(each.free <= before.get(key, _NO_DEVICES).free for key, each in after.items())


def _facts(view: NodeView) -> NodeView:
    return replace(
        view,
        allocated_vcpus=0,
        allocated_memory_mib=0,
        pools={},
        groups={},
        devices={},
        hugepages={},
    )


def frees_capacity(took: Mapping[str, Load], takes: Mapping[str, Load]) -> bool:
    """Whether a VM has given back anything on any node, or has left a group there."""
    return any(_is_less(takes.get(node_id, _NOTHING), load) for node_id, load in took.items())


def joins_group(took: Mapping[str, Load], takes: Mapping[str, Load]) -> bool:
    """Whether a VM is new in a group on any node, so that others may follow it there."""
    return any(
        load.groups.keys() - took.get(node_id, _NOTHING).groups.keys()
        for node_id, load in takes.items()
    )


def _is_less(now: Load, before: Load) -> bool:
    """Whether one load has less of anything than another."""
    for name in Load.__struct_fields__:
        ours, theirs = getattr(now, name), getattr(before, name)
        if isinstance(theirs, int):
            if ours < theirs:
                return True
        elif any(key not in ours or ours[key] < amount for key, amount in theirs.items()):
            return True
    return False
