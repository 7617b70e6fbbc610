"""Tests that the transaction that binds a VM sees the VMs in the node's rack."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.vm.attempts import BindVm
from controlplane.reconcilers.placement.capacity import DoesNotFit
from shared.parts.spec_parts import GroupRule, PlacementSpec
from tests.worlds.core.reconcilers import Term
from tests.worlds.core.world import LEADER


def apart(**rule: object) -> PlacementSpec:
    return PlacementSpec(anti_affinity=(GroupRule(group="web", **rule),))  # type: ignore[arg-type]


@pytest.fixture
def term() -> Term:
    """Return two nodes in rack a and one in rack b."""
    term = Term()
    for name, rack in (("n1", "a"), ("n2", "a"), ("n3", "b")):
        node_id = term.world.join(name)
        labelled = replace(term.world.node(node_id), labels={"rack": rack})
        term.state.put(labelled, term.state.revision + 1)
        term.sessions.connect(node_id)
    return term


def bind(term: Term, name: str, node: str, placement: PlacementSpec) -> None:
    vm_id, _ = term.world.create(name, placement=placement)
    node_id = next(n.record.id for n in term.state.nodes.values() if n.record.name == node)
    check = term.capacity.check
    term.world.apply(BindVm(vm_id=vm_id, node_id=node_id, by=LEADER, check=check))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (apart(label="rack"), apart(label="rack")),
        (apart(label="rack"), apart(hard=False)),
        (apart(hard=False), apart(label="rack")),
    ],
)
def test_binding_a_vm_to_the_rack_that_it_must_not_share_is_refused(
    term: Term, first: PlacementSpec, second: PlacementSpec
) -> None:
    bind(term, "web-1", "n1", first)
    with pytest.raises(DoesNotFit, match="rack=a"):
        bind(term, "web-2", "n2", second)
    bind(term, "web-3", "n3", second)


def test_vms_of_a_node_that_is_off_keep_nobody_away(term: Term) -> None:
    bind(term, "web-1", "n1", apart(label="rack"))
    off = replace(term.world.node(), boot_id="off boot-1")
    assert off.is_off
    term.state.put(off, term.state.revision + 1)
    bind(term, "web-2", "n2", apart(label="rack"))


async def test_a_vm_that_waits_for_an_even_spread_is_tried_once_others_have_come(
    term: Term,
) -> None:
    only_a = PlacementSpec(
        node_labels={"rack": "a"},
        anti_affinity=(GroupRule(group="web", label="rack", max_skew=1),),
    )
    bind(term, "web-1", "n1", only_a)
    waiting, _ = term.world.create("web-2", placement=only_a)
    before = term.capacity.relief(term.world.vm(waiting))
    bind(term, "web-3", "n3", apart(hard=False))
    assert term.capacity.relief(term.world.vm(waiting)) > before


def test_the_transaction_leaves_an_even_spread_to_the_plan(term: Term) -> None:
    for number, node in enumerate(("n1", "n2", "n1")):
        bind(term, f"web-{number}", node, apart(label="rack", max_skew=1))
