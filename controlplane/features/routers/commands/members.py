"""Records the health of a VM group's member whose readiness check is that of a load balancer."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.member_health import with_health
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from shared.model import Vm
from shared.parts.membership import Health


class NoteMemberHealth(Struct, frozen=True, kw_only=True):
    """Does nothing if the VM has changed since ``seen``: the result may be of another guest."""

    seen: Vm
    health: Health
    failure: str = ""

    def decide(self, transaction: Transaction) -> None:
        if transaction.find(Vm, self.seen.id) == self.seen:
            vm = with_health(transaction, self.seen, self.health, Author("leader"), self.failure)
            put_vm(transaction, vm)
