"""Defines how recommendations get the last 30 days of VMs' figures from all replicas."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct


class GatheredRows(Struct, frozen=True, kw_only=True):
    """By VM, each replica's rows (``telemetry/vm_days.py``); ``unanswered`` replicas have more."""

    rows: dict[str, list[bytes]] = {}
    unanswered: tuple[str, ...] = ()


class GatherRows(Protocol):
    async def __call__(self, vm_ids: Sequence[str]) -> GatheredRows: ...


async def no_rows(vm_ids: Sequence[str]) -> GatheredRows:
    return GatheredRows()
