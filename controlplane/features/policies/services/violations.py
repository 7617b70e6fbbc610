"""Reports the VMs that violate admission rules.

A report runs on the event loop, in slices that give way to other requests: in a thread, it would
hold the interpreter's lock for 5 ms at a time.
"""

from __future__ import annotations

import asyncio
import csv
import io
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from datetime import datetime

from msgspec.structs import replace

from controlplane.commands.admission_rules import Judge
from controlplane.commands.record_view import RecordView
from controlplane.features.policies.schemas import (
    Compliance,
    NewAdmissionRule,
    RuleCheck,
    ViolationExportQuery,
    ViolationList,
    ViolationQuery,
    ViolationView,
)
from controlplane.features.policies.services.admission_rules import (
    WRITE,
    new_rule,
    rule_faults,
    rule_warnings,
)
from controlplane.rules.admission import Failures, expression_set
from controlplane.services.authentication import tenant_name
from controlplane.services.context import Context, Permission, Principal, Scope, read_permission
from controlplane.services.pages import LIMIT_MAX
from controlplane.services.revisions import cluster_revision
from controlplane.services.scope import find_any_vm, needs, shown
from controlplane.services.vm.vms import ids_in_scope
from shared.errors import NotFound, ValidationFailed
from shared.model import Vm
from shared.records.policies import AdmissionRule
from shared.text.spreadsheets import as_text

# A page covers at most this many VMs, so that it is answered in seconds on a busy replica.
PAGE_VMS_MAX = 5000
SLICE_S = 0.0001
# After a slice during which other work was waiting.
PAUSE_S = 0.001
_COLUMNS = (
    *("rule_name", "mode", "state", "tenant_name", "vm_name", "vm"),
    *("message", "error", "exempt_until", "exempt_reason"),
)


@needs(Permission.VMS_READ)
async def list_violations(
    context: Context, principal: Principal, query: ViolationQuery
) -> ViolationList:
    """Return a page of the violations in the caller's scope. Raises NotFound."""
    state, scope = context.state, principal.scope
    rules = [stored.record for stored in state.all_of(AdmissionRule)]
    rules = [rule for rule in rules if scope.every or rule.applies_to(scope.tenant)]
    if query.rule is not None:
        rules = [rule for rule in rules if query.rule in (rule.name, rule.id)]
        if not rules:
            raise _no_rule(context, principal, query.rule)
    if query.vm is None:
        ids = _vm_ids(context, scope) if rules else ()
    else:
        ids = (find_any_vm(context, principal, query.vm).record.id,)
    return await _page(context, scope, rules, ids, query.cursor, query.limit)


@needs(Permission.VMS_READ)
async def export_violations(
    context: Context, principal: Principal, query: ViolationExportQuery
) -> bytes:
    """Return all violations in the caller's scope as CSV. Raises NotFound."""
    text, asked = io.StringIO(), ViolationQuery(rule=query.rule, vm=query.vm, limit=LIMIT_MAX)
    rows = csv.writer(text)
    rows.writerow(_COLUMNS)
    while True:
        page = await list_violations(context, principal, asked)
        for item in page.items:
            rows.writerow(as_text(str(getattr(item, column) or "")) for column in _COLUMNS)
        if page.next_cursor is None:
            return text.getvalue().encode()
        asked = replace(asked, cursor=page.next_cursor)


@needs(WRITE)
async def check_rule(context: Context, principal: Principal, check: RuleCheck) -> ViolationList:
    """Return a page of the report for a rule that is not saved. Raises ValidationFailed."""
    if faults := await rule_faults(context, check.expression, check.of_tenant):
        raise ValidationFailed(faults)
    new = NewAdmissionRule(
        name="", message="", expression=check.expression, of_tenant=check.of_tenant
    )
    rule = new_rule(context, new)
    scope = Scope(rule.of_tenant, every=not rule.of_tenant)
    page = await _page(context, scope, [rule], _vm_ids(context, scope), check.cursor, check.limit)
    return replace(page, warnings=rule_warnings(context.state, rule))


def _no_rule(context: Context, principal: Principal, reference: str) -> NotFound:
    """Return the error for a rule outside the scope; only who may read all rules learns of it."""
    rule = context.state.named(AdmissionRule, reference)
    if rule is None or read_permission(AdmissionRule) not in principal.permissions:
        return NotFound(f"there is no admission rule {shown(reference)}")
    tenant = tenant_name(context.state, rule.of_tenant)
    return NotFound(
        f"admission rule {rule.name!r} applies only to tenant {tenant!r}: choose that tenant, or "
        "all (novacron violations --all-tenants)"
    )


def _vm_ids(context: Context, scope: Scope) -> Sequence[str]:
    state = context.state
    now = state.then(Vm, state.revision)
    assert now is not None, "the present is never too old"
    return ids_in_scope(state, scope, now)


async def _page(
    context: Context,
    scope: Scope,
    rules: list[AdmissionRule],
    ids: Sequence[str],
    cursor: str | None,
    limit: int,
) -> ViolationList:
    state, now, loop = context.state, context.clock.now(), asyncio.get_running_loop()
    rules, revision = sorted(rules, key=lambda rule: rule.name), cluster_revision(state)
    expressions, judge = frozenset(rule.expression for rule in rules), Judge(RecordView(state), now)
    if expressions:
        await context.offload(lambda: expression_set(expressions))
    items: list[ViolationView] = []
    checked, last, more, slice_s = 0, None, None, loop.time()
    for position in range(bisect_right(ids, cursor or ""), len(ids)):
        vm = state.find(Vm, ids[position])
        if vm is not None and scope.shows(vm.tenant) and not vm.deleting:
            if len(items) >= limit or checked >= PAGE_VMS_MAX:
                more = last
                break
            if failures := judge.failures(expressions, vm):
                items += _violations(judge, rules, vm, failures, now)
            checked, last = checked + 1, vm.id
        if (yielded_s := loop.time()) - slice_s >= SLICE_S:
            await asyncio.sleep(0)
            if loop.time() - yielded_s >= SLICE_S:
                await asyncio.sleep(PAUSE_S)
            slice_s = loop.time()
    return ViolationList(items=tuple(items), next_cursor=more, revision=revision, checked=checked)


def _violations(
    judge: Judge, rules: list[AdmissionRule], vm: Vm, failures: Failures, now: datetime
) -> Iterator[ViolationView]:
    for rule in rules:
        error = failures.get(rule.expression)
        if error is None or not rule.applies_to(vm.tenant):
            continue
        exemption = rule.exemption_of(vm.id, now)
        state = Compliance.UNKNOWN if error else Compliance.VIOLATED
        yield ViolationView(
            rule=rule.id,
            rule_name=rule.name,
            mode=rule.mode,
            message=rule.message,
            vm=vm.id,
            vm_name=vm.name,
            tenant=vm.tenant,
            tenant_name=judge.tenant_name(vm.tenant),
            state=state if exemption is None else Compliance.EXEMPT,
            error=error,
            exempt_until=None if exemption is None else exemption.until,
            exempt_reason="" if exemption is None else exemption.reason,
        )
