"""Defines the routes of policies, besides those that every resource kind has."""

from __future__ import annotations

from functools import partial

from controlplane.api.answer import CSV
from controlplane.api.route import Route, delete, get, patch, post
from controlplane.features.policies.services import admission_rules, event_rules, violations
from shared.records.policies import RuleState

_ADMISSION = "/admission-rules/{admission_rule}"
_EVENT = "/event-rules/{event_rule}"

ROUTES: tuple[Route, ...] = (
    get("/violations", violations.list_violations, "List the VMs that violate admission rules"),
    get(
        "/violations/export",
        violations.export_violations,
        "Download all violations as CSV",
        text=CSV,
    ),
    post(
        "/admission-rules/actions/check",
        violations.check_rule,
        "List the VMs that would violate a rule, without saving it",
    ),
    patch(
        _ADMISSION,
        admission_rules.change_admission_rule,
        "Change an admission rule's mode, expression or message",
        immutable=frozenset({"/name", "/of_tenant"}),
    ),
    post(
        f"{_ADMISSION}/actions/exempt",
        admission_rules.exempt_vm,
        "Exempt a VM from an admission rule until a date",
    ),
    delete(
        f"{_ADMISSION}/exemptions/{{vm}}",
        admission_rules.revoke_exemption,
        "Revoke a VM's exemption from an admission rule",
    ),
    patch(
        _EVENT,
        event_rules.change_event_rule,
        "Change an event rule's events or condition",
        immutable=frozenset({"/name", "/action", "/target"}),
    ),
    post(
        f"{_EVENT}/actions/enable",
        partial(event_rules.set_state, state=RuleState.ENABLED),
        "Let an event rule act",
    ),
    post(
        f"{_EVENT}/actions/disable",
        partial(event_rules.set_state, state=RuleState.LOGGING),
        "Let an event rule only log what it would do",
    ),
)
