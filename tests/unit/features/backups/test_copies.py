"""Tests copies in buckets: the API, the marks that follow the vault, findings and recovery."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, TypeVar, cast

import pytest
from msgspec.structs import replace

from controlplane.commands.sagas import CancelOperation
from controlplane.commands.transaction import Command, Transaction
from controlplane.features.backups.checks import check_backups
from controlplane.features.backups.commands.copies import RecordCopy, RequestRecovery
from controlplane.features.backups.reconcilers.vaults import FAILED_POLLS_MAX, WatchVaults
from controlplane.features.backups.sagas.recover import RECOVERING
from controlplane.features.backups.simulated import SimulatedVault
from controlplane.telemetry.overdue_backups import BackupWatch
from shared.errors import MalformedRequest, StateConflict, Unavailable
from shared.journals.backups import FetchJournal
from shared.messages.buckets import AdoptFetched, BucketKey, FetchCopy, ReadCopy, SetCopy, StopCopy
from shared.messages.vault import VaultRequest
from shared.model import OperationState
from shared.parts.cluster.buckets import BucketPlace, CheckResult, CopyFinding, Protection
from shared.records.backups import BackupTarget, Vault
from shared.records.cluster import Cluster
from shared.runtime.codec import pack
from tests.worlds.api.world import BORN
from tests.worlds.core.archived import TARGET as NIGHTLY
from tests.worlds.core.archived import VAULT
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import USER
from tests.worlds.features.api_restores import Cell
from tests.worlds.features.backup_saga_world import OTHER_TARGET, TARGET, BackupWorld

R = TypeVar("R")

pytestmark = pytest.mark.virtual_clock

PLACE = BucketPlace(url="s3://acme/main")
KEY = BucketKey(access_key_id="owl-id", secret_access_key="owl-secret")
ORDER = {"url": PLACE.url, "access_key_id": "owl-id", "secret_access_key": "owl-secret"}
COPY = "POST backup-targets/nightly/actions/copy"
ADOPT = "POST backup-targets/actions/adopt-copy"
RECOVERY = ORDER | {"name": "drill", "to": "/drill", "passphrase": f"passphrase of {NIGHTLY.url}"}


class CopyWorld(BackupWorld):
    """``TARGET`` has a copy. ``written`` are the watcher's commands, ``read`` its ``ReadCopy``s."""

    def __init__(self) -> None:
        super().__init__()
        self.written: list[Command[Any]] = []
        self.read, self.can_read = 0, True
        self.vault.answer(SetCopy(target=TARGET, vault="cellar", place=PLACE, key=KEY))
        applier = cast(Any, SimpleNamespace(submit=self._applied))
        parts = term_parts(applier=applier, state=self.state, vaults=cast(Any, self._call))
        self.poll = WatchVaults(parts).reconcile

    async def _applied(self, command: Command[R]) -> R:
        self.written.append(command)
        return self.commit(command)

    async def _call(self, vault: Vault, request: VaultRequest) -> Any:
        self.read += isinstance(request, ReadCopy)
        if isinstance(request, ReadCopy) and not self.can_read:
            raise Unavailable("the vault is busy")
        return await self.all_vaults(vault, request)

    async def copied(self) -> None:
        await self.back_up()
        await self.poll()

    def marks_of(self, target: str = TARGET) -> list[bool]:
        return [backup.off_site for backup in self.series(target).backups]

    def target(self, target: str = TARGET) -> BackupTarget:
        found = self.state.find(BackupTarget, target)
        assert found is not None
        return found

    def findings(self, after_h: int = 0) -> dict[str, str]:
        issues = check_backups(self.state, self.loop_clock.now() + timedelta(hours=after_h))
        return {it.code.removeprefix("backup_copy_"): it.verdict.value for it in issues}

    def overdue(self, after_h: int) -> Any:
        now = self.loop_clock.now() + timedelta(hours=after_h)
        return BackupWatch(self.state).measure_copies(now)

    def recover(self, target: str = "backup-target-9", at: Any = None) -> str:
        passphrase = self.vault.passphrase_of(self.target().url)
        fetch = FetchCopy(work="w", place=PLACE, key=KEY, passphrase=passphrase, to="/new", at=at)
        self.vault.answer(fetch)
        now = self.loop_clock.now()
        journal = FetchJournal(
            work="w", target=target, name="x", vault="vault-1", to="/new", at=now
        )
        steps, no_return = RECOVERING.names, RECOVERING.no_return
        return self.commit(
            RequestRecovery(journal=journal, steps=steps, no_return=no_return, by=USER)
        )


async def test_marks_follow_the_vault_without_a_write_for_each_poll() -> None:
    world = CopyWorld()
    await world.back_up(OTHER_TARGET)
    await world.copied()
    assert (world.marks_of(), world.marks_of(OTHER_TARGET)) == ([True], [False])
    await world.poll()
    before = (len(world.written), world.read)
    await world.poll()
    assert (len(world.written), world.read) == before

    world.vault.buckets.problem = "the key is refused"
    await world.copied()
    assert world.marks_of() == [True, False]

    # A restored control plane has older records, while the vault's revision stays.
    series = world.series()
    world.put(replace(world.target(), copy=None))
    world.put(replace(series, backups=tuple(replace(it, off_site=True) for it in series.backups)))
    await world.poll()
    assert world.target().copy is not None
    assert world.marks_of() == [True, False]


async def test_marks_go_with_the_objects_or_the_copy_but_not_with_a_failed_check() -> None:
    world = CopyWorld()
    await world.copied()
    world.vault.is_away = True
    for _ in range(FAILED_POLLS_MAX + 1):
        await world.poll()
    world.vault.is_away, world.can_read = False, False
    world.vault.buckets.manifests.clear()
    world.vault.buckets.problem = "objects are missing"
    await world.poll()
    assert world.marks_of() == [True]

    world.can_read = True
    await world.poll()
    assert world.marks_of() == [False]

    world.vault.buckets.problem = ""
    await world.poll()
    assert world.marks_of() == [True]
    world.vault.answer(StopCopy(target=TARGET))
    await world.poll()
    assert (world.target().copy, world.marks_of()) == (None, [False])


async def test_doctor_and_alert_tell_what_endangers_a_copy() -> None:
    world = CopyWorld()
    await world.copied()
    assert (world.findings(), world.overdue(51)) == ({}, {(TARGET,): 0})
    assert world.findings(51) == {"not_compared": "warning"}

    world.vault.buckets.problem = "the key is refused"
    world.vault.buckets.protection = (
        Protection(check="versioning", verdict=CheckResult.FAILED),
        Protection(check="lifecycle", verdict=CheckResult.UNKNOWN),
    )
    await world.copied()
    assert (world.overdue(49), world.overdue(50)) == ({(TARGET,): 0}, {(TARGET,): 1})
    failing = {"failing": "failed", "unprotected": "failed", "protection_unknown": "warning"}
    assert world.findings() == failing

    copy, now = world.target().copy, world.loop_clock.now()
    assert copy is not None
    found = (CopyFinding(at=now, detail="1 object was missing"),)
    later = now + timedelta(hours=10)
    copy = replace(copy, allow_unprotected=True, findings=found, since=later)
    world.put(replace(world.target(), copy=copy))
    assert world.findings() == failing | {"unprotected": "warning", "repaired": "warning"}
    assert "repaired" not in world.findings(8 * 24)
    assert world.overdue(55) == {(TARGET,): 0}, "a backup waits only since the copy exists"


@pytest.mark.parametrize("written", [False, True])
@pytest.mark.parametrize("step", range(1, 7))
async def test_a_recovery_survives_the_death_of_its_leader(step: int, written: bool) -> None:
    world = CopyWorld()
    await world.copied()
    operation, fatal = world.recover(), world.commits + step
    world.dies = lambda commit, is_written: (commit, is_written) == (fatal, written)

    ended = await world.play(operation)

    assert ended.state is OperationState.SUCCEEDED, ended.error
    assert world.commits >= fatal
    await world.poll()
    assert (world.target("backup-target-9").copy, world.target().url != "/new") == (None, True)
    assert world.marks_of("backup-target-9") == [False]
    assert not world.vault.buckets.fetches, "the vault has forgotten the secrets"


async def test_an_earlier_recovery_point_removes_later_backups_from_the_index() -> None:
    world = CopyWorld()
    await world.poll()
    empty_at = world.loop_clock.now()
    await asyncio.sleep(60)
    await world.copied()

    ended = await world.play(world.recover(TARGET, empty_at))

    assert ended.state is OperationState.SUCCEEDED, ended.error
    assert (world.target().url, world.target().copy, world.marks_of()) == ("/new", None, [])


async def test_a_recovery_writes_for_its_user_and_not_as_automation() -> None:
    world = CopyWorld()
    await world.copied()
    operation, commit = world.recover(TARGET), world.commit
    automatic: list[bool] = []

    def as_leader(command: Command[R]) -> R:
        def decide(transaction: Transaction) -> R:
            transaction.is_automatic = True
            result = command.decide(transaction)
            automatic.append(transaction.is_automatic)
            return result

        return commit(cast("Command[R]", SimpleNamespace(decide=decide)))

    cast(Any, world).commit = as_leader
    assert (await world.play(operation)).state is OperationState.SUCCEEDED
    assert set(automatic) == {False}


@pytest.mark.parametrize("refuses", [False, True])
async def test_adoption_cannot_be_cancelled_but_the_vault_can_refuse_it(refuses: bool) -> None:
    world = CopyWorld()
    await world.copied()
    operation, answer = world.recover(TARGET), world.vault.answer

    def cancelling(request: VaultRequest) -> Any:
        if isinstance(request, AdoptFetched):
            with pytest.raises(StateConflict, match="no longer be cancelled"):
                world.commit(CancelOperation(operation_id=operation, by=USER))
            if refuses:
                raise StateConflict("the directory is damaged")
        return answer(request)

    cast(Any, world.vault).answer = cancelling
    ended = await world.play(operation)
    assert ended.state is (OperationState.FAILED if refuses else OperationState.SUCCEEDED)
    assert (world.target().url != "/new", world.vault.buckets.fetches) == (refuses, {})


async def test_a_repeated_adoption_unregisters_the_former_vault() -> None:
    world = CopyWorld()
    await world.copied()
    former = world.all_vaults.at["attic"] = SimulatedVault(world.loop_clock)
    former.targets[TARGET] = world.target().url
    world.put(Vault(id="vault-2", name="attic", created_at=BORN, address="attic"))
    world.put(replace(world.target(), vault="vault-2"))
    deaths = iter([True])
    world.dies = lambda *_: world.target().vault == "vault-1" and next(deaths, False)

    assert (await world.play(world.recover(TARGET))).state is OperationState.SUCCEEDED
    assert (list(deaths), former.targets) == ([], {})


@pytest.mark.parametrize("cause", ["nobody", "stop", "recovery"])
async def test_only_a_copy_that_nobody_has_ended_is_reported_as_lost(cause: str) -> None:
    world = CopyWorld()
    await world.copied()
    world.vault.answer(StopCopy(target=TARGET))
    if cause == "stop":
        world.commit(RecordCopy(target_id=TARGET, copy=None, by=USER))
    elif cause == "recovery":
        world.recover(TARGET)
    for _ in range(2):
        await world.poll()
    assert world.events().count("backup_target.copy_lost") == (cause == "nobody")


async def test_a_cancelled_or_lost_download_adopts_nothing() -> None:
    world = CopyWorld()
    await world.copied()
    operation = world.recover()
    world.commit(CancelOperation(operation_id=operation, by=USER))
    assert (await world.play(operation)).state is OperationState.CANCELLED
    assert not world.vault.buckets.fetches

    operation = world.recover()
    world.vault.restart()
    error = (await world.play(operation)).error
    assert error is not None
    assert "repeat the command" in error.detail
    assert world.state.count(BackupTarget) == 2


async def test_the_api_passes_secrets_to_the_vault_and_stores_none() -> None:
    cell = Cell()
    await cell.fill()
    buckets = cell.vaults.at[VAULT.address].buckets
    plan = await cell.call(f"{COPY}?dry_run=true", ORDER)
    assert ([it["verdict"] for it in plan["protection"]], buckets.copies) == (["passed"] * 3, {})

    target = await cell.call(COPY, ORDER, **{"Idempotency-Key": "first"})
    assert target["copy"]["manifest_at"] is not None
    plan = await cell.call(f"{ADOPT}?dry_run=true", RECOVERY | {"name": "nightly"})
    assert (plan["chosen"]["backups"], len(plan["notes"]), buckets.fetches) == (1, 1, {})
    await cell.call(ADOPT, RECOVERY | {"passphrase": "wrong"}, 409)
    assert not buckets.fetches

    once: dict[str, Any] = {"Idempotency-Key": "second"}
    operation = await cell.call(ADOPT, RECOVERY, 202, **once)
    assert (await cell.call(ADOPT, RECOVERY, 202, **once))["id"] == operation["id"]
    assert operation["id"] in (await cell.call(ADOPT, RECOVERY, 409))["detail"]
    assert len(buckets.fetches) == 1

    records = [*cell.state.all_of(BackupTarget), *cell.state.operations.values()]
    stored = pack([it.record for it in records]) + repr(cell.state.history).encode()
    assert b"backup_target.copy" in stored
    assert b"owl" not in stored
    assert b"passphrase of" not in stored
    stop, stale = "POST backup-targets/nightly/actions/stop-copy", {"If-Match": '"999999"'}
    await cell.call(stop, None, 412, **stale)
    assert buckets.copies
    assert (await cell.call(stop))["copy"] is None
    await cell.call(COPY, ORDER, 412, **stale)
    assert not buckets.copies


async def test_bad_input_is_refused_at_once_and_reaches_no_vault() -> None:
    cell = Cell()
    await cell.fill()
    cell.vaults.at[VAULT.address].is_away = True
    bad = {"url": "acme/main", "endpoint": "http://127.0.0.1.example.com", "region": "eu central"}
    pointers = {"/url": "bad_format", "/endpoint": "not_allowed", "/region": "bad_format"}
    assert await cell.errors(ADOPT, RECOVERY | bad | {"to": "here", "vault": "attic"}) == (
        pointers | {"/to": "bad_format", "/vault": "not_found"}
    )
    cell.state.put(replace(NIGHTLY, url="ssh://a@b/c"), cell.state.revision)
    assert await cell.errors(COPY, ORDER | bad) == pointers | {"": "not_allowed"}

    (stored,) = cell.state.all_of(Cluster)
    older = replace(stored.record, schema_level=stored.record.schema_level - 1)
    cell.state.put(older, stored.revision)
    for request, body in ((COPY, ORDER), (ADOPT, RECOVERY)):
        assert (await cell.call(request, body, 409))["code"] == "upgrade_unfinished"


async def test_a_vault_of_an_earlier_release_is_named() -> None:
    async def refuse(*_: Any) -> Any:
        raise MalformedRequest("the vault does not support this request, which may be newer")

    cell = Cell()
    await cell.fill()
    cell.context = replace(cell.context, vaults=refuse)
    assert "upgrade it to 0.8" in (await cell.call(COPY, ORDER, 409))["detail"]
