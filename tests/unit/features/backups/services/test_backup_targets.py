"""Backup targets: made by a vault, adopted with their backups, forgotten without losing them."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.backups.commands.backup_targets import (
    SERIES_DROPPED_AT_ONCE,
    DropLostSeries,
)
from controlplane.features.backups.services.backup_adoption import AdoptedBackupTarget
from shared.messages.vault import AdoptTarget, ForgetTarget, FoundSeries, MakeTarget, TargetState
from shared.model import DEFAULT_TENANT
from shared.records.backups import (
    Backup,
    BackupMode,
    BackupSeries,
    BackupTarget,
    Increment,
    Judgement,
    Verdict,
    Verification,
)
from tests.worlds.api.world import BORN
from tests.worlds.features.backup_world import PASSPHRASE, is_away, world_with_vault

TARGETS = "/api/v1/backup-targets"
NIGHTLY = {"name": "nightly", "vault": "cellar", "url": "/backup"}
ADOPTED = {**NIGHTLY, "passphrase": "old owls"}


def backup(number: int, **changes: Any) -> Backup:
    at = BORN + timedelta(days=number)
    return replace(Backup(id=f"backup-{number}", at=at, mode=BackupMode.FULL), **changes)


def judged(*backups: Backup) -> tuple[Backup, ...]:
    first = Judgement(verdict=Verdict.NOT_JUDGED, reason="it is the first backup of a disk")
    later = replace(first, reason="fewer than 5 comparable earlier backups")
    return tuple(replace(b, judgement=later if n else first) for n, b in enumerate(backups))


def series_of(number: int, *backups: Backup) -> FoundSeries:
    return FoundSeries(
        vm=f"vm-{number}", vm_name=f"web-{number}", tenant="tenant-gone", backups=backups
    )


async def test_the_passphrase_is_in_the_answer_to_the_creation_alone() -> None:
    world, vault = world_with_vault()
    async with world.client() as client:
        once = {"Idempotency-Key": "key-1"}
        made = await client.post(TARGETS, json=NIGHTLY, headers=once)
        assert made.status_code == 201, made.text
        target = made.json()
        assert (target["passphrase"], target["vault_name"]) == (PASSPHRASE, "cellar")
        again = (await client.post(TARGETS, json=NIGHTLY, headers=once)).json()
        assert again == target | {"passphrase": None}
        assert (await client.get(f"{TARGETS}/nightly")).json() == again
    assert vault.asked == [("cellar", MakeTarget(target=target["id"], url="/backup"))]
    assert PASSPHRASE not in repr(world.state.history)


async def test_a_vault_makes_nothing_that_the_cluster_would_refuse() -> None:
    world, vault = world_with_vault()
    async with world.client() as client:
        wrong = {"name": "vm-01234567890123456789012345", "vault": "attic", "url": "ssh://a:b@c/d"}
        refused = await client.post(TARGETS, json=wrong)
        pointers = [fault["pointer"] for fault in refused.json()["errors"]]
        assert (refused.status_code, pointers) == (422, ["/name", "/url", "/vault"])
        for url in ("backup", "http://host/", "/with space"):
            assert (await client.post(TARGETS, json=NIGHTLY | {"url": url})).status_code == 422
        assert vault.asked == []
        await client.post(TARGETS, json=NIGHTLY)
        for taken in ({"url": "/other"}, {"name": "other"}):
            answer = await client.post(TARGETS, json=NIGHTLY | taken)
            assert (answer.status_code, answer.json()["code"]) == (409, "name_taken")
        assert len(vault.asked) == 1
        vault.refuses = is_away
        answer = await client.post(TARGETS, json={**NIGHTLY, "name": "b", "url": "/b"})
        assert (answer.status_code, "cannot be reached" in answer.text) == (503, True)
        assert [each["name"] for each in (await client.get(TARGETS)).json()["items"]] == ["nightly"]


async def test_adoption_writes_the_index_of_all_backups() -> None:
    world, vault = world_with_vault()
    vault.found = tuple(series_of(number, backup(1), backup(2)) for number in range(25))
    async with world.client() as client:
        adopted = await client.post(f"{TARGETS}/actions/adopt", json=ADOPTED)
        assert adopted.status_code == 200, adopted.text
    target = adopted.json()["id"]
    request = AdoptTarget(target=target, url="/backup", passphrase="old owls")
    assert vault.asked == [("cellar", request)]
    found = {each.record.vm: each.record for each in world.state.all_of(BackupSeries)}
    assert len(found) == 25
    assert found["vm-3"] == BackupSeries(
        id=f"vm-3.{target}",
        vm="vm-3",
        vm_name="web-3",
        tenant=DEFAULT_TENANT,
        target=target,
        backups=judged(backup(1), backup(2)),
        history=(Increment(0, 0, 86_400),),
    )
    assert "owls" not in repr(AdoptedBackupTarget(**ADOPTED)) + repr(world.state.history)


async def test_adopting_a_target_in_another_vault_keeps_its_known_backups() -> None:
    world, vault = world_with_vault("cellar", "attic")
    async with world.client() as client:
        target = (await client.post(TARGETS, json=NIGHTLY)).json()["id"]
        checked = backup(2, verification=Verification(at=BORN, booted=True))
        later = backup(9, at=world.clock.at + timedelta(hours=1))
        known = BackupSeries(
            id=f"vm-1.{target}",
            vm="vm-1",
            vm_name="web",
            target=target,
            backups=(backup(1), checked, later),
            base="backup-1",
        )
        world.state.put(known, world.state.revision)
        world.clock.at = BORN + timedelta(days=5)
        vault.found = (series_of(1, backup(2), backup(3)),)
        later = replace(later, at=world.clock.at + timedelta(hours=1))
        world.state.put(replace(known, backups=(backup(1), checked, later)), world.state.revision)
        moved = await client.post(f"{TARGETS}/actions/adopt", json=ADOPTED | {"vault": "attic"})
        assert (moved.json()["id"], moved.json()["vault_name"]) == (target, "attic")
    series = world.state.find(BackupSeries, f"vm-1.{target}")
    assert series is not None
    # The first backup is gone, and with it the base; one that was made meanwhile stays.
    assert (series.backups, series.base) == (judged(checked, backup(3), later), "")
    assert vault.asked[-1] == ("cellar", ForgetTarget(target=target))


@pytest.mark.parametrize(
    ("new_vault", "is_registered"), [("attic", False), ("cellar", False), ("cellar", True)]
)
async def test_place_without_a_targets_backups_is_refused_unless_its_passphrase_is_known(
    new_vault: str, is_registered: bool
) -> None:
    world, vault = world_with_vault("cellar", "attic")
    target = (await world.call("POST backup-targets", NIGHTLY))["id"]
    known = BackupSeries(
        id=f"vm-1.{target}", vm="vm-1", vm_name="web", target=target, backups=(backup(1),)
    )
    world.state.put(known, world.state.revision)
    vault.found = (series_of(1, backup(2)),)
    vault.targets = (TargetState(target=target, url="/backup"),) * is_registered
    order = ADOPTED | {"vault": new_vault, "url": "/old"}

    answer = await world.call(
        "POST backup-targets/actions/adopt", order, 0 if is_registered else 409
    )

    if is_registered:  # The vault has compared the passphrases, so this is an old copy.
        assert answer["url"] == "/old"
        return
    assert "adopt it under another name" in answer["detail"]
    assert world.state.find(BackupTarget, target).url == "/backup"
    assert world.state.find(BackupSeries, known.id) == known
    assert vault.asked[-1] == (new_vault, ForgetTarget(target=target))


async def test_a_deleted_target_is_forgotten_even_if_its_vault_is_lost() -> None:
    world, vault = world_with_vault()
    async with world.client() as client:
        target = (await client.post(TARGETS, json=NIGHTLY)).json()["id"]
        for number in range(2 * SERIES_DROPPED_AT_ONCE + 1):
            series = BackupSeries(
                id=f"vm-{number}.{target}", vm=f"vm-{number}", vm_name="web", target=target
            )
            world.state.put(series, world.state.revision)
        plan = {"name": "gold", "targets": ["nightly"]}
        assert (await client.post("/api/v1/backup-plans", json=plan)).status_code == 201
        refused = await client.delete(f"{TARGETS}/nightly")
        assert (refused.status_code, "plans gold" in refused.text) == (409, True)
        assert (await client.delete("/api/v1/vaults/cellar")).status_code == 409
        await client.delete("/api/v1/backup-plans/gold")
        vault.refuses = is_away
        assert (await client.delete(f"{TARGETS}/nightly")).status_code == 200
        assert vault.asked[-1] == ("cellar", ForgetTarget(target=target))
        assert world.state.find(BackupTarget, target) is None
        assert [world.apply(DropLostSeries()) for _ in range(3)] == [SERIES_DROPPED_AT_ONCE, 1, 0]
        assert (await client.delete("/api/v1/vaults/cellar")).status_code == 200
