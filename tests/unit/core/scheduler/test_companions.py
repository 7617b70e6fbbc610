"""VMs that must run together get a place for all, and leave none of them alone."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from controlplane.scheduler.companions import companions, place_companions, without_followers
from controlplane.scheduler.evacuation import plan_restarts
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.place import explain
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import build_snapshot
from shared.journals.migration import MigrationClaim, MigrationStage
from shared.model import Node, Vm
from tests.worlds.scheduler.cluster_text import make_node, make_vm

SETTINGS = SchedulerSettings(cpu_overcommit=8.0, memory_reserve_mib=0)


class Cell:
    """Nodes ``n1`` to ``n4``, two in each rack, with room for three VMs each."""

    def __init__(self, *vms: Vm, **memory: int) -> None:
        self.nodes = {
            f"node-{name}": make_node(
                name, cpus="8", memory=str(memory.get(name, 4000)), labels=f"rack:{rack}"
            )
            for name, rack in (("n1", "r1"), ("n2", "r1"), ("n3", "r2"), ("n4", "r2"))
        }
        self.vms = {vm.name: vm for vm in vms}
        self.snapshot = build_snapshot(self.nodes.values(), vms, SETTINGS)

    def leave(
        self, name: str, *nodes: str, fixed: Iterable[str] = (), wanted: str | None = None
    ) -> dict[str, str]:
        """Return where a VM goes, and who has to go with it, when nodes are emptied."""
        vm = self.vms[name]
        leaving = {f"node-{each}" for each in nodes}
        for node_id in leaving:
            self.cordon(node_id)
        planner = Planner(build_snapshot(self.nodes.values(), self.vms.values(), SETTINGS))
        before = planner.snapshot.copy()
        found = place_companions(
            planner,
            vm,
            companions(self.vms.values()).get(vm.id, (vm,)),
            self.nodes,
            leaving,
            {f"vm-{each}" for each in fixed},
            wanted=None if wanted is None else f"node-{wanted}",
        )
        assert planner.snapshot == before, "it only looks"
        places = {
            each.removeprefix("vm-"): there.removeprefix("node-") for each, there in found.items()
        }
        self.check(places)
        return places

    def cordon(self, node_id: str) -> None:
        self.nodes[node_id] = replace(self.nodes[node_id], cordoned=True)

    def check(self, places: dict[str, str]) -> None:
        """Move one VM after the other: each check has to allow what the plan has found."""
        vms = dict(self.vms)
        for name in places:
            vms[name] = _asked_to_move(vms[name])
        for name, there in places.items():
            vm = vms[name]
            snapshot = build_snapshot(self.nodes.values(), vms.values(), SETTINGS)
            followers = [
                vms[each] for each in places if each != name and vms[each].status.migration
            ]
            seen = without_followers(snapshot, vm, followers)
            source = self.nodes[vm.status.node or ""]
            assert not explain(seen, move_request(vm, source), f"node-{there}").reasons, name
            vms[name] = _moved(vm, self.nodes[f"node-{there}"])


def _asked_to_move(vm: Vm) -> Vm:
    claim = MigrationClaim(
        operation="op-1",
        stage=MigrationStage.REQUESTED,
        source=vm.status.node or "",
        source_generation=1,
    )
    return replace(vm, status=replace(vm.status, migration=claim))


def _moved(vm: Vm, node: Node) -> Vm:
    attempt = vm.status.attempt
    assert attempt is not None
    there = replace(attempt, node=node.id)
    return replace(vm, status=replace(vm.status, node=node.id, attempt=there, migration=None))


def vm(name: str, on: str, memory: int = 1000, **rules: str) -> Vm:
    return make_vm(name, on=on, vcpus="1", memory=str(memory), **rules)


def test_group_moves_to_a_node_with_room_for_both_vms() -> None:
    cell = Cell(vm("a", "n1", **{"with": "p!"}), vm("b", "n1", **{"with": "p!"}), n2=1500, n4=1500)
    assert cell.leave("a", "n1") == {"a": "n3", "b": "n3"}


def test_a_chain_of_groups_goes_together() -> None:
    cell = Cell(
        vm("a", "n1", **{"with": "p!"}),
        vm("c", "n1", **{"with": "q!"}),
        vm("b", "n1", **{"with": "p!,q!"}),
        n2=2500,
        n3=2500,
    )
    assert cell.leave("a", "n1") == {"a": "n4", "b": "n4", "c": "n4"}


def test_single_vm_moves_to_the_node_of_its_group() -> None:
    cell = Cell(vm("a", "n1", **{"with": "p!"}), vm("b", "n2", **{"with": "p!"}))
    assert cell.leave("a", "n1") == {"a": "n2"}


def test_separated_group_moves_to_a_node_with_room_for_all() -> None:
    cell = Cell(vm("a", "n1", **{"with": "p!"}), vm("b", "n2", **{"with": "p!"}), n2=1500, n3=1500)
    assert cell.leave("a", "n1") == {"a": "n4", "b": "n4"}


def test_group_that_must_share_a_rack_moves_to_another_rack_together() -> None:
    group = {"with": "web!@rack"}
    cell = Cell(vm("a", "n1", **group), vm("b", "n2", **group))
    assert cell.leave("a", "n1") == {"a": "n2"}, "its rack stays"
    found = Cell(vm("a", "n1", **group), vm("b", "n2", **group)).leave("a", "n1", "n2")
    assert found.keys() == {"a", "b"}
    assert set(found.values()) <= {"n3", "n4"}


def test_group_avoids_nodes_that_one_of_its_vms_must_avoid() -> None:
    cell = Cell(
        vm("a", "n1", **{"with": "p!"}),
        vm("b", "n1", **{"with": "p!", "apart": "db!"}),
        vm("db-1", "n2", apart="db!"),
        vm("db-2", "n3", apart="db!"),
    )
    assert cell.leave("a", "n1") == {"a": "n4", "b": "n4"}


def test_group_stays_when_one_of_its_vms_cannot_move() -> None:
    cell = Cell(vm("a", "n1", **{"with": "p!"}), vm("b", "n1", **{"with": "p!"}))
    assert cell.leave("a", "n1", fixed=("b",)) == {}


def test_a_vm_takes_along_the_one_that_needs_it_unless_that_has_another() -> None:
    web, cache = vm("web-1", "n1", apart="web"), vm("cache", "n1", **{"with": "web!"})
    assert Cell(web, cache).leave("web-1", "n1").keys() == {"web-1", "cache"}
    assert Cell(web, cache, vm("web-2", "n1", apart="web")).leave("web-1").keys() == {"web-1"}


def test_group_moves_to_the_requested_node_only_if_all_fit() -> None:
    cell = Cell(vm("a", "n1", **{"with": "p!"}), vm("b", "n1", **{"with": "p!"}), n2=1500)
    assert cell.leave("a", "n1", wanted="n4") == {"a": "n4", "b": "n4"}
    assert cell.leave("a", "n1", wanted="n2") == {}


def test_stopped_vms_and_soft_affinity_make_no_companions() -> None:
    stopped = vm("b", "n1", power="stopped", **{"with": "p!"})
    found = companions([vm("a", "n1", **{"with": "p!"}), stopped, vm("c", "n1", **{"with": "q"})])
    assert {name: len(company) for name, company in found.items()} == {"vm-a": 1, "vm-c": 1}


def test_vms_of_a_lost_node_start_where_there_is_room_for_all_of_a_group() -> None:
    pair = [vm(name, "n1", **{"with": "p!"}) for name in ("a", "b")]
    lone = vm("lone", "n1")
    cell = Cell(*pair, lone, vm("other", "n3", 1500), n2=1900, n4=500)
    lost = cell.nodes["node-n1"]

    def restarts(*vms: Vm) -> dict[str, str | None]:
        planner = Planner(cell.snapshot)
        found = plan_restarts(planner, [(each, lost) for each in vms])
        return {each.vm.name: each.placement.node for each in found}

    assert restarts(lone) == {"lone": "node-n2"}, "alone it goes to the emptiest node"
    assert restarts(*pair) == {"a": "node-n3", "b": "node-n3"}


def test_a_group_without_a_place_for_all_starts_as_far_as_it_can() -> None:
    pair = [vm(name, "n1", **{"with": "p!"}) for name in ("a", "b")]
    cell = Cell(*pair, n2=1900, n3=500, n4=500)
    lost = cell.nodes["node-n1"]
    found = plan_restarts(Planner(cell.snapshot), [(each, lost) for each in pair])
    assert [each.placement.node for each in found] == ["node-n2", None]
