"""Only what lasts pins a guest, since a pinned guest may be shut down."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.maintenance.pins import pins_of, records_of
from controlplane.scheduler.request import PlacementRequest, Ruled, RuleMask, unruled
from shared.model import Vm
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage
from shared.parts.inventory import CpuFacts
from shared.parts.ovn import OvnFacts
from shared.records.identity import Share
from shared.records.pools import Pool
from tests.unit.features.maintenance.clusters import cluster_of, state_of
from tests.worlds.scheduler.cluster_text import EPOCH, ClusterText


def pin(cluster: ClusterText, ruled: Ruled = unruled, *, stop_local: bool = False) -> str:
    """Return why the VM x is pinned."""
    records, vms = records_of(state_of(cluster)), [cluster.vm("x")]
    return pins_of(cluster.snapshot(), records, vms, ruled, stop_local=stop_local).get("vm-x", "")


def report(cluster: ClusterText, **facts: Any) -> ClusterText:
    """Change what the last node reports."""
    node = cluster.nodes[-1]
    cluster.nodes[-1] = replace(node, inventory=replace(node.inventory, **facts))
    return cluster


_TWO, _RACKS = "node a; node b", "node a labels=rack:1; node b labels=rack:2"
PINNED = {
    "node a; vm x": "there is no other node",
    f"{_RACKS}; vm x labels=rack:1": "node_labels",
    f"{_RACKS}; vm x rules=rack:in:1": "node_labels",
    "node a; node b taints=gpu:yes:refuse; vm x": "tainted",
    "node a networks=lan; node b; vm x networks=lan": "missing_network",
    "node a; node b pools=san:9:9:shared; vm x disks=default:1": "missing_pool",
    "node a; node b pools=san:9:9; vm x disks=san:1": "pool_not_shared",
    "node a; node b artefacts=other; vm x": "missing_artefact",
    "node a; node b virt=qemu; vm x": "other_virtualization",
    "node a; node b migration=plain; vm x": "cannot_migrate",
    "node a hugepages=2:512; node b hugepages=2:511; vm x hugepages=2": "too_small",
    "node a; node b memory=1024; vm x": "too_small",
    "node a; node b cpus=2; vm x vcpus=4": "too_small",
    # A passing state hides no lasting reason.
    "node a labels=r:1; node b state=silent faults=libvirt_silent; vm x labels=r:1": "node_labels",
    "node a networks=lan; node b cordon=why state=silent; vm x networks=lan": "missing_network",
    f"{_TWO}; vm x apart=g!; vm y on=b apart=g!": "group g must run apart",
    f"{_TWO}; vm x apart=g; vm y on=b apart=g!": "group g must run apart",
    f"{_RACKS}; node c labels=rack:2; vm x apart=g!@rack; vm y on=b apart=g!@rack": "run apart",
    f"{_TWO}; node c taints=k:v:refuse; vm x apart=g!; vm y on=b apart=g!": "run apart",
    f"{_TWO}; vm x with=g!; vm y with=g! devices=gpu:1000": "together with y",
    f"{_RACKS}; vm x with=g!; vm y with=g! labels=rack:1": "together with y",
    f"{_RACKS}; vm x with=g!; vm y with=g!,h!; vm z with=h! labels=rack:1": "together with z",
    f"{_RACKS}; vm x with=g!@rack; vm y with=g!@rack labels=rack:1": "together with y",
    "node a labels=p:1,q:1; node b labels=p:1; node c labels=q:1; "
    "vm x with=g! labels=p:1; vm y with=g! labels=q:1": "can run all the VMs",
}
FREE = (
    f"{_TWO}; vm x",
    "node a; node b cordon=why; vm x",
    "node a; node b state=silent; vm x",
    "node a; node b inventory=none; vm x disks=default:1",
    "node a networks=lan; node b faults=libvirt_silent virt=qemu; vm x networks=lan",
    "node a; node b failing=disk taints=old:yes:avoid; vm x",
    "node a; node b taints=gpu:yes:refuse; vm x tolerate=gpu",
    "node a qemu=8.0.0; node b; vm x",
    "node a virt=qemu; node b; vm x",
    f"{_TWO}; vm x left=b",
    f"{_TWO}; vm x moving=b",
    f"{_TWO}; vm x; vm y on=b memory=7000 vcpus=32",
    "node a; node b pools=default:100:0; vm x disks=default:50",
    "node a hugepages=2:512; node b hugepages=2:512; vm x hugepages=2; vm y on=b hugepages=2",
    f"{_TWO}; vm x apart=g; vm y on=b apart=g",
    f"{_TWO}; vm x apart=g!~1; vm y on=b apart=g!~1",
    f"{_TWO}; vm x apart=g!; vm y on=b apart=g! power=stopped attempt=running",
    f"{_TWO}; node c cordon=why state=silent; vm x apart=g!; vm y on=b apart=g!",
    f"{_TWO}; node c; vm x apart=g!; vm y on=b moving=c apart=g!",
    f"{_RACKS}; node c labels=rack:1; vm x apart=g!@rack; vm y on=b apart=g!@rack",
    f"{_TWO}; vm x with=g!; vm y with=g!",
    f"{_TWO}; vm x with=g; vm y with=g devices=gpu:1000",
    f"{_TWO}; vm x with=g!; vm y with=g! devices=gpu:1000 power=stopped",
    f"{_TWO}; vm x with=g!; vm y on=b with=g! devices=gpu:1000",
    f"{_RACKS}; node c labels=rack:1; vm x with=g!@rack; vm y with=g!@rack devices=gpu:1000",
)


@pytest.mark.parametrize(("text", "why"), PINNED.items())
def test_lasting_reason_pins_a_guest(text: str, why: str) -> None:
    assert why in pin(cluster_of(text))


@pytest.mark.parametrize("text", FREE)
def test_passing_state_pins_no_guest(text: str) -> None:
    assert not pin(cluster_of(text))


def test_faulty_pool_pins_no_guest_and_excuses_no_other_pool() -> None:
    def cluster() -> ClusterText:
        return cluster_of("node a; node b pools=; vm x disks=san:1")

    assert not pin(report(cluster(), pool_faults={"san": "it does not respond"}))
    assert not pin(report(cluster(), configured_pools={"san": "/san"}))
    assert "pool_not_shared" in pin(report(cluster(), pool_faults={"other": "it is full"}))


@pytest.mark.parametrize(("labels", "is_pinned"), [({}, False), ({"rack": "1"}, True)])
def test_pool_that_a_node_has_yet_to_report_pins_no_guest(
    labels: dict[str, str], is_pinned: bool
) -> None:
    cluster = cluster_of("node a labels=rack:1; node b pools=; vm x disks=san:1")
    state, dates = state_of(cluster), {"created_at": EPOCH, "updated_at": EPOCH}
    state.put(Pool(id="pool-san", name="san", directory="/san", node_labels=labels, **dates), 1)
    pins = pins_of(cluster.snapshot(), records_of(state), cluster.vms, unruled, stop_local=False)
    assert bool(pins) is is_pinned


def test_fault_of_overlay_networks_pins_no_guest() -> None:
    def on_overlay(_: Vm, request: PlacementRequest) -> PlacementRequest:
        return replace(request, ovn_mtu=1400)

    cluster = cluster_of(f"{_TWO}; vm x")
    assert "missing_network" in pin(cluster, on_overlay)
    report(
        cluster,
        ovn=OvnFacts(
            release="23",
            address="192.0.2.2",
            mtu=1442,
            fault="its switch is down",
            switch_down=True,
        ),
    )
    cluster.nodes[1] = replace(cluster.nodes[1], ovn_behind_since=EPOCH)
    assert not pin(cluster, on_overlay)


@pytest.mark.parametrize(("had", "is_pinned"), [("network lan", False), ("KVM", True)])
def test_node_under_update_counts_with_what_it_had(had: str, is_pinned: bool) -> None:
    cluster = cluster_of("node a networks=lan; node b; vm x networks=lan")
    mark = NodeMaintenance(
        run="run", stage=UpdateStage.RETURNING, since=EPOCH, had={had: 1}, is_evacuated=True
    )
    cluster.nodes[1] = replace(cluster.nodes[1], maintenance=mark)
    assert bool(pin(cluster)) is is_pinned


def test_cpu_rules_shares_and_lost_nodes_pin_a_guest() -> None:
    cluster = cluster_of("node b; node a; vm x")
    report(cluster, cpu=CpuFacts(model="test", vendor="AMD")).nodes.reverse()
    assert "other_cpu" in pin(report(cluster, cpu=CpuFacts(model="test", vendor="Intel")))

    cluster = cluster_of(f"{_TWO}; vm x")
    mask = RuleMask(1, {"node-b": "not there"})
    assert "placement_rule" in pin(cluster, lambda _, request: replace(request, rules=mask))

    share = Share(id="node-b", tenants=("tenant-other",))
    snapshot, records = cluster.snapshot().with_shares({share.id: share}), state_of(cluster)
    pins = pins_of(snapshot, records_of(records), cluster.vms, unruled, stop_local=False)
    assert "other_tenants" in pins["vm-x"]

    cluster.nodes[1] = replace(cluster.nodes[1], lost=True)
    assert pin(cluster) == "there is no other node"


def test_guest_stays_with_a_companion_that_is_stopped_for_its_disks() -> None:
    cluster = cluster_of(f"{_TWO}; vm x with=g!; vm y with=g! disks=default:1")
    assert not pin(cluster)
    assert "together with y" in pin(cluster, stop_local=True)
