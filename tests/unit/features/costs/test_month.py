"""Tests the report of a month: its sums, its rounding, and what it says that it lacks."""

from __future__ import annotations

from collections import Counter
from datetime import date
from fractions import Fraction

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from controlplane.features.costs.coverage import Reason, last_day_of
from controlplane.features.costs.month import month_costs
from controlplane.features.costs.prices import Item, ItemKind, Tariff
from controlplane.features.costs.shares import share_out
from shared.records.ledger import (
    DAY_S,
    Gap,
    Holding,
    Line,
    NodeCapacity,
    PoolRoom,
    days_from,
    start_of,
)
from tests.worlds.features.ledger_days import whole_day
from tests.worlds.features.month_costs import PRICES, VIEWS

NOVEMBER = date(2026, 11, 1)
LATER_S = start_of(date(2040, 1, 1))
WEB = Holding(id="vm-1", tenant="red", name="web", vcpus=2, memory_mib=4096, disk_gib={"fast": 50})
VCPU, FAST = Item(ItemKind.VCPU), Item(ItemKind.DISK, "fast")
quick = settings(max_examples=40, derandomize=True, deadline=None, database=None)


def report(days, first=NOVEMBER, prices=PRICES, now_s=LATER_S, **asked):
    return month_costs(iter(days), Tariff(prices, first), first, now_s, **asked)


def whole_month(*holdings, first=NOVEMBER, **how):
    return [whole_day(day, *holdings, **how) for day in days_from(first, last_day_of(first))]


def november(day):
    return date(2026, 11, day)


def node(name, **pools):
    return NodeCapacity(id=name, name=name, vcpus=8, memory_mib=8192, pools=pools)


@st.composite
def some_days(draw):
    """Up to four days of VMs that change, also within a day, and are often too cheap for a cent."""
    days = []
    for number in range(1, draw(st.integers(2, 5))):
        lines = []
        for vm in range(draw(st.integers(0, 5))):
            left_s = DAY_S
            for _ in range(draw(st.integers(1, 2))):
                holding = Holding(
                    id=f"vm-{vm}",
                    tenant=f"tenant-{vm % 2}",
                    name=f"web-{vm}",
                    labels=draw(st.sampled_from(({}, {"app": "a"}, {"app": "b", "os": "windows"}))),
                    flavor=draw(st.sampled_from(("", "big", "small"))),
                    vcpus=draw(st.integers(1, 3)),
                    memory_mib=draw(st.sampled_from((64, 1000))),
                    devices=draw(st.sampled_from(({}, {"gpu": 250}))),
                    disk_gib=draw(st.sampled_from(({}, {"fast": 7}, {"fast": 1, "new": 3}))),
                    snapshot_gib=draw(st.sampled_from(({}, {"fast": 2}))),
                    addresses=draw(st.integers(0, 1)),
                )
                held_s = draw(st.integers(0, left_s))
                left_s -= held_s
                lines.append(
                    Line(holding=holding, held_s=held_s, run_s=draw(st.integers(0, held_s)))
                )
        days.append(replace(whole_day(november(number)), lines=tuple(lines)))
    return days


@quick
@given(some_days(), st.integers(0, 10**9))
def test_every_view_has_the_exact_total_rounded_once(days, bill):
    tariff, exact = Tariff(PRICES, NOVEMBER), Counter()
    for line in (line for day in days for line in day.lines if line.held_s):
        charges = tariff.charges(line.holding, line.held_s, line.run_s)
        exact[line.holding.tenant] += sum(each.ticks or 0 for each in charges)
    totals = {tenant: tariff.cents(ticks) for tenant, ticks in exact.items()}
    for by in VIEWS:
        costs = report(days, by=by, bill=bill)
        assert costs.totals == totals
        assert sum(each.cents or 0 for each in costs.charges) == sum(totals.values())
        assert sum(line.share for line in costs.lines) == (bill if exact.total() else 0)
        for line in costs.lines:
            assert abs(line.cents - Fraction(100 * line.ticks, tariff.ticks_in_one)) < 1.5
        for tenant, total in totals.items():
            own = report(days, by=by, tenant=tenant).lines
            assert own == tuple(replace(e, share=0) for e in costs.lines if e.tenant == tenant)
            assert sum(line.cents for line in own) == total


months = st.dates(date(2026, 1, 1), date(2036, 12, 31)).map(lambda day: day.replace(day=1))


@quick
@given(months, st.integers(1, DAY_S - 1))
def test_month_is_never_longer_than_itself(first, change_s):
    """The VM gets another label at some time of each day."""
    lines = (
        Line(holding=WEB, held_s=change_s, run_s=change_s),
        Line(
            holding=replace(WEB, labels={"app": "a"}),
            held_s=DAY_S - change_s,
            run_s=DAY_S - change_s,
        ),
    )
    days = [replace(day, lines=lines) for day in whole_month(first=first)]
    for by in VIEWS:
        costs = report(days, first, by=by)
        assert sum(line.held.run_s for line in costs.lines) == len(days) * DAY_S
        assert (costs.end_s - costs.start_s, costs.is_final) == (len(days) * DAY_S, True)


@quick
@given(months, st.integers(1, 100_000), st.integers(0, 999))
def test_disk_that_is_there_all_month_costs_exactly_its_price(first, gib, cents):
    volume = Holding(id="volume-1", tenant="red", name="data", disk_gib={"fast": gib})
    prices = replace(PRICES, disk_gib_month={"fast": f"{cents // 100}.{cents % 100:02}"})
    assert report(whole_month(volume, first=first), first, prices).totals == {"red": gib * cents}


def test_round_numbers_give_the_costs_that_one_works_out_by_hand():
    costs = report(whole_month(WEB))
    # 720 hours of 2 vCPUs at 0.01 and of 4 GiB at 0.004, and 50 GiB at 0.12.
    assert [each.cents for each in costs.charges] == [1440, 1152, 600]
    assert costs.totals == {"red": 3192}


def test_largest_remainders_get_what_rounding_leaves():
    assert share_out(10, [1, 1, 1]) == [4, 3, 3]
    assert share_out(2, [0, 3, 8, 9]) == [0, 0, 1, 1]
    assert share_out(0, [0, 0]) == [0, 0]


def test_time_on_a_lost_node_is_counted_and_costs_nothing():
    line = Line(holding=replace(WEB, disk_gib={}), held_s=3600, run_s=3600, lost_s=7200)
    costs = report([replace(whole_day(NOVEMBER), lines=(line,))])
    assert (costs.lines[0].held.lost_s, costs.totals) == (7200, {"red": 4})


def test_item_without_a_price_has_a_quantity_and_no_costs():
    costs = report(whole_month(replace(WEB, disk_gib={"new": 10})))
    new = Item(ItemKind.DISK, "new")
    assert costs.charges[-1] == (new, 10 * 30 * DAY_S, None)
    assert costs.lines[0].unpriced == {new}


def test_vm_has_one_line_under_its_last_name_and_a_namesake_has_another():
    days = [
        whole_day(november(1), replace(WEB, name="old")),
        whole_day(november(2), WEB),
        whole_day(november(3), replace(WEB, id="vm-2")),
    ]
    lines = report(days, by="vm").lines
    assert [(e.key, e.name, e.is_deleted) for e in lines] == [
        ("vm-1", "web", True),
        ("vm-2", "web", False),
    ]


def missing(day):
    whole = whole_day(day)
    return replace(whole, is_missing=True, gaps=(Gap(whole.start_s, whole.end_s),))


def test_vm_is_not_called_deleted_because_the_last_day_is_missing():
    (line,) = report([whole_day(november(1), WEB), missing(november(2))], by="vm").lines
    assert not line.is_deleted


def test_late_begin_gaps_and_missing_days_are_named_from_when_to_when():
    at = {day: start_of(november(day)) for day in range(1, 9)}
    days = [
        replace(whole_day(november(3)), start_s=at[3] + 5),
        replace(whole_day(november(4)), gaps=(Gap(at[5] - 60, at[5]),)),
        replace(whole_day(november(5)), gaps=(Gap(at[5], at[5] + 9),)),
        missing(november(6)),
        missing(november(7)),
    ]
    assert report(days).gaps == (
        (at[1], at[3] + 5, Reason.NOT_BEGUN),
        (at[5] - 60, at[5] + 9, Reason.UNKNOWN),
        (at[6], at[8], Reason.MISSING),
    )


def test_month_without_a_ledger_is_one_gap_until_now():
    now_s = start_of(november(9))
    costs = report([], now_s=now_s)
    assert costs.gaps == ((start_of(NOVEMBER), now_s, Reason.NOT_BEGUN),)
    assert (costs.is_final, costs.lines) == (False, ())


@pytest.mark.parametrize(
    "last", [None, replace(whole_day(november(30)), is_closed=False), missing(november(30))]
)
def test_month_is_not_final_until_its_last_day_is_closed_and_there(last):
    assert not report([*whole_month(WEB)[:-1], *filter(None, [last])]).is_final


def test_unused_room_is_capacity_less_what_was_held_with_a_shared_pool_once():
    shared = PoolRoom(capacity_gib=100, used_gib=0, promised_gib=0, shared=True)
    local = replace(shared, shared=False)
    room = (node("n1", fast=shared, own=local), node("n2", fast=shared, own=local))
    costs = report(whole_month(replace(WEB, snapshot_gib={"fast": 10}), room=room))
    unused = {item: (used // (30 * DAY_S), cents) for item, used, cents in costs.unused}
    assert unused[VCPU] == (14, 10080)
    assert unused[FAST] == (40, 480)
    assert unused[Item(ItemKind.DISK, "own")] == (200, None)


def test_unused_room_is_never_below_zero():
    costs = report(whole_month(replace(WEB, vcpus=9), room=(node("n1"),)))
    assert costs.unused[0] == (VCPU, 0, 0)


def test_unused_room_leaves_out_gaps_and_days_whose_room_is_unknown():
    second = whole_day(november(2), room=(node("n1"),))
    days = [
        whole_day(november(1), WEB),
        replace(second, gaps=(Gap(second.start_s, second.end_s - 10),)),
    ]
    costs = report(days)
    assert (costs.unused[0].used, costs.days_without_capacity) == (80, 1)


def test_report_of_one_tenant_has_nothing_of_the_nodes():
    costs = report([whole_day(NOVEMBER, WEB)], tenant="red")
    assert (costs.unused, costs.days_without_capacity) == (None, 0)


def test_a_volume_counts_for_its_labels_but_pays_no_surcharge():
    first, labels = date(2026, 11, 1), {"tier": "gold"}
    prices = replace(PRICES, disk_gib_month={"fast": "3"}, label_month={"tier=gold": "30"})
    vm = Holding(id="vm-1", tenant="a", name="db", labels=labels, disk_gib={"fast": 10})
    day = whole_day(first, vm, replace(vm, id="volume-1"))
    costs = month_costs([day], Tariff(prices, first), first, day.end_s, by="label:tier")
    assert [(line.key, line.cents) for line in costs.lines] == [("gold", 300)]
