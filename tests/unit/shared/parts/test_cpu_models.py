"""Tests that guests get the best CPU model that all nodes support, from their next start on."""

from __future__ import annotations

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.libvirt.xml.domain import build_domain_xml
from controlplane.commands.cluster.settings import ChangeSettings, SettingsPatch
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.place import explain
from controlplane.scheduler.request import SchedulerSettings, request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.errors import UpgradeUnfinished, ValidationFailed
from shared.model import Node, ObservedPower, Vm
from shared.parts.cpu_models import (
    LEVELS,
    PASSTHROUGH,
    QEMU64,
    CpuGroup,
    CpuSettings,
    NodeCpu,
    baseline,
    levels_of,
    lowering,
)
from shared.parts.inventory import CpuFacts
from shared.parts.virtualization import EMULATION, KVM
from shared.records.cluster import Cluster
from tests.worlds.agent.domain_xml import definition, layout
from tests.worlds.core.world import BORN, USER, CoreWorld

V2, V3, V4 = "x86-64-v2-aes", "x86-64-v3", "x86-64-v4"
NEW = ("EPYC-Milan", *LEVELS)
OLD = ("Nehalem", "x86-64-v2", V2)


def node(name: str, models: tuple[str, ...] = NEW, kind: str = KVM) -> NodeCpu:
    return NodeCpu(name, kind, models)


def test_the_baseline_is_the_best_that_all_nodes_have() -> None:
    assert baseline([]) == QEMU64
    assert baseline([node("n1"), node("n2")]) == V3, "AVX-512 has to be asked for"
    assert baseline([node("n1"), node("n2", OLD)]) == V2
    assert baseline([node("n1"), node("n2", ("qemu64",))]) == QEMU64
    # What runs under KVM does not come to nodes that emulate; AVX is not worth being emulated.
    assert baseline([node("n1"), node("n2", OLD, EMULATION)]) == V3
    assert baseline([node("n1", OLD, EMULATION)]) == V2


def test_nodes_that_lower_the_cpu_baseline_are_named() -> None:
    lowest, without = lowering([node("n1"), node("n7", OLD), node("n3")])
    assert ([each.name for each in lowest], without) == (["n7"], V3)
    assert lowering([node("n1"), node("n2")]) == ((), V3)


def test_a_level_needs_all_of_its_features() -> None:
    assert levels_of(LEVELS[V3]) == ("x86-64-v2", V2, V3)
    assert levels_of(set(LEVELS[V3]) - {"fma"}) == ("x86-64-v2", V2)


@pytest.mark.parametrize(
    ("model", "named", "required"),
    [
        (QEMU64, "qemu64", ()),
        (V3, "qemu64", LEVELS[V3]),
        ("EPYC-Milan", "EPYC-Milan", ()),
    ],
)
def test_a_model_is_written_as_libvirt_knows_it(
    model: str, named: str, required: tuple[str, ...]
) -> None:
    xml = build_domain_xml(definition(), replace(layout(), cpu_model=model))
    (cpu,) = etree.fromstring(xml).findall("cpu")
    assert cpu.findtext("model") == named
    assert tuple(cpu.xpath("./feature[@policy='require']/@name")) == required


def test_host_passthrough_is_a_mode() -> None:
    xml = build_domain_xml(definition(), replace(layout(), cpu_model=PASSTHROUGH))
    (cpu,) = etree.fromstring(xml).findall("cpu")
    assert dict(cpu.attrib) == {"mode": "host-passthrough", "migratable": "on"}


class CpuWorld(CoreWorld):
    """A cluster with a record, whose node ``n1`` has KVM and all levels."""

    def __init__(self, level: int = 4) -> None:
        super().__init__()
        cluster = Cluster(id="cluster-1", cell="k3f9q2", created_at=BORN, schema_level=level)
        self.state.put(cluster, self.state.revision + 1)
        self.state.advanced(self.state.revision + 1)
        self.refresh(self.node_id, NEW)

    def refresh(self, node_id: str, models: tuple[str, ...], **cpu: str) -> None:
        inventory = self.node(node_id).inventory
        assert inventory is not None
        facts = CpuFacts(model=cpu.get("model", "EPYC"), vendor=cpu.get("vendor", "AMD"))
        found = replace(inventory, cpu=replace(facts, models=models), virtualization=KVM)
        self.state.put(replace(self.node(node_id), inventory=found), self.state.revision + 1)
        self.state.advanced(self.state.revision + 1)

    def settings(self) -> CpuSettings:
        cluster = self.state.cluster()
        assert cluster is not None
        return cluster.cpu

    def change(self, **changes: object) -> None:
        self.apply(ChangeSettings(patch=SettingsPatch(**changes), by=USER))

    def restarted(self, vm_id: str) -> Vm:
        self.report(vm_id, ObservedPower.CRASHED)
        self.permit(vm_id)
        return self.vm(vm_id)


def test_a_model_holds_from_the_next_start_on_and_weaker_nodes_do_not_change_it() -> None:
    world = CpuWorld()
    vm_id = world.running()
    assert (world.settings().model, world.vm(vm_id).status.cpu) == (V3, V3), "found at first need"

    world.refresh(world.join("n2"), OLD)
    assert world.restarted(vm_id).status.cpu == V3
    world.change(cpu_model="auto")
    assert world.vm(vm_id).status.cpu == V3, "no running guest is changed"
    assert world.restarted(vm_id).status.cpu == V2


def test_cpu_model_set_by_an_operator_is_given_to_guests() -> None:
    world = CpuWorld()
    world.change(cpu_model=QEMU64)
    assert world.vm(world.running()).status.cpu == QEMU64


def test_a_vm_on_a_node_that_lacks_the_model_is_started_with_less() -> None:
    world = CpuWorld()
    world.change(cpu_model=V3)
    vm_id = world.running()
    world.refresh(world.node_id, OLD)

    assert world.restarted(vm_id).status.cpu == V2


def test_a_vm_or_a_group_of_nodes_can_have_a_model_of_its_own() -> None:
    settings = CpuSettings(model=V2, groups=(CpuGroup(node_labels={"rack": "new"}, model=V4),))
    assert settings.model_on({"rack": "new", "zone": "a"}) == V4
    assert settings.model_on({"rack": "old"}) == V2

    world = CpuWorld()
    assert world.vm(world.running(cpu="EPYC-Milan")).status.cpu == "EPYC-Milan"


def test_nodes_with_a_model_of_their_own_do_not_lower_that_of_the_others() -> None:
    world = CpuWorld()
    world.refresh(other := world.join("n2"), OLD)
    old = replace(world.node(other), labels={"rack": "old"})
    world.state.put(old, world.state.revision + 1)
    world.state.advanced(world.state.revision + 1)
    world.change(cpu_model="auto")
    assert world.settings().model == V2

    world.change(cpu_model="auto", cpu_groups=(CpuGroup(node_labels={"rack": "old"}, model=V2),))
    assert world.settings().model == V3


def test_until_the_upgrade_is_finalized_guests_keep_their_cpu() -> None:
    world = CpuWorld(level=3)
    assert world.vm(world.running()).status.cpu == ""
    command = ChangeSettings(patch=SettingsPatch(cpu_model="auto"), by=USER)
    assert isinstance(world.refused(command), UpgradeUnfinished)


def test_a_model_that_no_node_offers_is_refused_with_those_that_are_there() -> None:
    world = CpuWorld()
    command = ChangeSettings(patch=SettingsPatch(cpu_model="Milan"), by=USER)
    refused = world.refused(command)
    assert isinstance(refused, ValidationFailed)
    assert "EPYC-Milan" in refused.errors[0].message


def reasons(vm: Vm, source: Node | None, there: Node, settings: CpuSettings) -> list[str]:
    request = request_of(vm) if source is None else move_request(vm, source)
    snapshot = replace(build_snapshot([there], [], SchedulerSettings()), cpu=settings)
    wanted = {"cpu_model", "other_cpu", "other_virtualization"}
    found = explain(snapshot, request, there.id).reasons
    return [each.code.value for each in found if each.code.value in wanted]


def test_no_vm_lands_where_its_model_is_not_offered() -> None:
    world = CpuWorld()
    world.refresh(other := world.join("n2"), OLD)
    vm_id, _ = world.create()
    new, old = world.node(), world.node(other)
    settings = CpuSettings(model=V3)

    assert reasons(world.vm(vm_id), None, new, settings) == []
    assert reasons(world.vm(vm_id), None, old, settings) == ["cpu_model"]
    assert reasons(world.vm(vm_id), None, old, CpuSettings()) == []


@pytest.mark.parametrize(
    ("cpu", "models", "there", "found"),
    [
        (V3, NEW, {}, []),
        (V3, OLD, {}, ["cpu_model"]),
        (V2, OLD, {}, []),
        ("", OLD, {}, []),
        (V2, NEW, {"vendor": "Intel"}, ["other_cpu"]),
        (PASSTHROUGH, NEW, {}, []),
        (PASSTHROUGH, NEW, {"model": "EPYC-Rome"}, ["other_cpu"]),
    ],
)
def test_a_guest_moves_where_its_cpu_is(
    cpu: str, models: tuple[str, ...], there: dict[str, str], found: list[str]
) -> None:
    world = CpuWorld()
    vm = world.vm(world.running())
    vm = replace(vm, status=replace(vm.status, cpu=cpu, virtualization=KVM))
    world.refresh(other := world.join("n2"), models, **there)

    assert reasons(vm, world.node(), world.node(other), CpuSettings(model=V3)) == found
    emulated = replace(vm, status=replace(vm.status, virtualization=EMULATION))
    assert reasons(emulated, world.node(), world.node(other), CpuSettings(model=V3)) == []
