"""Tests the pure rules of recommendations: figures by day, sizes, and what the ledger proves."""

from __future__ import annotations

import numpy as np
import pytest
from msgspec.structs import replace

from controlplane.features.recommendations.sizes import Size, is_quiet, right_size, with_flavor
from controlplane.features.recommendations.usage_history import first_day, usage_history_of
from controlplane.telemetry.vm_days import day_rows, usage_in, usage_of
from shared.records.flavors import Flavor
from shared.records.ledger import DAY_S, Gap, Holding, days_from, seconds_of
from shared.text.units import MIB
from tests.worlds.features.advised_world import MONTH, NOW, quarters
from tests.worlds.features.ledger_days import whole_day

TODAY = seconds_of(NOW) // DAY_S
VM = Holding(id="vm-1", tenant="default", name="web", vcpus=4, memory_mib=4096)


def size_for(size, hugepages_mib=0, **figures):
    return right_size(usage_in(quarters(**figures), size.vcpus, TODAY), size, hugepages_mib)


def at_times(count, value, otherwise):
    """Return a figure that has a value in the first quarter hours only."""
    return np.where(np.arange(MONTH) < count, value, otherwise)


@pytest.mark.parametrize(
    ("vcpus", "busiest", "right"),
    [
        (8, 10, 4),
        (8, 333, 4),
        (8, 334, None),
        (5, 160, 3),
        (5, 170, None),
        (2, 80, 1),
        (1, 5, None),
    ],
)
def test_half_of_the_vcpus_go_if_the_busiest_quarter_hour_and_a_fifth_fit(vcpus, busiest, right):
    found = size_for(Size(vcpus, 4096), cpu_percent=at_times(1, busiest, 3))
    assert found == (right and Size(right, 4096))


@pytest.mark.parametrize(("hot", "right"), [(144, None), (145, Size(5, 4096))])
def test_a_vm_is_too_small_if_more_than_one_of_twenty_quarter_hours_is_hot(hot, right):
    assert size_for(Size(4, 4096), cpu_percent=at_times(hot, 365, 355)) == right


@pytest.mark.parametrize(("count", "right"), [(MONTH - 96, Size(4, 4096)), (MONTH - 97, None)])
def test_no_size_is_recommended_with_more_than_a_day_missing(count, right):
    assert size_for(Size(8, 4096), count=count, cpu_percent=10) == right


@pytest.mark.parametrize(
    ("memory_mib", "available_mib", "right"),
    [
        (8192, 7000, 4096),
        (8192, at_times(1, 4700, 7000), None),
        (8192, 0, None),
        (8192, at_times(97, 0, 7000), None),
        (8192, at_times(5, 0, 7000), 4096),
        (3000, 2900, 1536),
        (768, 700, 512),
        (256, 250, None),
    ],
)
def test_memory_is_halved_only_where_the_guest_reports_it(memory_mib, available_mib, right):
    found = size_for(Size(1, memory_mib), memory_available_bytes=available_mib * MIB)
    assert found == (right and Size(1, right))


def test_new_size_is_a_multiple_of_the_sockets():
    usage = usage_in(quarters(cpu_percent=10), 6, TODAY)
    size = Size(6, 1024, "large")
    assert right_size(usage, size, sockets=2) == Size(4, 1024)
    assert right_size(usage, size, sockets=6) is None


def test_less_memory_consists_of_whole_huge_pages():
    assert size_for(Size(1, 3072), 1024, memory_available_bytes=3000 * MIB) == Size(1, 2048)


@pytest.mark.parametrize(
    ("figures", "is_idle"),
    [
        ({"cpu_percent": 1.9, "network_receive_bytes_per_s": 1000}, True),
        ({"cpu_percent": at_times(1, 2.1, 0)}, False),
        ({"network_transmit_bytes_per_s": at_times(1, 200_000, 0)}, False),
        ({"disk_read_bytes_per_s": at_times(1, 2_000_000, 0)}, False),
    ],
)
def test_an_idle_vm_uses_neither_cpu_nor_network_nor_disks(figures, is_idle):
    assert is_quiet(usage_in(quarters(**figures), 2, TODAY)) is is_idle


def test_a_quarter_hour_that_two_replicas_have_counts_once():
    early = quarters(cpu_percent=95).where(np.arange(MONTH) < 2000)
    late = quarters(cpu_percent=10).where(np.arange(MONTH) >= 1990)
    usage = usage_of((day_rows(early, 1), day_rows(late, 1)), TODAY)
    assert (usage.quarters, usage.hot_quarters, usage.cpu_percent) == (MONTH, 2000, 95)
    assert usage_of((day_rows(early, 1),), TODAY + 31).quarters == 0, "old rows do not count"


@pytest.mark.parametrize(
    ("had", "right", "gets"),
    [
        (Size(8, 8192, "x"), Size(4, 8192), Size(4, 8192, "fat")),
        (Size(8, 8192, "x"), Size(4, 4096), Size(4, 4096, "medium")),
        (Size(8, 8192), Size(4, 4096), Size(4, 4096)),
        (Size(8, 16384, "x"), Size(4, 16384), Size(4, 16384)),
        (Size(4, 4096, "medium"), Size(5, 4096), Size(8, 8192, "large")),
        (Size(1, 1024, "x"), Size(2, 1024), Size(2, 1024)),
    ],
)
def test_a_vm_with_a_flavor_gets_the_smallest_that_fits(had, right, gets):
    sizes = {"medium": (4, 4096), "fat": (4, 8192), "large": (8, 8192)}
    flavors = [
        Flavor(id=name, name=name, created_at=NOW, vcpus=vcpus, memory_mib=mib)
        for name, (vcpus, mib) in sizes.items()
    ]
    assert with_flavor(right, had, flavors) == gets


def off_days():
    return [
        whole_day(each, VM, runs=False) for each in days_from(first_day(NOW.date()), NOW.date())
    ]


def with_line(day, **fields):
    return replace(day, lines=(replace(day.lines[0], **fields),))


@pytest.mark.parametrize(
    "spoil",
    [
        lambda day: with_line(day, run_s=1),
        lambda day: with_line(day, runs=True),
        lambda day: with_line(day, held_s=DAY_S - 1),
        lambda day: with_line(day, holding=replace(VM, attached=True)),
        lambda day: replace(day, gaps=(Gap(day.start_s, day.start_s + 1),)),
        lambda day: replace(day, lines=(), is_missing=True),
        lambda day: None,
    ],
)
@pytest.mark.parametrize("position", [0, 15, 30])
def test_only_a_whole_ledger_proves_that_something_was_unused(spoil, position):
    days = off_days()
    assert usage_history_of(days, NOW).was_unused(VM.id)
    days[position] = spoil(days[position])
    assert not usage_history_of(filter(None, days), NOW).was_unused(VM.id)


def test_a_size_is_kept_only_without_a_change_or_a_long_gap():
    days = off_days()
    assert usage_history_of(days[1:], NOW).had_one_size(VM.id, 4, 4096)
    assert not usage_history_of(days[2:], NOW).had_one_size(VM.id, 4, 4096)
    assert not usage_history_of(days, NOW).had_one_size(VM.id, 2, 4096)
    days[3] = with_line(days[3], holding=replace(VM, vcpus=8))
    assert not usage_history_of(days, NOW).had_one_size(VM.id, 4, 4096)
