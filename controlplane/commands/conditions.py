"""Sets and removes conditions of a VM: one of each type, the newest last."""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import Condition, VmStatus


def with_condition(status: VmStatus, condition: Condition) -> VmStatus:
    others = without_condition(status, condition.type).conditions
    return replace(status, conditions=(*others, condition))


def without_condition(status: VmStatus, kind: str) -> VmStatus:
    return replace(status, conditions=tuple(c for c in status.conditions if c.type != kind))
