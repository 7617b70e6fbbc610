"""Adds a VM group of two proxies, with waits so short that a visitor can watch an update."""

from __future__ import annotations

from shared.records.vm_groups import VmGroup
from standalone.demo.builder import HISTORY_DAYS, Builder, Step


async def _create(builder: Builder) -> None:
    await builder.post(
        "/vm-groups",
        name="proxy",
        template="web-server",
        count=2,
        ready="http:80/health",
        spread="rack",
        times={"notice_s": 5, "settle_s": 5},
    )
    await builder.wait_for("the VM group", lambda: _is_proven(builder))


def _is_proven(builder: Builder) -> bool:
    """Only a version whose members were ready is a target for a rollback."""
    return all(stored.record.current.proven for stored in builder.state.all_of(VmGroup))


STEPS = (Step(HISTORY_DAYS, _create),)
