"""Tests upgrades between releases: features that wait for finalization, and finalization."""

from __future__ import annotations

import json
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.preconditions import Conditional, Decided
from controlplane.commands.read_barrier import ReadBarrier
from controlplane.commands.transaction import Command, Transaction
from controlplane.commands.upgrade import (
    FIRST_RELEASES,
    HARDWARE_LEVEL,
    SCHEMA_LEVEL_MIN,
    FinalizeUpgrade,
    require_level,
)
from controlplane.services.cluster import cluster as services
from controlplane.services.context import ROLES, Permission, Principal, Scope
from controlplane.services.preconditions import carry_out
from shared.errors import Forbidden, UpgradeBlocked, UpgradeUnfinished
from shared.model import SCHEMA_LEVEL, NodeState
from shared.records.history_entries import AuditRecord, Event
from shared.version import VERSION, release_of
from tests.worlds.api.world import REPLICA, SYSTEM, World, new_vm
from tests.worlds.cli.fake_api import Cli, FakeApi, problem
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.upgrade import NOW, level, of_level, versions, world

__all__ = ["api", "cell", "cli", "world"]

CLUSTER = "/api/v1/cluster"
FINALIZE = f"{CLUSTER}/actions/finalize-upgrade"
# The newest release that does not know the newest schema level.
OLD = "{}.{}.0".format(*FIRST_RELEASES[SCHEMA_LEVEL - 1])
ADMIN = Principal("admin", ROLES["admin"], Scope())


def finalize(world: World) -> FinalizeUpgrade:
    return FinalizeUpgrade(replicas=world.replicas, agents=world.agents, by=SYSTEM)


def test_every_schema_level_has_its_first_release() -> None:
    levels = set(range(SCHEMA_LEVEL_MIN, SCHEMA_LEVEL + 1))
    assert set(FIRST_RELEASES) == levels, (
        "correct FIRST_RELEASES in controlplane/commands/upgrade.py"
    )


@pytest.mark.parametrize(
    ("version", "release"),
    [
        ("0.1.0", (0, 1)),
        ("0.2.17", (0, 2)),
        ("1.10.0", (1, 10)),
        ("0.3.0rc1", (0, 3)),
        ("0.2", (0, 2)),
        ("", (0, 0)),
        ("newest", (0, 0)),
        ("1", (0, 0)),
        ("1." + "9" * 50, (0, 0)),
    ],
)
def test_a_release_is_told_by_its_first_two_numbers(version: str, release: tuple[int, int]) -> None:
    assert release_of(version) == release


def test_the_level_is_raised_once_and_history_tells(world: World) -> None:
    before = world.state.last_seq
    cluster_id = world.apply(finalize(world))
    assert level(world) == SCHEMA_LEVEL
    audit, event = (world.state.history[seq] for seq in range(before + 1, before + 3))
    assert isinstance(audit, AuditRecord)
    assert (audit.action, audit.object) == ("cluster.finalize_upgrade", cluster_id)
    assert isinstance(event, Event)
    assert event.kind == "cluster.upgrade_finalized"
    assert event.data == {
        "release": VERSION,
        "schema_level": SCHEMA_LEVEL,
        "before": SCHEMA_LEVEL - 1,
    }

    assert world.apply(finalize(world)) == cluster_id
    assert world.state.last_seq == before + 2


def test_a_level_above_ours_is_left_alone() -> None:
    world = of_level(SCHEMA_LEVEL + 1)
    world.replicas = (replace(REPLICA, version=OLD),)
    world.apply(finalize(world))
    assert level(world) == SCHEMA_LEVEL + 1


def test_finalize_names_every_agent_and_replica_of_an_older_release(world: World) -> None:
    world.join("n2", versions=versions(OLD))
    n3 = world.join("n3", versions=versions(VERSION))
    n4 = world.join("n4", versions=versions(VERSION))
    lost = world.state.nodes[n4].record
    world.state.put(replace(lost, inventory=None), world.state.revision + 1)
    world.agents = {n3: OLD}
    world.replicas = (NOW, replace(REPLICA, name="r2", version=OLD))
    with pytest.raises(UpgradeBlocked) as refused:
        world.apply(finalize(world))
    faults = {error.pointer: (error.code, error.message) for error in refused.value.errors}
    assert sorted(faults) == ["/nodes/n2", "/nodes/n3", "/nodes/n4", "/replicas/r2"]
    assert faults["/nodes/n2"] == (
        "old_agent",
        f"its agent is {OLD}; upgrade it to {VERSION} or newer",
    )
    assert faults["/replicas/r2"] == (
        "old_replica",
        f"it is {OLD}; upgrade it to {VERSION} or newer",
    )
    assert "never reported" in faults["/nodes/n4"][1]
    assert level(world) == SCHEMA_LEVEL - 1


def test_a_newer_agent_in_session_does_not_hide_an_older_record(world: World) -> None:
    n2 = world.join("n2", versions=versions(OLD))
    world.agents = {n2: VERSION}
    with pytest.raises(UpgradeBlocked, match="/nodes/n2"):
        world.apply(finalize(world))


class NeedsNewest(Struct, frozen=True):
    """A change that the release before would lose."""

    def decide(self, transaction: Transaction) -> None:
        require_level(transaction, SCHEMA_LEVEL, "a new field")


def test_command_of_a_new_feature_is_refused_until_the_upgrade_is_finalized(world: World) -> None:
    with pytest.raises(UpgradeUnfinished, match="novacron cluster finalize-upgrade"):
        world.apply(NeedsNewest())
    world.apply(finalize(world))
    world.apply(NeedsNewest())


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("vms", new_vm("web-1", hot_plug_ports=9)),
        ("vms", new_vm("web-1", cpu="x86-64-v3")),
        (
            "vms",
            new_vm("web-1", placement={"node_rules": [{"label": "old", "operator": "missing"}]}),
        ),
        ("vms", new_vm("web-1", placement={"affinity": [{"group": "a", "label": "rack"}]})),
        ("vms", new_vm("web-1", placement={"anti_affinity": [{"group": "a", "max_skew": 1}]})),
        ("vms", new_vm("web-1", placement={"tolerations": [{"key": "gpu"}]})),
        ("vms", new_vm("web-1", placement={"policy": "pack"})),
        ("templates", {"name": "web", "spec": {"cpu": "x86-64-v3"}}),
        ("templates", {"name": "web", "spec": {"hot_plug_ports": 9}}),
        ("networks", {"name": "lan", "bridge": "br0", "dhcp6": True}),
    ],
)
async def test_request_with_a_new_feature_is_refused_until_the_upgrade_is_finalized(
    path: str, body: dict[str, Any]
) -> None:
    world = of_level(HARDWARE_LEVEL - 1)
    async with world.client() as client:
        refused = await client.post(f"/api/v1/{path}", json=body)
        world.apply(finalize(world))
        taken = await client.post(f"/api/v1/{path}", json=body)
    assert (refused.status_code, refused.json()["code"]) == (409, "upgrade_unfinished")
    assert taken.is_success, taken.text


async def test_a_leader_of_the_release_before_is_not_handed_what_it_would_drop(
    world: World,
) -> None:
    handed: list[object] = []

    async def submit(command: Command[Any]) -> Any:
        handed.append(command)
        return Decided("", replayed=False)

    follower = replace(world.context, execute=submit)

    async def ask() -> None:
        await carry_out(
            follower,
            ADMIN,
            None,
            lambda: None,
            lambda conditional: conditional.execute(NeedsNewest()),
        )

    with pytest.raises(UpgradeUnfinished):
        await ask()
    assert {type(each) for each in handed} == {ReadBarrier}
    world.apply(finalize(world))
    await ask()
    assert isinstance(handed[-1], Conditional)
    assert handed[-1].command == NeedsNewest()


def test_an_agent_that_does_not_know_the_level_is_let_in_no_more(world: World) -> None:
    n1 = world.join("n1", versions=versions(OLD))
    world.join("n1", versions=versions(VERSION))
    world.apply(finalize(world))
    refusal = f"schema level {SCHEMA_LEVEL}: upgrade the agent to {VERSION}"
    for old in (OLD, ""):
        with pytest.raises(Forbidden, match=refusal):
            world.join("n1", versions=versions(old))
    inventory = world.state.nodes[n1].record.inventory
    assert inventory is not None
    assert inventory.versions.agent == VERSION


def test_a_node_that_is_off_is_not_waited_for_and_has_to_be_upgraded_to_return(
    world: World,
) -> None:
    n2 = world.join("n2", versions=versions(OLD))
    world.apply(SetNodeState(node_id=n2, state=NodeState.SILENT, by=SYSTEM))
    with pytest.raises(UpgradeBlocked, match="novacron node confirm-off n2"):
        world.apply(finalize(world))

    world.apply(ConfirmOff(node_id=n2, by=SYSTEM))
    world.apply(finalize(world))
    assert level(world) == SCHEMA_LEVEL
    with pytest.raises(
        Forbidden, match=f"upgrade the agent to {VERSION}, and it reconnects automatically"
    ):
        world.join("n2", versions=versions(OLD))
    assert world.state.nodes[n2].record.off is not None
    world.join("n2", versions=versions(VERSION))
    assert world.state.nodes[n2].record.off is None


async def test_the_api_finalizes_and_shows_what_is_in_the_way(world: World) -> None:
    world.join("n2", versions=versions(OLD))
    async with world.client() as client:
        seen = (await client.get(CLUSTER)).json()
        assert (seen["schema_level"], seen["upgrade_pending"]) == (SCHEMA_LEVEL - 1, True)
        assert [each["pointer"] for each in seen["upgrade_blockers"]] == ["/nodes/n2"]
        for query in ("", "?dry_run=true"):
            refused = await client.post(FINALIZE + query)
            assert (refused.status_code, refused.json()["code"]) == (409, "upgrade_blocked")
            assert [each["pointer"] for each in refused.json()["errors"]] == ["/nodes/n2"]

        world.join("n2", versions=versions(VERSION))
        planned = (await client.post(FINALIZE + "?dry_run=true")).json()
        assert (planned["upgrade_pending"], planned["upgrade_blockers"]) == (True, [])
        assert level(world) == SCHEMA_LEVEL - 1
        done = await client.post(FINALIZE)
        assert done.status_code == 200
        assert (done.json()["schema_level"], done.json()["upgrade_pending"]) == (
            SCHEMA_LEVEL,
            False,
        )
        assert (await client.post(FINALIZE)).json() == (await client.get(CLUSTER)).json()


async def test_a_finalize_sent_again_under_its_key_is_answered_with_the_cluster(
    world: World,
) -> None:
    key = {"Idempotency-Key": "once"}
    async with world.client() as client:
        first = await client.post(FINALIZE, headers=key)
        again = await client.post(FINALIZE, headers=key)
    assert first.status_code == 200
    assert again.headers["idempotency-replayed"] == "true"
    assert again.json()["schema_level"] == SCHEMA_LEVEL


async def test_only_who_may_write_the_cluster_finalizes(world: World) -> None:
    permissions = ROLES["admin"] - {Permission.CLUSTER_WRITE}
    reader = Principal("reader", permissions, Scope(), "req-1")
    with pytest.raises(Forbidden, match="cluster:write"):
        await services.finalize_upgrade(world.context, reader)


async def test_a_page_shows_the_first_of_many_and_counts_the_rest(world: World) -> None:
    for number in range(services.BLOCKERS_SHOWN_MAX + 7):
        world.join(f"old-{number}", versions=versions(OLD))
    async with world.client() as client:
        shown = (await client.get(CLUSTER)).json()["upgrade_blockers"]
        refused = (await client.post(FINALIZE)).json()["errors"]
    assert len(shown) == services.BLOCKERS_SHOWN_MAX + 1
    assert shown[-1] == {"pointer": "", "code": "more", "message": "and 7 more"}
    assert len(refused) == services.BLOCKERS_SHOWN_MAX + 7


@pytest.mark.parametrize(
    ("level", "detail"),
    [
        (SCHEMA_LEVEL_MIN - 1, "reinstall the previous release, and finalize its upgrade first"),
        (SCHEMA_LEVEL_MIN, ""),
        (SCHEMA_LEVEL, ""),
        (SCHEMA_LEVEL + 1, "upgrade this replica"),
    ],
)
async def test_a_replica_is_ready_only_at_levels_that_it_may_lead(level: int, detail: str) -> None:
    async with of_level(level).client() as client:
        answer = await client.get("/readyz")
    (release,) = (each for each in answer.json()["checks"] if each["name"] == "release")
    assert (answer.status_code, release["ok"]) == ((503, False) if detail else (200, True))
    assert detail in release["detail"]


def seen(**changes: Any) -> dict[str, Any]:
    return {"id": "cluster-1", "version": VERSION, "schema_level": SCHEMA_LEVEL, **changes}


def test_the_command_says_what_it_did_or_would_do(cli: Cli, api: FakeApi) -> None:
    pending = seen(schema_level=1, upgrade_pending=True)
    api.on("POST", "cluster/actions/finalize-upgrade", pending, seen(), seen())

    assert cli.run("cluster", "finalize-upgrade", "--dry-run") == 0
    assert cli.stdout == "the upgrade can be finalized; the schema level is still 1\n"
    assert api.requests[0].query == {"dry_run": ["true"]}
    assert cli.run("cluster", "finalize-upgrade") == 0
    assert cli.stdout == f"the upgrade to {VERSION} is finalized, at schema level {SCHEMA_LEVEL}\n"
    assert cli.run("cluster", "finalize-upgrade", "-o", "json") == 0
    assert json.loads(cli.stdout) == seen()


def test_the_command_names_everyone_that_is_in_the_way(cli: Cli, api: FakeApi) -> None:
    error = {"pointer": "/nodes/n2", "code": "old_agent", "message": "its agent is 0.1.0"}
    api.on(
        "POST", "cluster/actions/finalize-upgrade", problem(409, "upgrade_blocked", errors=[error])
    )
    assert cli.run("cluster", "finalize-upgrade") == 4
    assert "node n2: its agent is 0.1.0 (old_agent)" in cli.stderr


def test_status_tells_of_an_upgrade_that_is_not_finished(cli: Cli, api: FakeApi) -> None:
    error = {"pointer": "/nodes/n2", "code": "old_agent", "message": "its agent is 0.1.0"}
    more = {"pointer": "", "code": "more", "message": "and 7 more"}
    pending = seen(schema_level=1, upgrade_pending=True)
    api.on("GET", "cluster", pending | {"upgrade_blockers": [error, more]}, pending, seen())

    assert cli.run("cluster", "status") == 0
    assert "/nodes/n2: its agent is 0.1.0" in cli.stdout
    assert "and 7 more" in cli.stdout
    assert cli.run("cluster", "status") == 0
    assert "novacron cluster finalize-upgrade" in cli.stdout
    assert cli.run("cluster", "status") == 0
    assert "Upgrade" not in cli.stdout
