"""Tests a client's change of a VM against the admission rules, in its transaction.

Only the commands in ``CHECKED`` are tested, and only a new violation counts. So no rule can refuse
a start, a migration, a restore, or anything that the leader does by itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.record_view import RecordView
from controlplane.commands.transaction import Author, Savepoint, Transaction
from controlplane.rules.admission import Failures, expression_set
from controlplane.rules.facts import RuledCell
from controlplane.rules.policy_facts import NEVER_H, BackupFacts, JudgedVm
from shared.derived.backup_coverage import covers, newest_good
from shared.errors import FieldError, RuleViolated
from shared.model import Record, Vm
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, series_id
from shared.records.federation import MEMBERSHIP, Cell, Membership
from shared.records.identity import Tenant
from shared.records.images import Image
from shared.records.networks import Network
from shared.records.policies import AdmissionRule, Mode

# The tags of the commands by which users decide what a VM is. VM groups call ``admit`` themselves.
CHECKED = frozenset(
    {
        *("create_vm", "create_cloud_vm", "clone_vm", "start_import"),
        *("change_vm", "apply_recommendation", "add_nic", "remove_nic", "set_nic_groups"),
        *("grow_disk", "move_disk", "remove_disk", "attach_volume", "detach_volume"),
    }
)
_BY = Author("admission rules")


class Judge:
    """Makes VMs what rules see, from the records at one moment."""

    def __init__(self, records: RecordView, now: datetime) -> None:
        self._records = records
        self._now = now
        hubs = (cell for cell in records.all_of(Cell) if cell.is_hub)
        own = records.find(Membership, MEMBERSHIP) or next(hubs, None)
        self._cell = RuledCell() if own is None else RuledCell(own.name, own.labels)

    def seen(self, vm: Vm) -> JudgedVm:
        return JudgedVm(vm, self.tenant_name(vm.tenant), self._cell, self._name_of, self._backups)

    def tenant_name(self, tenant_id: str) -> str:
        tenant = self._records.find(Tenant, tenant_id)
        return tenant_id if tenant is None else tenant.name

    def failures(self, expressions: frozenset[str], vm: Vm) -> Failures:
        """Return what is not true of a VM, now or after the changes that it waits for."""
        tested = expression_set(expressions)
        found = tested.failures(self.seen(vm))
        if vm.next_size is None and vm.disks.move is None:
            return found
        return {**tested.failures(self.seen(_as_intended(vm))), **found}

    def _name_of(self, reference: str) -> str:
        found = self._records.find(Image, reference) or self._records.find(Network, reference)
        return reference if found is None else found.name

    def _backups(self, vm: Vm) -> BackupFacts:
        records = self._records
        plans = (plan for plan in records.all_of(BackupPlan) if not plan.paused)
        ids = (series_id(vm.id, target.id) for target in records.all_of(BackupTarget))
        newest = filter(None, (newest_good(records.find(BackupSeries, one)) for one in ids))
        ages_h = ((self._now - backup.at) // timedelta(hours=1) for backup in newest)
        names = sorted(plan.name for plan in plans if covers(plan, vm))
        return BackupFacts(names, min(ages_h, default=NEVER_H))


def _as_intended(vm: Vm) -> Vm:
    spec, size, move = vm.spec, vm.next_size, vm.disks.move
    if move is not None:
        disks = (replace(d, pool=move.pool) if d.name == move.disk else d for d in spec.disks)
        spec = replace(spec, disks=tuple(disks))
    if size is None:
        return replace(vm, spec=spec)
    spec = replace(spec, vcpus=size.vcpus, memory_mib=size.memory_mib)
    return replace(vm, spec=spec, flavor=size.flavor)


def enforced(rules: Iterable[AdmissionRule]) -> list[AdmissionRule]:
    return [rule for rule in rules if rule.mode is not Mode.AUDIT]


def check_admission(transaction: Transaction, command: object, since: Savepoint) -> None:
    """Raise RuleViolated, or add warnings to the operations that began after ``since``."""
    config = getattr(command, "__struct_config__", None)
    if config is None or config.tag not in CHECKED:
        return
    if rules := enforced(transaction.all_of(AdmissionRule)):
        for before, after in list(_vm_changes(transaction.changes_since(since))):
            warnings = _admit(transaction, rules, before, after)
            if warnings:
                transaction.add_notes(since, warnings)
            for warning in warnings:
                transaction.event(
                    "vm.rule_warned", after.id, _BY, tenant=after.tenant, detail=warning
                )


def admit(transaction: Transaction, vm: Vm, before: Vm | None = None) -> tuple[str, ...]:
    """Return the warnings for a VM that is to be created later. Raises RuleViolated."""
    rules = enforced(transaction.all_of(AdmissionRule))
    return _admit(transaction, rules, before, vm) if rules else ()


def _vm_changes(
    changes: Iterable[tuple[Record | None, Record | None]],
) -> Iterator[tuple[Vm | None, Vm]]:
    for before, after in changes:
        if isinstance(after, Vm):
            yield before if isinstance(before, Vm) else None, after


def _admit(
    transaction: Transaction, rules: list[AdmissionRule], before: Vm | None, after: Vm
) -> tuple[str, ...]:
    judge, now = Judge(transaction, transaction.now), transaction.now
    expressions = frozenset(rule.expression for rule in rules)
    if not (failures := judge.failures(expressions, after)):
        return ()
    earlier = {} if before is None else judge.failures(expressions, before)
    if before is not None and (intended := _as_intended(before)) != before:
        # A violation that only waits for the next start excuses no other one.
        waits = _as_intended(after).spec == intended.spec
        earlier = earlier if waits else expression_set(expressions).failures(judge.seen(before))
    refusals, warnings = [], []
    for rule in sorted(rules, key=lambda rule: rule.name):
        error = failures.get(rule.expression)
        if error is None or rule.expression in earlier or not rule.applies_to(after.tenant):
            continue
        if rule.exemption_of(after.id, now) is not None:
            continue
        why = f"{rule.message} (the rule cannot be evaluated: {error})" if error else rule.message
        if rule.mode is Mode.DENY:
            code = "rule_error" if error else "rule_violated"
            refusals.append(FieldError("", code, f"admission rule {rule.name}: {why}"))
        else:
            warnings.append(f"warning from admission rule {rule.name}: {why}")
    if refusals:
        raise RuleViolated(tuple(refusals))
    transaction.warnings += warnings
    return tuple(warnings)
