"""Says what a VM's figures mean: idle, too small or too large, and which size would be right.

The rules for CPUs were measured on 499 real VMs (``tests/bench/rigs/right_sizes.py``). The 95th
percentile instead of the busiest quarter hour left every third VM short of CPU.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from msgspec import Struct

from controlplane.telemetry.vm_days import DAYS, QUARTERS_A_DAY, Usage
from shared.parts.spec_parts import VCPUS_MAX
from shared.records.flavors import Flavor
from shared.text.units import GIB, MIB

MARGIN = 1.2
# At most a day of figures may be missing.
QUARTERS_MIN = (DAYS - 1) * QUARTERS_A_DAY
# A VM is too small if more than one of 20 quarter hours is hot.
HOT_SHARE = 0.05
IDLE_CPU_PERCENT = 2.0
# By judgement: more than a guest's own logs, clock and list of updates take in a day.
IDLE_NETWORK_BYTES = 100 * MIB
IDLE_DISK_BYTES = GIB
MEMORY_STEP_MIB = 128
# Usual guests need this much to boot and to install their updates.
MEMORY_MIN_MIB = 512


class Size(Struct, frozen=True, gc=False):
    vcpus: int
    memory_mib: int
    flavor: str | None = None


def has_enough_figures(usage: Usage) -> bool:
    return usage.quarters >= QUARTERS_MIN


def is_quiet(usage: Usage) -> bool:
    """Return whether CPU, network and disks did next to nothing, as far as there are figures."""
    return (
        usage.cpu_percent <= IDLE_CPU_PERCENT
        and usage.network_bytes <= IDLE_NETWORK_BYTES
        and usage.disk_bytes <= IDLE_DISK_BYTES
    )


def is_too_small(usage: Usage) -> bool:
    return usage.hot_quarters > HOT_SHARE * usage.quarters


def memory_used_mib(usage: Usage, memory_mib: int) -> int | None:
    """Return the most memory that a guest has used; None unless it has reported that all along."""
    if usage.reported_quarters < QUARTERS_MIN:
        return None
    return max(0, math.ceil(memory_mib - usage.available_bytes / MIB))


def right_size(usage: Usage, size: Size, hugepages_mib: int = 0, sockets: int = 1) -> Size | None:
    """Return another size for a VM, without a flavor; None if it should keep its own."""
    if not has_enough_figures(usage):
        return None
    needed = max(1, math.ceil(usage.cpu_percent / 100 * MARGIN))
    if is_too_small(usage):
        # QEMU's own threads count too, so a VM may seem to use more than it has.
        vcpus = min(max(needed, size.vcpus + 1), 2 * size.vcpus, VCPUS_MAX)
        memory_mib = size.memory_mib
    else:
        vcpus = math.ceil(size.vcpus / 2) if needed <= size.vcpus / 2 else size.vcpus
        memory_mib = _less_memory(usage, size.memory_mib, max(MEMORY_STEP_MIB, hugepages_mib))
    vcpus = min(math.ceil(vcpus / sockets), VCPUS_MAX // sockets) * sockets
    is_same = (vcpus, memory_mib) == (size.vcpus, size.memory_mib)
    return None if is_same else Size(vcpus, memory_mib)


def with_flavor(
    right: Size, size: Size, flavors: Iterable[Flavor], hugepages_mib: int = 0, sockets: int = 1
) -> Size:
    """Return the smallest flavor that has at least the right size; that size if none fits.

    A VM without a flavor gets none. One that is too large gets more of nothing, and one that is
    too small at most twice of what it has.
    """
    if size.flavor is None:
        return right
    factor = 2 if right.vcpus > size.vcpus else 1
    fitting = [
        (flavor.vcpus, flavor.memory_mib, flavor.name)
        for flavor in flavors
        if right.vcpus <= flavor.vcpus <= factor * size.vcpus
        and right.memory_mib <= flavor.memory_mib <= factor * size.memory_mib
        and (flavor.vcpus, flavor.memory_mib) != (size.vcpus, size.memory_mib)
        and flavor.memory_mib % (hugepages_mib or 1) == 0
        and flavor.vcpus % sockets == 0
    ]
    return Size(*min(fitting)) if fitting else right


def _less_memory(usage: Usage, memory_mib: int, step_mib: int) -> int:
    used_mib = memory_used_mib(usage, memory_mib)
    if used_mib is None or used_mib * MARGIN > memory_mib / 2:
        return memory_mib
    half_mib = math.ceil(memory_mib / 2 / step_mib) * step_mib
    return min(memory_mib, max(half_mib, MEMORY_MIN_MIB))
