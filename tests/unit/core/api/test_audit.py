"""Tests audit records as the API shows, exports and verifies them."""

from __future__ import annotations

import json
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.audit_chain import end_at, first_after_restore
from controlplane.commands.upgrade import FinalizeUpgrade
from controlplane.services.context import Principal, Scope
from controlplane.services.history.audit import verify_audit_records
from controlplane.services.roles import IN_TENANT
from controlplane.store.audit_archive import AuditArchive
from controlplane.store.history import History
from shared.errors import Forbidden
from shared.parts.audit import ChainEnd
from shared.records.history_entries import AuditRecord
from shared.records.identity import Role
from shared.runtime.codec import pack
from shared.runtime.executor import inline
from tests.worlds.api.world import BORN, SYSTEM, World, new_vm
from tests.worlds.commands.upgrade import of_level

PATH = "/api/v1/audit-records"
MONTH = timedelta(days=31)


@pytest.fixture
def world(tmp_path: Path) -> World:
    """Return a cluster whose old records are in an archive, newer ones in SQLite and in memory."""
    made = World()
    archive = AuditArchive(tmp_path / "audit")
    made.history = History(tmp_path / "history.sqlite", inline, archive)
    made.context = replace(made.context, history=made.history)
    return made


async def get(world: World, path: str = "", **params: Any) -> dict[str, Any]:
    async with world.client() as client:
        answer = await client.get(PATH + path, params=params)
    assert answer.status_code == 200, answer.text
    body: dict[str, Any] = answer.json()
    return body


async def create(world: World, *names: str) -> None:
    async with world.client() as client:
        for name in names:
            answer = await client.post("/api/v1/vms", json=new_vm(name))
            assert answer.status_code == 202, answer.text


async def fill(world: World) -> None:
    """Make records that are in the archive, in SQLite only, and also in memory."""
    await create(world, "a", "b", "c")
    await world.trim_history()
    world.clock.at += MONTH
    await create(world, "d", "e")
    await world.trim_history()
    await world.history.forget(world.clock.at - timedelta(days=30), below=10**9)
    await create(world, "f", "g")
    await world.history.append(list(world.state.history.values())[:3])


async def test_records_say_who_and_what(world: World) -> None:
    await create(world, "web-1")
    (record,) = (await get(world, action="vm.create"))["items"]
    assert (record["by"], record["account"], record["refused"]) == ("admin", "", "")
    assert record["address"]
    assert {"object": record["object"], "field": "name", "before": None, "after": "web-1"} in (
        record["changes"]
    )


async def test_lists_and_exports_reach_into_the_archive(world: World) -> None:
    await fill(world)
    names = [
        next(c["after"] for c in each["changes"] if c["field"] == "name")
        for each in (await get(world, action="vm.create"))["items"]
    ]
    assert names == list("abcdefg")
    everything = (await get(world))["items"]
    for count in (1, len(everything) - 1, len(everything) + 1):
        assert (await get(world, last=count))["items"] == everything[-count:]
    async with world.client() as client:
        refused = await client.get(PATH, params={"last": 2, "since": everything[0]["id"]})
        assert [each["pointer"] for each in refused.json()["errors"]] == ["/last"]
        answer = await client.get(f"{PATH}/export", params={"action": "vm.create"})
    assert answer.headers["content-type"] == "application/x-ndjson"
    lines = [json.loads(line) for line in answer.text.splitlines()]
    assert lines == (await get(world, action="vm.create"))["items"]


async def test_a_whole_chain_is_verified(world: World) -> None:
    await fill(world)
    found = await get(world, "/verification")
    everything = (await get(world))["items"]
    assert found == {
        "complete": True,
        "checked": len(everything),
        "from": everything[0]["seq"],
        "until": everything[-1]["seq"],
        "faults": [],
        "chain": everything[-1]["link"],
    }


async def faults(world: World) -> list[int]:
    found = await get(world, "/verification")
    assert found["complete"] is (not found["faults"])
    return [fault["seq"] for fault in found["faults"]]


async def test_verification_names_audit_records_that_were_changed_in_sqlite(world: World) -> None:
    await fill(world)
    database = world.history._database
    rows = database.execute(
        "SELECT seq, body FROM history WHERE type = 'audit' ORDER BY seq"
    ).fetchall()
    (first, _), (second, body) = rows[:2]
    (entry,) = await world.history.segment(second - 1, second, 1)
    assert isinstance(entry, AuditRecord)

    for statement, values, named in (
        (
            "UPDATE history SET body = ? WHERE seq = ?",
            (pack(replace(entry, by="bob")), second),
            second,
        ),
        ("UPDATE history SET body = ? WHERE seq = ?", (b"\xc1", second), second),
        ("UPDATE history SET tenant = 'x' WHERE seq = ?", (second,), second),
        ("DELETE FROM history WHERE seq = ?", (second,), second),
    ):
        with database:
            database.execute(statement, values)
        assert named in await faults(world), statement
        with database:
            database.execute("DELETE FROM history WHERE seq = ?", (second,))
        await world.history.append([entry])
        assert await faults(world) == []
    assert first < second
    assert body


async def test_a_copy_that_was_cut_is_found(world: World) -> None:
    await fill(world)
    await world.trim_history()
    last = (await get(world))["items"][-1]["seq"]
    with world.history._database as database:
        database.execute("DELETE FROM history WHERE seq >= ?", (last,))
    assert await faults(world) == [last]


@pytest.mark.parametrize("by_retention", [False, True])
async def test_oldest_file_may_be_deleted_only_by_retention(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, by_retention: bool
) -> None:
    monkeypatch.setattr("controlplane.store.audit_archive.RECORDS_MAX", 2)
    await fill(world)
    oldest = min((tmp_path / "audit").iterdir())
    if by_retention:
        await world.history.expire_archive(world.clock.at)
    else:
        oldest.unlink()
    assert not oldest.exists()
    assert (await faults(world) == []) == by_retention


async def test_the_chain_is_followed_over_a_restore(world: World) -> None:
    """The backup has the records up to ``old``; this replica's copy also has the later ones."""
    await fill(world)
    await world.trim_history()
    old, *later = (await get(world))["items"][-3:]
    end = ChainEnd(seq=old["seq"], number=1, link=bytes.fromhex(old["link"]))
    restore = AuditRecord(
        seq=10**6, id="audit-r", action="cluster.restore", object="cluster-1", at=BORN, by="restore"
    )
    first = first_after_restore(restore, end)
    world.state.put_history(first)
    await world.history.append([first])
    world.audit = end_at(first)
    assert later
    assert await faults(world) == []
    await create(world, "h")
    assert await faults(world) == []

    with world.history._database as database:
        database.execute("DELETE FROM history WHERE seq = ?", (old["seq"],))
    assert set(await faults(world)) == {old["seq"]}


async def test_the_chain_begins_when_the_upgrade_is_finalized() -> None:
    world = of_level(3)
    await create(world, "a", "b")
    assert [each["link"] for each in (await get(world))["items"]] == ["", ""]
    found = await get(world, "/verification")
    assert (found["complete"], found["checked"], found["chain"]) == (True, 0, "")

    world.apply(FinalizeUpgrade(replicas=world.replicas, agents=world.agents, by=SYSTEM))
    await create(world, "c")
    found = await get(world, "/verification")
    assert (found["complete"], found["checked"]) == (True, 2)


async def test_second_verification_is_refused_while_one_runs(world: World) -> None:
    with world.history.one_check():
        async with world.client() as client:
            assert (await client.get(f"{PATH}/verification")).json()["code"] == "overloaded"
    assert await faults(world) == []


async def test_only_who_sees_the_whole_cluster_can_verify(world: World) -> None:
    tenant_admin = Principal("ann", IN_TENANT[Role.TENANT_ADMIN], Scope("acme"))
    with pytest.raises(Forbidden, match="cluster:read"):
        await verify_audit_records(world.context, tenant_admin)
