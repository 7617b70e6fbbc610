"""Shares the fixtures of ``tests/unit/core/scheduler/test_headroom.py``."""

from __future__ import annotations

from hypothesis import strategies as st
from msgspec.structs import replace

from controlplane.scheduler.headroom import Loss
from controlplane.scheduler.request import SchedulerSettings
from shared.model import Node, Vm
from shared.parts.spec_parts import HaSpec
from tests.worlds.scheduler.cluster_text import make_node, make_vm

SETTINGS = SchedulerSettings(cpu_overcommit=2.0, memory_reserve_mib=256)
SAN = "san:5000:5000:shared"


def a_node(name: str, **options: str) -> Node:
    return make_node(name, **{"cpus": "8", "memory": "8192", "pools": SAN, **options})


def a_vm(name: str, node: str, **options: str) -> Vm:
    return make_vm(
        name, **{"vcpus": "1", "memory": "1024", "disks": "san:1", "on": node, **options}
    )


def names(losses: tuple[Loss, ...]) -> tuple[str, ...]:
    return tuple(loss.node.name for loss in losses)


@st.composite
def cells(draw: st.DrawFn) -> tuple[list[Node], list[Vm]]:
    """Return small nodes of which some lack CPUs and others memory, nearly full of VMs."""
    names = [f"n{n}" for n in range(draw(st.integers(1, 6)))]
    sizes = st.sampled_from((("2", "8192"), ("16", "2048"), ("4", "4096")))
    nodes = []
    for name in names:
        cpus, memory = draw(sizes)
        labels = draw(st.sampled_from(("", "zone:a", "zone:a")))
        nodes.append(a_node(name, cpus=cpus, memory=memory, labels=labels))
    is_plain = draw(st.booleans())
    groups = st.just("") if is_plain else st.sampled_from(("", "", "", "web", "web!", "db!"))
    vms = []
    for number in range(draw(st.integers(1, 14))):
        vm = a_vm(
            f"v{number:02}",
            draw(st.sampled_from(names)),
            vcpus=str(draw(st.sampled_from((1, 2)))),
            memory=str(draw(st.sampled_from((64, 512, 1024)))),
            labels=draw(st.sampled_from(("", "", "zone:a"))),
            disks=draw(st.sampled_from(("san:1", "san:1", "san:1", "default:1"))),
            apart=draw(groups),
            **{"with": draw(groups)},
        )
        ha = HaSpec(priority=draw(st.sampled_from((0, 0, 5))), restart=draw(st.integers(0, 9)) > 0)
        vms.append(replace(vm, spec=replace(vm.spec, ha=ha)))
    return nodes, vms
