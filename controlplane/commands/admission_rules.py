"""Tests a client's change of a VM against the admission rules, in its transaction.

Every request is tested by what it writes, unless ``admission_exemptions.py`` lists its command.
Only a new violation counts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Protocol, runtime_checkable

from msgspec.structs import replace

from controlplane.commands.admission_exemptions import CANCEL_EXPIRY, EXEMPT
from controlplane.commands.record_view import RecordView
from controlplane.commands.shared_objects import usable
from controlplane.commands.transaction import Author, Savepoint, Transaction
from controlplane.rules.admission import Failures, expression_set
from controlplane.rules.facts import RuledCell
from controlplane.rules.policy_facts import NEVER_H, BackupFacts, JudgedVm
from controlplane.state.cluster_state import name_of
from shared.derived.backup_coverage import covers, newest_good
from shared.derived.vm_properties import is_deleted
from shared.errors import FieldError, RuleViolated
from shared.model import Record, Vm
from shared.parts.attachments import DiskOrigin
from shared.parts.spec_parts import DiskSource
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, series_id
from shared.records.federation import MEMBERSHIP, Cell, Membership
from shared.records.identity import Tenant
from shared.records.images import Image
from shared.records.networks import Network
from shared.records.policies import AdmissionRule, Mode

_BY = Author("admission rules")
_NEEDS_DATE = " (this cancels the VM's expiry: first set a new date with novacron vm set --for)"
# A VM before and after a request; a new one has no ``before``.
VmChange = tuple[Vm | None, Vm]


@runtime_checkable
class StatesVmChanges(Protocol):
    """A command whose writes are not what it asks for, for example because a saga does the rest."""

    def vm_changes(self, transaction: Transaction, written: list[VmChange]) -> Iterable[VmChange]:
        """Return the changes to test instead of the written ones. It is called after ``decide``."""
        ...


class Judge:
    """Makes VMs what rules see, from the records at one moment."""

    def __init__(self, records: RecordView, now: datetime) -> None:
        self._records = records
        self._now = now
        hubs = (cell for cell in records.all_of(Cell) if cell.is_hub)
        own = records.find(Membership, MEMBERSHIP) or next(hubs, None)
        self._cell = RuledCell.of(own, records.cluster())

    def seen(self, vm: Vm) -> JudgedVm:
        tenant = self.tenant_name(vm.tenant)
        return JudgedVm(vm, tenant, self._cell, self._name_of, self._owner_of, self._backups)

    def tenant_name(self, tenant_id: str) -> str:
        tenant = self._records.find(Tenant, tenant_id)
        return tenant_id if tenant is None else tenant.name

    def failures(self, expressions: frozenset[str], vm: Vm) -> Failures:
        """Return what is not true of a VM, now or after the changes that it waits for."""
        tested = expression_set(expressions)
        found = tested.failures(self.seen(vm))
        if not _is_waiting(vm):
            return found
        return {**tested.failures(self.seen(_as_intended(vm))), **found}

    def _name_of(self, reference: str) -> str:
        found = self._records.find(Image, reference) or self._records.find(Network, reference)
        return reference if found is None else found.name

    def _owner_of(self, kind: type[Image | Network], reference: str, tenant: str) -> str | None:
        records = self._records
        found = records.find(kind, reference) or usable(records, kind, reference, tenant)
        return None if found is None else name_of(found)[1]

    def _backups(self, vm: Vm) -> BackupFacts:
        records = self._records
        plans = (plan for plan in records.all_of(BackupPlan) if not plan.paused)
        ids = (series_id(vm.id, target.id) for target in records.all_of(BackupTarget))
        newest = filter(None, (newest_good(records.find(BackupSeries, one)) for one in ids))
        ages_h = ((self._now - backup.at) // timedelta(hours=1) for backup in newest)
        names = sorted(plan.name for plan in plans if covers(plan, vm))
        return BackupFacts(names, min(ages_h, default=NEVER_H))


def _is_waiting(vm: Vm) -> bool:
    return bool(vm.next_size or vm.next_image or vm.disks.move)


def _with_common_pending(before: Vm, after: Vm) -> Vm:
    """Return a VM with those of its pending changes that a request leaves as they are."""
    sizes = [vm.next_size and replace(vm.next_size, postponed=None) for vm in (before, after)]
    images = [vm.next_image and vm.next_image.id for vm in (before, after)]
    return replace(
        before,
        next_size=before.next_size if sizes[0] == sizes[1] else None,
        next_image=before.next_image if images[0] == images[1] else None,
        disks=before.disks if after.disks.move else replace(before.disks, move=None),
    )


def _as_intended(vm: Vm) -> Vm:
    """Return a VM as it is after the changes that it waits for."""
    spec, size, image, move = vm.spec, vm.next_size, vm.next_image, vm.disks.move
    if move is not None:
        disks = (replace(d, pool=move.pool) if d.name == move.disk else d for d in spec.disks)
        spec = replace(spec, disks=tuple(disks))
    if image is not None:
        root = replace(spec.disks[0], source=DiskSource(image=image.name))
        spec = replace(spec, disks=(root, *spec.disks[1:]))
        others = (origin for origin in vm.origins if origin.disk != root.name)
        vm = replace(vm, origins=(DiskOrigin(disk=root.name, image=image.id), *others))
    if size is not None:
        spec = replace(spec, vcpus=size.vcpus, memory_mib=size.memory_mib)
        vm = replace(vm, flavor=size.flavor)
    return replace(vm, spec=spec)


def enforced(rules: Iterable[AdmissionRule]) -> list[AdmissionRule]:
    return [rule for rule in rules if rule.mode is not Mode.AUDIT]


def check_admission(transaction: Transaction, command: object, since: Savepoint) -> None:
    """Raise RuleViolated, or add warnings to the operations that began after ``since``."""
    config = getattr(command, "__struct_config__", None)
    tag = None if config is None else config.tag
    if tag is None or (tag in EXEMPT and tag not in CANCEL_EXPIRY):
        return
    if rules := enforced(transaction.all_of(AdmissionRule)):
        changes, remedy = list(_vm_changes(transaction.changes_since(since))), ""
        if tag in CANCEL_EXPIRY:
            changes, remedy = list(_cancelled_expiries(changes)), _NEEDS_DATE
        elif isinstance(command, StatesVmChanges):
            changes = list(command.vm_changes(transaction, changes))
        warned: dict[str, Vm] = {}
        for before, after in changes:
            found = _admit(transaction, rules, before, after, remedy)
            # Each warning once: an event for each of many VMs would not fit in a transaction.
            warned = dict.fromkeys(found, after) | warned
        if warned:
            transaction.add_notes(since, tuple(warned))
        for warning, vm in warned.items():
            transaction.event("vm.rule_warned", vm.id, _BY, tenant=vm.tenant, detail=warning)


def admit(transaction: Transaction, vm: Vm, before: Vm | None = None) -> tuple[str, ...]:
    """Return the warnings for a VM that is to be created later. Raises RuleViolated."""
    rules = enforced(transaction.all_of(AdmissionRule))
    return _admit(transaction, rules, before, vm) if rules else ()


def needs_expiry(transaction: Transaction, vm: Vm) -> bool:
    """Return whether a rule denies that a VM loses its expiry."""
    rules = [rule for rule in transaction.all_of(AdmissionRule) if rule.mode is Mode.DENY]
    return bool(rules) and any(_violated(transaction, rules, vm, replace(vm, expiry=None)))


def _cancelled_expiries(changes: Iterable[VmChange]) -> Iterator[VmChange]:
    for before, after in changes:
        if before is not None and before.expiry is not None and after.expiry is None:
            yield replace(after, expiry=before.expiry), after


def _vm_changes(
    changes: Iterable[tuple[Record | None, Record | None]],
) -> Iterator[VmChange]:
    for before, after in changes:
        if isinstance(after, Vm):
            # An undelete may replace a hidden record, which must excuse no violation.
            if not isinstance(before, Vm) or (is_deleted(before) and not is_deleted(after)):
                before = None
            yield before, after


def _new_failures(
    judge: Judge, expressions: frozenset[str], before: Vm | None, after: Vm
) -> Failures:
    """Return what a change makes untrue of a VM, at once or with the changes that it waits for."""
    failures = judge.failures(expressions, after)
    if not failures or before is None:
        return failures
    tested = expression_set(expressions)
    earlier = dict(tested.failures(judge.seen(before)))
    if _is_waiting(before):
        # A violation that is only pending excuses itself, but no other one.
        pending = tested.failures(judge.seen(_as_intended(_with_common_pending(before, after))))
        present = tested.failures(judge.seen(after))
        earlier |= {text: why for text, why in pending.items() if text not in present}
        if after.spec == (intended := _as_intended(before)).spec != before.spec:
            earlier |= tested.failures(judge.seen(intended))  # The request makes that change now.
    if after.cloud or after.adoption:
        # That some of its facts are unknown is no violation, so it excuses none.
        earlier = {text: why for text, why in earlier.items() if not why or failures.get(text)}
    return {text: why for text, why in failures.items() if text not in earlier}


def _violated(
    transaction: Transaction, rules: list[AdmissionRule], before: Vm | None, after: Vm
) -> Iterator[tuple[AdmissionRule, str]]:
    """Yield the rules that a change newly violates, each with the error of its evaluation."""
    judge, now = Judge(transaction, transaction.now), transaction.now
    failures = _new_failures(judge, frozenset(rule.expression for rule in rules), before, after)
    for rule in sorted(rules, key=lambda rule: rule.name) if failures else ():
        error = failures.get(rule.expression)
        if error is None or not rule.applies_to(after.tenant):
            continue
        if rule.exemption_of(after.id, now) is None:
            yield rule, error


def _admit(
    transaction: Transaction,
    rules: list[AdmissionRule],
    before: Vm | None,
    after: Vm,
    remedy: str = "",
) -> tuple[str, ...]:
    refusals, warnings = [], []
    for rule, error in _violated(transaction, rules, before, after):
        why = f"{rule.message} (the rule cannot be evaluated: {error})" if error else rule.message
        if rule.mode is Mode.DENY:
            code = "rule_error" if error else "rule_violated"
            refusals.append(FieldError("", code, f"admission rule {rule.name}: {why}{remedy}"))
        else:
            warnings.append(f"warning from admission rule {rule.name}: {why}")
    if refusals:
        raise RuleViolated(tuple(refusals))
    transaction.warnings |= dict.fromkeys(warnings, "rule_warned")
    return tuple(warnings)
