"""Tests the findings about balance, and the leader's hourly plan that they come from."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.rebalance.commands.requests import RequestRebalance
from controlplane.features.rebalance.sagas.rebalance import REBALANCING
from controlplane.services.checks.findings import CACHE_TTL_S, CELL, list_findings
from controlplane.services.context import ROLES, Permission, Principal, Scope
from controlplane.services.schemas.finding_views import FindingView
from shared.derived.states import OperationEvent
from shared.journals.rebalancing import RebalanceOrder
from shared.parts.cluster.rebalance_settings import RebalanceMode
from shared.parts.spec_parts import MigrationSpec, PlacementSpec
from tests.worlds.api.world import BORN, SYSTEM
from tests.worlds.features.balancer_world import BalancerWorld

PINNED = MigrationSpec(rebalance=False)
IN_ZONE_B = PlacementSpec(node_labels={"zone": "b"})
RUN = RequestRebalance(order=RebalanceOrder(), steps=REBALANCING.names, by=SYSTEM)


@pytest.fixture
def world() -> BalancerWorld:
    """Return a cluster whose leader makes its first plan in 15 minutes."""
    world = BalancerWorld()
    world.clock.at += timedelta(minutes=45)
    world.put(replace(world.state.nodes[world.n2].record, labels={"zone": "b"}))
    return world


async def found(
    world: BalancerWorld, permissions: frozenset[Permission] = ROLES["admin"]
) -> dict[str, FindingView]:
    world.clock.at += timedelta(seconds=CACHE_TTL_S)
    answer = await list_findings(world.context, Principal("somebody", permissions, Scope()))
    return {each.code: each for each in answer.items if each.code.startswith("rebalance_")}


async def test_a_busy_node_is_a_warning_with_the_plan_and_the_command(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    await world.pass_time(minutes=20)

    finding = (await found(world))["rebalance_recommended"]

    assert finding.verdict == "warning"
    assert finding.detail == (
        "1 node over 85 % busy at weekly peaks (n1: 95 %): 2 moves (4 GiB) would leave 0 busy "
        "nodes (as of 2026-11-01 13:00 UTC)"
    )
    assert finding.remedy.startswith("novacron cluster rebalance;")
    assert await found(world, ROLES["admin"] - CELL) == {}
    assert world.plans == 1


async def test_a_broken_rule_is_a_warning_until_it_is_mended(world: BalancerWorld) -> None:
    (vm,) = world.add_vms(world.n1, 1, placement=IN_ZONE_B)
    await world.pass_time(minutes=20)
    detail = (await found(world))["rebalance_recommended"].detail

    world.put(replace(vm, spec=replace(vm.spec, placement=PlacementSpec())))
    await world.pass_time(hours=1)

    assert detail.startswith("1 VM violating a hard rule (load-0 on n1: ")
    assert "1 move (2 GiB) would leave 0 rule violations" in detail
    assert await found(world) == {}


async def test_a_warning_says_that_no_move_helps(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4, migration=PINNED)
    await world.pass_time(minutes=20)

    finding = (await found(world))["rebalance_recommended"]

    assert "no migration would help" in finding.detail
    assert "--dry-run shows why the VMs cannot move" in finding.remedy


async def test_an_uneven_cluster_that_is_not_busy_plans_hourly_and_writes_nothing(
    world: BalancerWorld,
) -> None:
    world.add_vms(world.n1, 4, cpus=0.8)
    before = (world.state.revision, world.rng.getstate())

    await world.pass_time(hours=3)

    assert (world.state.revision, world.rng.getstate()) == before
    assert (world.plans, await found(world)) == (3, {})


async def test_a_run_hides_the_warning_until_a_plan_after_its_end(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    await world.pass_time(minutes=20)

    world.apply(RUN)
    await world.pass_time(hours=2, ends=False)
    assert await found(world) == {}
    world.end_run()
    assert await found(world) == {}

    await world.pass_time(minutes=1)
    assert list(await found(world)) == ["rebalance_recommended"]


async def test_a_plan_that_a_run_has_overtaken_is_not_shown(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    world.while_planning = lambda: world.apply(RUN)

    await world.pass_time(minutes=15)

    assert (world.plans, await found(world)) == (1, {})


async def test_the_mode_off_ends_the_warning_and_the_plans(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    await world.pass_time(minutes=20)

    world.set(mode=RebalanceMode.OFF)
    await world.pass_time(hours=2)

    assert (world.plans, await found(world)) == (1, {})


async def test_nothing_is_planned_before_the_upgrade_is_finalized(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    world.put(replace(world.cluster, schema_level=STORAGE_LEVEL - 1))

    await world.pass_time(hours=2)

    assert (world.plans, await found(world)) == (0, {})


async def test_auto_tells_only_of_rules_that_no_night_repairs(world: BalancerWorld) -> None:
    world.set(mode=RebalanceMode.AUTO)
    _, resting, *_ = world.add_vms(world.n1, 4, placement=IN_ZONE_B)
    assert resting.status.attempt is not None
    attempt = replace(resting.status.attempt, permitted_at=BORN)
    world.put(replace(resting, status=replace(resting.status, attempt=attempt)))
    await world.pass_time(minutes=20)
    assert await found(world) == {}

    pinned: dict[str, Any] = {"placement": IN_ZONE_B, "migration": PINNED}
    world.add_vms(world.n1, 1, **pinned)
    await world.pass_time(hours=1)

    (finding,) = (await found(world)).values()
    assert finding.code == "rebalance_cannot_repair"
    assert "1 VM violating a hard rule (load-4 on n1: " in finding.detail
    assert "--no-rebalance" in finding.detail


async def test_auto_tells_of_a_failed_run_until_one_succeeds(world: BalancerWorld) -> None:
    run = world.apply(RUN)
    world.end_run()
    assert await found(world) == {}

    world.set(mode=RebalanceMode.AUTO)
    finding = (await found(world))["rebalance_failed"]
    assert "3 migrations have failed" in finding.detail
    assert run in finding.remedy
    assert await found(world, ROLES["admin"] - {Permission.NODES_READ}) == {}

    world.apply(RUN)
    world.end_run(OperationEvent.SUCCEEDED)
    assert await found(world) == {}


async def test_auto_tells_of_a_lost_time_zone(world: BalancerWorld) -> None:
    settings = replace(world.cluster.rebalance, mode=RebalanceMode.AUTO, timezone="Mars/Base")
    world.put(replace(world.cluster, rebalance=settings))

    assert "Mars/Base" in (await found(world))["rebalance_time_zone"].detail
