"""The samples of an admission rule and an event rule."""

from __future__ import annotations

from shared.records import policies
from tests.worlds.samples.clouds import AT

POLICIES = (
    policies.AdmissionRule(
        id="admission-rule-1",
        name="owner",
        created_at=AT,
        updated_at=AT,
        expression="'owner' in vm.labels",
        message="Name an owner",
        mode=policies.Mode.DENY,
        of_tenant="tenant-1",
        exemptions=(policies.Exemption(vm="vm-1", until=AT, reason="legacy", by="admin"),),
    ),
    policies.EventRule(
        id="event-rule-1",
        name="crashes",
        created_at=AT,
        updated_at=AT,
        on=("vm.crashed",),
        condition="vm.protected",
        action=policies.RuleAction.BACKUP,
        target="backup-target-1",
        state=policies.RuleState.ENABLED,
        status=policies.EventRuleStatus(
            position=7,
            recent={"vm-1": AT},
            log=(
                policies.RuleLogEntry(
                    at=AT,
                    event="vm.crashed",
                    object="vm-1",
                    object_name="web-1",
                    outcome=policies.RuleOutcome.ACTED,
                    detail="none",
                    operation="op-1",
                ),
            ),
        ),
    ),
)
