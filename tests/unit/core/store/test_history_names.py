"""Tests that history is found by the names that objects had, also of those that are gone."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.store.history import History
from controlplane.store.history_filter import EntryFilter, EntryType, OperationFilter, Owners
from shared.runtime.executor import inline
from tests.worlds.api.world import World, new_vm
from tests.worlds.core.world import BORN
from tests.worlds.store.history import event, finished

EVERYONE = Owners(None, cell=True)
OTHER = Owners(("other",))

# A path, the body that creates an object there, and its name.
OBJECTS = {
    "vms": new_vm("lost"),
    "users": {"name": "lost", "password": "correct horse battery"},
    "tenants": {"name": "lost"},
    "networks": {"name": "lost", "bridge": "br0"},
    "flavors": {"name": "lost", "vcpus": 1, "memory_mib": 512},
    "templates": {"name": "lost", "flavor": None},
}


@pytest.mark.parametrize("trimmed", [False, True])
@pytest.mark.parametrize("kind", OBJECTS)
async def test_deletion_of_an_object_is_found_by_its_name(kind: str, trimmed: bool) -> None:
    world = World()
    body = {key: value for key, value in OBJECTS[kind].items() if value is not None}
    async with world.client() as client:
        made = await client.post(f"/api/v1/{kind}", json=body)
        assert made.status_code in (201, 202), made.text
        # VMs go once their node has removed them; without one that is at once.
        gone = await client.delete(f"/api/v1/{kind}/lost")
        assert gone.status_code in (200, 202, 204), gone.text
        if trimmed:
            await world.trim_history()
        for path in ("audit-records", "events"):
            found = (await client.get(f"/api/v1/{path}", params={"object": "lost"})).json()
            kinds = [each.get("action") or each["kind"] for each in found["items"]]
            assert any(each.endswith((".delete", ".deleted")) for each in kinds), (path, kinds)
            last = await client.get(f"/api/v1/{path}", params={"object": "lost", "last": 1})
            assert last.json()["items"] == found["items"][-1:]


async def test_operations_are_found_by_the_name_of_a_deleted_vm() -> None:
    world = World()
    async with world.client() as client:
        await client.post("/api/v1/vms", json=new_vm("lost"))
        await client.delete("/api/v1/vms/lost")
        for _ in range(2):
            found = await client.get("/api/v1/operations", params={"target": "lost"})
            assert {each["kind"] for each in found.json()["items"]} == {"vm.create", "vm.delete"}
            await world.trim_history()


async def test_names_show_nothing_of_other_tenants() -> None:
    history = History(None, inline)
    mine, theirs = replace(event(1), name="web"), replace(event(2, tenant="other"), name="web")
    done = finished(3)
    done = replace(done, operation=replace(done.operation, target_name="web"))
    await history.append([mine, theirs, done])
    assert await history.entries(EntryFilter(owners=OTHER, names=("web",))) == [theirs]
    assert await history.entries(EntryFilter(owners=EVERYONE, names=("web",))) == [mine, theirs]
    assert await history.operations(OperationFilter(owners=OTHER, name="web")) == []
    assert await history.operations(OperationFilter(owners=EVERYONE, name="web")) == [
        done.operation
    ]
    wanted = EntryFilter(owners=EVERYONE, names=("web",), type=EntryType.AUDIT)
    assert await history.entries(wanted) == []


async def test_entries_that_an_older_release_has_added_are_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("controlplane.store.history.NAMED_AT_ONCE", 3)
    history = History(tmp_path / "history.db", inline)
    entries = [replace(event(seq), name=f"web-{seq % 2}") for seq in range(1, 11)]
    await history.append(entries)
    with history._database as database:
        database.execute("DROP TABLE history_name")
        database.execute("DROP TABLE history_named")
    await history.close()

    history = History(tmp_path / "history.db", inline)
    await history.append([replace(event(11), name="web-1")])
    wanted = EntryFilter(owners=EVERYONE, names=("web-1",), limit=4)
    assert [each.seq for each in await history.entries(wanted)] == [1, 3, 5, 7]
    newest = await history.entries(replace(wanted, newest=True, objects=("vm-9",)))
    assert [each.seq for each in newest] == [5, 7, 9, 11]
    later = BORN.replace(year=BORN.year + 1)
    assert await history.forget(later, below=9) == 8
    assert [each.seq for each in await history.entries(wanted)] == [9, 11]
    (left,) = history._database.execute("SELECT count(*) FROM history_name").fetchone()
    assert left == 3
    await history.close()
