"""Applies and dismisses recommendations.

A replica makes a recommendation from figures that are hours old, so the transaction that applies it
checks its premise again. Then it is one ordinary change of a VM, with nothing to resume.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.commands.vm.next_size import NextSizePatch
from controlplane.commands.vm.vm_patch import ChangeVm, VmPatch
from controlplane.commands.vm.vms import ActOnVm
from shared.derived.states import VmAction
from shared.errors import NotFound, StateConflict
from shared.model import Vm
from shared.records.recommendations import (
    Dismissal,
    Dismissals,
    Premise,
    RecommendationKind,
    record_kind_of,
    why_outdated,
)

# Begin the results of the commands, by which a repeated request is answered.
APPLIED = "applied "
DISMISSED = "dismissed "


class ApplyRecommendation(Struct, frozen=True, kw_only=True, tag="apply_recommendation"):
    """Gives a VM a ``size`` from its next start on; without one, shuts it down.

    Returns ``APPLIED``, the recommendation's id, and that of the shutdown's operation. Raises
    NotFound, StateConflict, UpgradeUnfinished, and what the change raises.
    """

    premise: Premise
    size: NextSizePatch | None
    deadline_s: float
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "recommendations")
        vm, by = transaction.vm(self.premise.object), self.by
        if outdated := why_outdated(self.premise, vm):
            raise StateConflict(f"{vm.name!r} {outdated}: see novacron recommendation ls")
        operation_id = ""
        if self.size is None:
            shutdown = VmAction.SHUTDOWN
            act = ActOnVm(vm_id=vm.id, action=shutdown, by=by, deadline_s=self.deadline_s)
            operation_id = act.decide(transaction)
        else:
            ChangeVm(vm_id=vm.id, patch=VmPatch(next_size=self.size), by=by).decide(transaction)
        transaction.audit("vm.apply_recommendation", vm.id, by, vm.tenant)
        return f"{APPLIED}{self.premise.id} {operation_id}"


class DismissRecommendation(Struct, frozen=True, kw_only=True, tag="dismiss_recommendation"):
    """Hides an object's recommendations of a kind, or with ``undo`` shows them again.

    Returns ``DISMISSED`` and the recommendation's id. Raises NotFound, UpgradeUnfinished.
    """

    kind: RecommendationKind
    object: str
    reason: str = ""
    undo: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "recommendations")
        record = transaction.find(record_kind_of(self.kind), self.object)
        if record is None or record.deleting:
            raise NotFound(f"{self.object} has been deleted")
        before = transaction.find(Dismissals, record.id) or Dismissals(
            id=record.id, tenant=record.tenant, kinds={}
        )
        kinds = dict(before.kinds)
        earlier = kinds.pop(self.kind.value, None)
        result = DISMISSED + Premise(kind=self.kind, object=record.id).id
        if self.undo:
            is_done = earlier is None
        else:
            is_done = earlier is not None and self.reason in ("", earlier.reason)
            made = Dismissal(at=transaction.now, by=self.by.principal, reason=self.reason)
            kinds[self.kind.value] = made
        if is_done:
            return result
        if kinds:
            transaction.put(replace(before, kinds=kinds))
        else:
            transaction.delete(Dismissals, record.id)
        subject = "vm" if isinstance(record, Vm) else "volume"
        verb = "undismiss" if self.undo else "dismiss"
        transaction.audit(f"{subject}.{verb}_recommendation", record.id, self.by, record.tenant)
        return result
