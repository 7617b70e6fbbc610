"""The ledger through lost nodes, leaders and disks, and restores; a witness judges each story."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.ledger import commands
from controlplane.services.cluster.cluster import finalize_upgrade
from shared.derived.states import VmAction
from shared.model import Power
from shared.records.ledger import DAY_S, ONE_DAY, Day, Line, start_of
from tests.sim.bench import ADMIN
from tests.sim.faults.processes import start_replica
from tests.sim.workloads.backups import add_vault
from tests.sim.workloads.ledger import days_at
from tests.worlds.sim.ledger import FIRST, HOUR_S, SECOND, TIMES, Office, play
from tests.worlds.sim.node_loss import confirm, node_of, until_silent

TURNS_S = 3 * TIMES.period_s


def total(day: Day, seconds: Callable[[Line], int]) -> int:
    return sum(map(seconds, day.lines))


def test_a_day_waits_for_the_proof_that_a_silent_node_is_off() -> None:
    async def story(it: Office) -> None:
        it.skip_to(FIRST, 23)
        node = node_of(it)
        node.lose_power()
        await until_silent(it, node)
        silent_s = it.now_s
        it.skip_to(SECOND, 9)
        await asyncio.sleep(TURNS_S)
        assert not it.witness.closed
        await confirm(it, node)
        await it.until(lambda: FIRST in it.witness.closed, TURNS_S)
        first, second = await it.audited()
        assert total(first, lambda line: line.lost_s) == pytest.approx(
            first.end_s - silent_s, abs=1
        )
        assert total(second, lambda line: line.lost_s) >= 9 * HOUR_S
        assert 0 < total(second, lambda line: line.run_s) < 60

    play(story)


def test_a_day_waits_no_longer_than_seven_days_for_a_silent_node() -> None:
    async def story(it: Office) -> None:
        node = node_of(it)
        node.lose_power()
        await until_silent(it, node)
        it.skip_to(SECOND, 7 * 24 - 1)
        await asyncio.sleep(TURNS_S)
        assert not it.witness.closed
        it.cluster.skip(HOUR_S)
        await asyncio.sleep(TURNS_S)
        assert list(it.witness.closed) == [FIRST]
        first = (await it.audited())[0]
        assert total(first, lambda line: line.lost_s) == 0

        await confirm(it, node)
        await it.until(lambda: len(it.witness.closed) == 7, TURNS_S)
        days = await it.audited()
        assert days[0] == first
        assert [(line.held_s, line.lost_s) for line in days[1].lines] == [(0, DAY_S)]

    play(story)


def test_a_node_that_reboots_or_was_only_cut_off_is_told_apart() -> None:
    async def story(it: Office) -> None:
        node = node_of(it)
        node.crash_agent()
        await until_silent(it, node)
        it.cluster.skip(HOUR_S)
        node.start_agent()
        await it.cluster.until_ready()
        await asyncio.sleep(TURNS_S)
        node.lose_power()
        await until_silent(it, node)
        it.cluster.skip(2 * HOUR_S)
        node.boot()
        await it.cluster.until_ready()
        await it.settled()
        (day,) = await it.audited()
        assert total(day, lambda line: line.run_s) // HOUR_S == 1
        assert total(day, lambda line: line.lost_s) // HOUR_S == 2

    play(story)


def test_a_leader_whose_date_is_behind_takes_no_second_back() -> None:
    async def story(it: Office) -> None:
        it.skip_to(SECOND, 0.5)
        await it.act(VmAction.STOP)
        clock = it.cluster.host_clock(it.leader.name)
        clock.date_off_s -= HOUR_S
        await it.act(VmAction.START)
        clock.date_off_s += HOUR_S
        await it.close(FIRST)
        first, second = await it.audited()
        assert first.lines[-1].runs
        assert total(second, lambda line: line.run_s) == second.end_s - second.start_s

    play(story)


def test_next_leader_completes_the_opening_balance(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "HOLDINGS_AT_ONCE", 1)

    async def story(it: Office) -> None:
        for name in ("db-1", "db-2"):
            await it.create_on("node-1", name, ("default",), Power.STOPPED)
        assert await it.audited() == []
        killed = it.leader
        it.at_head = lambda _: killed.crash()
        assert killed.process is not None
        killed.process.spawn(finalize_upgrade(it.cluster.context(), ADMIN), "finalize")
        await it.until(lambda: killed.process is None)
        assert not it.witness.begun_s
        await it.until(lambda: it.witness.begun_s > 0)
        it.at_head = lambda _: None
        killed.start()
        await it.close(FIRST)
        first, _ = await it.audited()
        assert sorted(line.holding.name for line in first.lines) == ["db-1", "db-2", "web-1"]
        assert not first.gaps

    play(story, STORAGE_LEVEL - 1)


def test_a_node_that_was_off_before_the_ledger_began_costs_nothing() -> None:
    async def story(it: Office) -> None:
        await it.create_on("node-1", "db-1", ("default",), Power.RUNNING)
        node = it.cluster.nodes["node-1"]
        node.lose_power()
        await until_silent(it, node)
        await confirm(it, node)
        await finalize_upgrade(it.cluster.context(), ADMIN)
        await it.until(lambda: it.witness.begun_s > 0)
        await it.close(FIRST)
        days = await it.audited()
        lines = [line for day in days for line in day.lines if line.holding.name == "db-1"]
        assert [line.held_s for line in lines] == [0, 0]

    play(story, STORAGE_LEVEL - 1)


def test_a_leader_that_is_lost_with_its_disk_at_a_closing_takes_nothing_with_it() -> None:
    async def story(it: Office) -> None:
        lost, others = it.leader, it.followers
        it.at_head = lambda _: lost.crash(power_loss=True)
        await it.close(FIRST)
        it.at_head = lambda _: None
        assert not lost.ledger_files.files
        await lost.lose_disk()
        await it.until(lambda: all(each.ledger_files.files for each in others))
        lost.start()
        first, _ = await it.audited()
        assert (first.is_closed, first.gaps) == (True, ())

    play(story)


def test_new_damaged_and_full_replicas_come_to_the_same_files() -> None:
    async def story(it: Office) -> None:
        it.leader.ledger_files.is_full = True
        full, (new, damaged) = it.leader, it.followers
        await it.close(FIRST)
        await it.act(VmAction.STOP)
        await it.close(SECOND)
        await it.until(lambda: len(damaged.ledger_files.files) == 2)
        closed = (await days_at(it.cluster, damaged.name))[:2]
        assert (await days_at(it.cluster, full.name))[:2] == closed

        await new.lose_disk()
        damaged.ledger_files.damage()
        assert (await days_at(it.cluster, damaged.name))[:2] == closed
        full.crash()
        full.ledger_files.is_full = False
        for each in (new, full):
            start_replica(each)
        assert (await it.audited())[:2] == closed

    play(story)


def test_a_plans_target_gets_the_closed_days() -> None:
    async def story(it: Office) -> None:
        await it.close(FIRST)
        await it.close(SECOND)
        vault = await add_vault(it.cluster)
        await asyncio.sleep(TURNS_S)
        stored = [files for (_, kind), files in vault.files.items() if kind.startswith("ledger-")]
        own = it.leader.ledger_files.files
        assert stored == [{f"{day}.ledger": own[day]} for day in (FIRST, SECOND)]

    play(story)


async def lose_two_days(it: Office) -> tuple[bytes, list[Day]]:
    """Back up on the second day, close that, and lose etcd on the third; return its days."""
    await it.close(FIRST)
    await it.audited()
    it.skip_to(SECOND, 10)
    backup = await it.disaster.back_up()
    it.skip_to(SECOND, 15)
    await it.act(VmAction.STOP)
    await it.close(SECOND)
    it.skip_to(SECOND + ONE_DAY, 8)
    await it.act(VmAction.START)
    await asyncio.sleep(TURNS_S)
    days = await it.audited()
    await it.disaster.lose_etcd()
    it.cluster.skip(2 * HOUR_S)
    return backup, days


def has_files(it: Office) -> bool:
    return any(SECOND in replica.ledger_files.files for replica in it.cluster.replicas.values())


async def recover(it: Office, backup: bytes) -> list[Day]:
    """Restore on the first replica, and start the others an hour after it."""
    first, *others = it.cluster.replicas.values()
    await it.disaster.restore(backup)
    await first.take_from(backup)
    first.start()
    await it.disaster.until_recovered()
    await asyncio.sleep(TURNS_S)
    it.cluster.skip(HOUR_S)
    for each in others:
        each.start()
    await asyncio.sleep(TURNS_S)
    it.cluster.skip(5 * HOUR_S)
    await asyncio.sleep(TURNS_S)
    assert it.witness.head is not None
    assert it.witness.head.day == (SECOND if has_files(it) else FIRST), "it waits for the review"
    await it.disaster.confirm()
    await it.until(lambda: it.witness.head is not None and it.witness.head.day == SECOND)
    return await it.audited()


@pytest.mark.parametrize("lost", [(), ("replica-1", "replica-2")])
def test_days_that_were_closed_after_the_backup_stay(lost: tuple[str, ...]) -> None:
    async def story(it: Office) -> None:
        backup, before = await lose_two_days(it)
        for name in lost:
            await it.cluster.replicas[name].lose_disk()
        days = await recover(it, backup)
        assert days[:2] == before[:2]
        (gap,) = days[2].gaps
        assert [(each - days[2].start_s) // HOUR_S for each in (gap.start_s, gap.end_s)] == [8, 10]
        await it.close(days[2].day)
        assert (await it.audited())[2].gaps == (gap,)

    play(story)


def test_without_a_disk_the_gap_begins_at_the_backup() -> None:
    async def story(it: Office) -> None:
        backup, before = await lose_two_days(it)
        for replica in it.cluster.replicas.values():
            await replica.lose_disk()
        first, second, third = await recover(it, backup)
        assert first == before[0]
        (gap,) = second.gaps
        assert ((gap.start_s - second.start_s) // HOUR_S, gap.end_s) == (10, second.end_s)
        assert total(second, lambda line: line.run_s) == gap.start_s - second.start_s
        assert [each.start_s for each in third.gaps] == [third.start_s]

    play(story)


def test_a_backup_from_before_the_upgrade_costs_no_file() -> None:
    """The ledger begins anew, and what was billed from the earlier one stays on the disks."""

    async def story(it: Office) -> None:
        backup = await it.disaster.back_up()
        await finalize_upgrade(it.cluster.context(), ADMIN)
        await it.until(lambda: it.witness.begun_s > 0)
        await it.close(FIRST)
        await it.audited()
        await it.disaster.strike(backup)
        await it.disaster.until_recovered()
        await it.disaster.confirm()
        await finalize_upgrade(it.cluster.context(), ADMIN)
        await it.until(lambda: it.witness.begun_s > start_of(SECOND))
        await it.close(SECOND)
        await asyncio.sleep(TURNS_S)
        assert (await it.audited())[0].day == SECOND
        for replica in it.cluster.replicas.values():
            assert sorted(replica.ledger_files.files) == [FIRST, SECOND]

    play(story, STORAGE_LEVEL - 1)
