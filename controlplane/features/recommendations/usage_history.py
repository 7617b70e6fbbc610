"""Says what the ledger proves of today and the 30 days before; a gap proves nothing."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import date, datetime

from msgspec import Struct

from controlplane.telemetry.vm_days import DAYS
from shared.records.ledger import DAY_S, ONE_DAY, Day, seconds_of, start_of


class ObjectHistory(Struct, gc=False):
    """The seconds for which the ledger has a VM or volume, and in which it ran or was attached.

    ``size`` is its vCPUs and memory; None if it has had several.
    """

    size: tuple[int, int] | None
    held_s: int = 0
    used_s: int = 0


class UsageHistory(Struct, frozen=True, kw_only=True):
    """``length_s`` is the period examined, of which the ledger lacks ``unknown_s``."""

    length_s: int
    unknown_s: int
    objects: dict[str, ObjectHistory]

    def was_unused(self, object_id: str) -> bool:
        """Return whether a VM was off all the time, or no VM has had a volume."""
        found = self.objects.get(object_id)
        if found is None or self.unknown_s:
            return False
        return found.held_s >= self.length_s and not found.used_s

    def ran_throughout(self, vm_id: str) -> bool:
        """Return whether a VM has run for all but a day."""
        found = self.objects.get(vm_id)
        return found is not None and found.used_s >= (DAYS - 1) * DAY_S

    def had_one_size(self, vm_id: str, vcpus: int, memory_mib: int) -> bool:
        """Return whether a VM has had no other size, with at most a day that nobody knows."""
        found = self.objects.get(vm_id)
        return found is not None and found.size == (vcpus, memory_mib) and self.unknown_s <= DAY_S


def first_day(today: date) -> date:
    return today - DAYS * ONE_DAY


def usage_history_of(days: Iterable[Day], now: datetime) -> UsageHistory:
    """Return what the days from ``first_day`` on say."""
    objects: dict[str, ObjectHistory] = {}
    known_s, end_s = 0, seconds_of(now)
    for day in days:
        end_s = max(end_s, day.end_s)
        if day.is_missing:
            continue
        known_s += day.end_s - day.start_s - sum(gap.end_s - gap.start_s for gap in day.gaps)
        for line in day.lines:
            holding = line.holding
            size = (holding.vcpus, holding.memory_mib)
            found = objects.get(holding.id)
            if found is None:
                found = objects[holding.id] = ObjectHistory(size)
            elif found.size != size:
                found.size = None
            found.held_s += line.held_s
            # What lasted less than a second counts, too.
            is_used = holding.attached or line.runs
            used_s = line.held_s if holding.attached else line.run_s + line.lost_s
            found.used_s += max(used_s, is_used)
    length_s = end_s - start_of(first_day(now.date()))
    return UsageHistory(length_s=length_s, unknown_s=max(0, length_s - known_s), objects=objects)
