"""Adds two auditing admission rules with an exemption, and an event rule that only logs."""

from __future__ import annotations

from datetime import datetime, timedelta

from standalone.demo.builder import Builder, Step


async def _create(builder: Builder) -> None:
    await builder.post(
        "/admission-rules",
        name="prod-backup",
        expression="!has(vm.labels.env) || vm.labels.env != 'prod' || size(vm.backup.plans) > 0",
        message="Add production VMs to a backup plan",
    )
    rule = await builder.post(
        "/admission-rules",
        name="secure-boot",
        expression="vm.spec.memory_mib < 16384 || vm.spec.boot.secure_boot",
        message="Use Secure Boot for VMs with 16 GiB of memory or more",
    )
    await builder.post(
        "/admission-rules/secure-boot/actions/exempt",
        vm="shop-db-1",
        until=(datetime.fromisoformat(rule["created_at"]) + timedelta(days=90)).isoformat(),
        reason="Moves to UEFI with the next database upgrade",
    )
    await builder.post(
        "/event-rules",
        name="failing",
        on=["alert.fired"],
        condition="event.data.rule == 'hardware_failing'",
        action="drain",
    )


STEPS = (Step(0, _create),)
