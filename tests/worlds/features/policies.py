"""Builds rules, for the worlds that need one of every kind."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from controlplane.features.policies.commands.admission_rules import CreateAdmissionRule
from controlplane.features.policies.commands.event_rules import CreateEventRule
from shared.records.policies import AdmissionRule, EventRule, Exemption, RuleAction
from tests.worlds.api.world import BORN, SYSTEM, World


def add_rules(world: World, *exempt_vms: str) -> dict[str, str]:
    """Return the ids of an auditing rule that every VM violates, and of an event rule."""
    named: dict[str, Any] = {"id": "", "name": "all", "created_at": BORN, "updated_at": BORN}
    until = BORN + timedelta(days=1)
    exemptions = tuple(Exemption(vm=vm, until=until, reason="old", by="admin") for vm in exempt_vms)
    admission = AdmissionRule(expression="false", message="no", exemptions=exemptions, **named)
    event = EventRule(on=("alert.fired",), condition="true", action=RuleAction.CORDON, **named)
    return {
        "admission_rule": world.apply(CreateAdmissionRule(rule=admission, by=SYSTEM)),
        "event_rule": world.apply(CreateEventRule(rule=event, by=SYSTEM)),
    }
