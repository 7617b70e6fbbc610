"""Defines the requests and answers about admission rules, violations and event rules."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.services.pages import LIMIT_DEFAULT, Limit
from controlplane.services.resources.placement_rules import ONE_LINE, ExpressionText
from controlplane.services.schemas.requests import KindTerm
from shared.records.policies import Mode, RuleAction, RuleLogEntry, RuleState
from shared.text.names import Name, Reference

Sentence = Annotated[str, Meta(min_length=1, max_length=256, pattern=ONE_LINE)]
EventKinds = Annotated[tuple[KindTerm, ...], Meta(min_length=1, max_length=16)]


class NewAdmissionRule(Struct, frozen=True, kw_only=True):
    """``expression``, in CEL, must be true of every VM, or of those of the tenant ``of_tenant``.

    ``message`` tells users what to do. ``mode``: whether a request that makes a VM violate the rule
    only shows in the report, gets a warning, or is refused.
    """

    name: Name
    expression: ExpressionText
    message: Sentence
    mode: Mode = Mode.AUDIT
    of_tenant: Reference | None = None


class AdmissionRulePatch(Struct, frozen=True, kw_only=True):
    expression: ExpressionText | None = None
    message: Sentence | None = None
    mode: Mode | None = None


class NewExemption(Struct, frozen=True, kw_only=True):
    """The VM, of the request's tenant, may violate the rule until a date."""

    vm: Reference
    until: Annotated[datetime, Meta(tz=True)]
    reason: Sentence


class ExemptionView(Struct, frozen=True, kw_only=True):
    vm: str
    vm_name: str
    tenant_name: str
    until: datetime
    reason: str
    by: str


class AdmissionRuleView(Struct, frozen=True, kw_only=True):
    """``of_tenant`` is a name; null for all tenants. ``warnings`` name probable mistakes."""

    id: str
    name: str
    created_at: datetime
    updated_at: datetime
    expression: str
    message: str
    mode: Mode
    of_tenant: str | None
    exemptions: tuple[ExemptionView, ...]
    warnings: tuple[str, ...]


class AdmissionRuleList(Struct, frozen=True, kw_only=True):
    items: tuple[AdmissionRuleView, ...]
    next_cursor: str | None
    revision: str


class Compliance(enum.StrEnum):
    """UNKNOWN: the rule cannot be evaluated for the VM."""

    VIOLATED = "violated"
    UNKNOWN = "unknown"
    EXEMPT = "exempt"


class ViolationView(Struct, frozen=True, kw_only=True):
    """A VM of which a rule is not true. ``error`` says why the rule cannot be evaluated."""

    rule: str
    rule_name: str
    mode: Mode
    message: str
    vm: str
    vm_name: str
    tenant: str
    tenant_name: str
    state: Compliance
    error: str
    exempt_until: datetime | None
    exempt_reason: str


class ViolationList(Struct, frozen=True, kw_only=True):
    """Violations by VM, oldest first. A page has all violations of its VMs, and may be empty
    although more follow. ``checked`` is the number of VMs that it covers.
    """

    items: tuple[ViolationView, ...]
    next_cursor: str | None
    revision: str
    checked: int
    warnings: tuple[str, ...] = ()


class ViolationExportQuery(Struct, frozen=True, kw_only=True):
    rule: Reference | None = None
    vm: Reference | None = None


class ViolationQuery(ViolationExportQuery, frozen=True, kw_only=True):
    cursor: Reference | None = None
    limit: Limit = LIMIT_DEFAULT


class RuleCheck(Struct, frozen=True, kw_only=True):
    """An expression to test against the VMs of all tenants, or of one."""

    expression: ExpressionText
    of_tenant: Reference | None = None
    cursor: Reference | None = None
    limit: Limit = LIMIT_DEFAULT


class NewEventRule(Struct, frozen=True, kw_only=True):
    """For each event of the kinds ``on`` for which ``condition``, in CEL, is true, the rule takes
    ``action`` on the event's node or VM. Until it is enabled, it only logs that.

    ``target`` is the backup target; by default that of the VM's plan, or the only one.
    """

    name: Name
    on: EventKinds
    condition: ExpressionText = "true"
    action: RuleAction
    target: Reference | None = None


class EventRulePatch(Struct, frozen=True, kw_only=True):
    on: EventKinds | None = None
    condition: ExpressionText | None = None


class EventRuleView(Struct, frozen=True, kw_only=True):
    """``log`` has the latest events that matched, newest last. ``target`` is a name."""

    id: str
    name: str
    created_at: datetime
    updated_at: datetime
    on: tuple[str, ...]
    condition: str
    action: RuleAction
    target: str | None
    state: RuleState
    log: tuple[RuleLogEntry, ...]
    warnings: tuple[str, ...]


class EventRuleList(Struct, frozen=True, kw_only=True):
    items: tuple[EventRuleView, ...]
    next_cursor: str | None
    revision: str
