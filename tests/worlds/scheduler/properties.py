"""Shares the fixtures of ``tests/unit/core/scheduler/test_properties.py``."""

from __future__ import annotations

from functools import cache

from hypothesis import strategies as st

from controlplane.scheduler.request import SchedulerSettings
from shared.model import Node, Vm
from shared.parts.placement_policies import POLICY_NAMES
from tests.worlds.scheduler.cluster_text import make_node, make_vm, rule_text

SAN_GIB = 60
POOLS = (
    "",
    "default:100:100",
    "default:100:20",
    f"default:100:100,san:{SAN_GIB}:{SAN_GIB}:shared",
    f"san:{SAN_GIB}:{SAN_GIB}:shared",
    f"san:{SAN_GIB}:{SAN_GIB}",
)
DISKS = ("", "", "default:10", "default:30", "san:25", "default:10,san:25")
DEVICES = ("", "", "gpu:1000", "gpu:2000", "gpu:250", "gpu:1000,nic:500")
NODE_RULES = ("", "", "", "", "", "zone:in:a", "gen:greater:2", "zone:not-in:b,gen:missing")
TAINTS = ("", "", "", "", "gpu:yes:refuse", "gpu:no:avoid", "old::avoid,gpu:yes:avoid")
GROUPS = ("web", "web!", "db", "db!", "web@rack", "web!@rack", "db!@rack", "web!@zone")
SKEWS = ("web!~1", "web!@rack~1", "db!@rack~2", "web@rack~1", "db~2")
LABELS = (
    *("", "zone:a", "zone:b", "gen:3", "zone:b,gen:new"),
    *("rack:1", "rack:2", "rack:1,zone:a", "rack:2,zone:a", "rack:3,zone:b"),
)
SETTINGS = SchedulerSettings(cpu_overcommit=2.0, memory_reserve_mib=256)

# Hypothesis validates each new strategy, which takes longer than a draw from it.
_one_of = cache(st.sampled_from)


@st.composite
def nodes(draw: st.DrawFn, name: str = "n0") -> Node:
    options = {
        "cpus": str(draw(st.integers(1, 16))),
        "memory": str(draw(_one_of((128, 1024, 4096, 16384)))),
        "networks": draw(_one_of(("", "lan", "lan,wan"))),
        "labels": draw(_one_of(LABELS)),
        "taints": draw(_one_of(TAINTS)),
        "pools": draw(_one_of(POOLS)),
        "devices": draw(_one_of(("", "gpu:1", "gpu:2", "gpu:4,nic:1", "nic:1"))),
        "hugepages": draw(_one_of(("", "", "2:256", "2:1024,1024:2"))),
        "state": draw(_one_of(("ready", "ready", "ready", "silent"))),
    }
    if draw(st.integers(0, 5)) == 0:
        options["cordon"] = "test"
    if draw(st.integers(0, 9)) == 0:
        options["inventory"] = "none"
    return make_node(name, **options)


@st.composite
def vms(draw: st.DrawFn, name: str = "v0") -> Vm:
    options = {
        "vcpus": str(draw(st.integers(1, 8))),
        "memory": str(draw(_one_of((64, 512, 2048, 8192)))),
        "networks": draw(_one_of(("", "", "lan", "wan"))),
        "labels": draw(_one_of(("", "", "zone:a"))),
        "tolerate": draw(_one_of(("", "", "gpu", "gpu:yes,old"))),
        "rules": draw(_one_of(NODE_RULES)),
        "disks": draw(_one_of(DISKS)),
        "devices": draw(_one_of(DEVICES)),
        "hugepages": draw(_one_of(("0", "0", "0", "2", "1024"))),
        "apart": draw(_one_of(("", *GROUPS, *SKEWS))),
        "with": draw(_one_of(("", "", *GROUPS))),
    }
    if draw(st.booleans()):
        options["policy"] = draw(_one_of(POLICY_NAMES))
    return make_vm(name, **options)


def many_nodes() -> st.SearchStrategy[list[Node]]:
    return st.integers(0, 6).flatmap(
        cache(lambda count: st.tuples(*(nodes(name=f"n{i}") for i in range(count))).map(list))
    )


def many_vms() -> st.SearchStrategy[list[Vm]]:
    return st.integers(1, 12).flatmap(
        cache(lambda count: st.tuples(*(vms(name=f"v{i}") for i in range(count))).map(list))
    )


def bound(vm: Vm, node: Node) -> Vm:
    rules = vm.spec.placement
    return make_vm(
        vm.name,
        on=node.name,
        vcpus=str(vm.spec.vcpus),
        memory=str(vm.spec.memory_mib),
        disks=",".join(f"{disk.pool}:{disk.size_gib}" for disk in vm.spec.disks),
        devices=",".join(f"{device.name}:{device.amount}" for device in vm.spec.devices),
        hugepages=str(vm.spec.hugepages_mib),
        apart=",".join(map(rule_text, rules.anti_affinity)),
        **{"with": ",".join(map(rule_text, rules.affinity))},
    )
