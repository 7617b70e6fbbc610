"""Records admission rules and event rules, whose conditions are in CEL."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Record
from shared.text.open_enum import OpenEnum

# Of each kind. Every write of a VM, or every event, is tested against all of them.
RULES_MAX = 32
# With these, a rule's record has about 100 KB.
EXEMPTIONS_MAX = 200
# What an event rule may do in an hour before it disables itself.
ACTIONS_PER_HOUR = 10


class Mode(OpenEnum):
    """What a new violation causes besides its line in the report: nothing, a warning, a refusal."""

    AUDIT = "audit"
    WARN = "warn"
    DENY = "deny"
    UNKNOWN = "unknown"


class Exemption(Struct, frozen=True, kw_only=True, gc=False):
    """The VM with the id ``vm`` may violate a rule until a date."""

    vm: str
    until: datetime
    reason: str
    by: str


class AdmissionRule(Record, frozen=True, kw_only=True):
    """``expression`` must be true of every VM, or of those of the tenant ``of_tenant`` (an id)."""

    name: str
    created_at: datetime
    updated_at: datetime
    expression: str
    message: str
    mode: Mode = Mode.AUDIT
    of_tenant: str = ""
    exemptions: tuple[Exemption, ...] = ()

    def applies_to(self, tenant: str) -> bool:
        return self.of_tenant in ("", tenant)

    def exemption_of(self, vm_id: str, now: datetime) -> Exemption | None:
        return next((one for one in self.exemptions if one.vm == vm_id and now < one.until), None)


class RuleAction(OpenEnum):
    CORDON = "cordon"
    DRAIN = "drain"
    SNAPSHOT = "snapshot"
    BACKUP = "backup"
    UNKNOWN = "unknown"

    @property
    def is_on_node(self) -> bool:
        return self in (RuleAction.CORDON, RuleAction.DRAIN)


class RuleState(OpenEnum):
    """LOGGING: it only logs what it would do. DISABLED: it has passed its limit."""

    LOGGING = "logging"
    ENABLED = "enabled"
    DISABLED = "disabled"
    UNKNOWN = "unknown"


class RuleOutcome(OpenEnum):
    ACTED = "acted"
    WOULD_ACT = "would_act"
    SKIPPED = "skipped"
    UNKNOWN = "unknown"


class RuleLogEntry(Struct, frozen=True, kw_only=True, gc=False):
    """What a rule did about an event of the kind ``event``; ``detail`` says why it did nothing."""

    at: datetime
    event: str
    object: str
    object_name: str
    outcome: RuleOutcome
    detail: str = ""
    operation: str = ""


class EventRuleStatus(Struct, frozen=True, kw_only=True, gc=False):
    """The rule has handled all events up to the ``seq`` ``position``.

    ``recent`` has the actions of the last hour, by the id of their object.
    """

    position: int = 0
    recent: dict[str, datetime] = {}
    log: tuple[RuleLogEntry, ...] = ()


class EventRule(Record, frozen=True, kw_only=True):
    """Takes ``action`` for each event of the kinds ``on`` for which ``condition`` is true.

    ``target`` is the id of the backup target; by default a VM's own.
    """

    name: str
    created_at: datetime
    updated_at: datetime
    on: tuple[str, ...]
    condition: str
    action: RuleAction
    target: str = ""
    state: RuleState = RuleState.LOGGING
    status: EventRuleStatus = EventRuleStatus()
