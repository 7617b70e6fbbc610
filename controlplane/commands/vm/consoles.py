"""Records in the audit log who opens a console, before it opens."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import is_watched
from shared.errors import StateConflict
from shared.messages.consoles import ConsoleKind


class RecordConsole(Struct, frozen=True, kw_only=True, tag="record_console"):
    """Records who gets a console of a VM, and returns the VM's id.

    Agents of the previous release have no consoles. Raises NotFound, StateConflict,
    UpgradeUnfinished.
    """

    vm_id: str
    kind: ConsoleKind
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, IMAGES_LEVEL, "a console")
        vm = transaction.vm(self.vm_id)
        if is_watched(vm):
            raise StateConflict(
                f"{vm.name!r} has no console, because NovaCron only watches it: manage it "
                f"(novacron vm manage {vm.name}), or run on its node: virsh console "
                f"{vm.domain_name!r}"
            )
        if vm.status.attempt is None or vm.status.power_seen not in RUNNING_POWERS:
            raise StateConflict(
                f"{vm.name!r} has no console, because it is not running: start it first"
            )
        if self.kind is not ConsoleKind.SERIAL and not vm.spec.display:
            raise StateConflict(f"{vm.name!r} has no screen: it was created without a display")
        transaction.audit(f"vm.console_{self.kind.value}", vm.id, self.by, tenant=vm.tenant)
        return vm.id
