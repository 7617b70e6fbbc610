"""Accepts a request to migrate a VM: checks it, creates the operation, and claims the VM."""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import open_operation_id, put_vm
from controlplane.commands.rebalance_journal import is_of_automatic_run
from controlplane.commands.resources.disk_keys import key_hold
from controlplane.commands.sagas import new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, has_level, require_level
from controlplane.commands.vm.balanced_guests import check_balancer_may_move
from controlplane.commands.vm.migrations import MIGRATE, copy_time, put_claim, record_event
from shared.derived.busy_guests import is_emulated
from shared.derived.disk_claims import backup_tie
from shared.derived.live_changes import change_tie
from shared.derived.maintenance import work_ban
from shared.derived.snapshot_memory import local_memory_files
from shared.derived.states import vm_phase
from shared.derived.unpinned_vms import (
    is_proven_stopped,
    is_stopped,
    local_disks,
    tie_beside_disks,
    tie_to_node,
    unshared_disks,
)
from shared.derived.vm_properties import (
    attempt_generation,
    device_tie,
    disks_change,
    migration_blocker,
)
from shared.errors import FieldError, StateConflict, ValidationFailed
from shared.journals.backups import BackupClaim
from shared.journals.fencing import PoolFenceJournal
from shared.journals.migration import (
    MigrationClaim,
    MigrationJournal,
    MigrationStage,
    StoppedMove,
)
from shared.model import (
    Operation,
    Power,
    Vm,
    VmPhase,
)

STOPPED_STEPS = ("admit", "transfer", "switch", "finalize")
MOVABLE_PHASES = frozenset({VmPhase.RUNNING, VmPhase.PAUSED})
# Covers the longest transfer that its own limits allow, after a queue; it ends only sagas that wait
# for a node that never returns.
MIGRATION_DEADLINE = timedelta(hours=12)


class RequestMigration(Struct, frozen=True, kw_only=True, tag="request_migration"):
    """Returns the id of the operation. Raises NotFound, StateConflict.

    ``companions`` are the VMs that must run together with this one and move with it, each with its
    new node: all of them are requested, or none. Their operations have this one as their parent, if
    it has none itself. A VM that does not run needs no claim, and the first step alone: that binds
    it to another node. If its disks have to be copied, it takes STOPPED_STEPS.

    ``rebalances``: the balancer asks, so the migration is the last in the queue, and the VM must
    run. That raises UpgradeUnfinished, too. ``mib_per_s`` and ``compress`` raise ValidationFailed
    for a live migration. ``auto_converge`` and ``max_downtime_ms`` apply to every guest of the
    request that is not emulated.
    """

    vm_id: str
    destination: str | None
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author
    parent: str | None = None
    companions: dict[str, str] = {}
    rebalances: bool = False
    mib_per_s: int = 0
    compress: bool = False
    auto_converge: bool = False
    max_downtime_ms: int = 0

    def decide(self, transaction: Transaction) -> str:
        if self.rebalances:
            require_level(transaction, STORAGE_LEVEL, "rebalancing")
            for vm_id in (self.vm_id, *self.companions):
                check_balancer_may_move(transaction.vm(vm_id))
        if not self.companions:
            return self._request(transaction, self.vm_id, self.destination, self.parent, ())
        for vm_id in self.companions:
            _check_companion(transaction, vm_id, transaction.vm(self.vm_id))
        together = (self.vm_id, *self.companions)
        operation_id = self._request(
            transaction, self.vm_id, self.destination, self.parent, tuple(self.companions)
        )
        for vm_id, destination in self.companions.items():
            others = tuple(each for each in together if each != vm_id)
            parent = self.parent or operation_id
            self._request(transaction, vm_id, destination, parent, others)
        return operation_id

    def _request(
        self,
        transaction: Transaction,
        vm_id: str,
        destination: str | None,
        parent: str | None,
        companions: tuple[str, ...],
    ) -> str:
        vm = transaction.vm(vm_id)
        is_live = bool(companions) or self.rebalances
        is_cold = not is_live and _moves_offline(transaction, vm, in_drain=parent is not None)
        stopped = _check_free(transaction, vm) if is_cold else None
        if stopped is not None:
            stopped = replace(stopped, mib_per_s=self.mib_per_s, compress=self.compress)
        if not is_cold:
            self._check_live_options(vm)
            check_movable(transaction, vm)
        steps = self.steps if not is_cold else self.steps[:1] if stopped is None else STOPPED_STEPS
        assert vm.status.node is not None, "what moves is bound"
        if destination is not None and transaction.node(destination).id == vm.status.node:
            there = transaction.node(destination).name
            raise StateConflict(f"{vm.name!r} {'is' if is_cold else 'runs'} already on {there!r}")
        operation = new_saga(
            transaction,
            MIGRATE,
            target=vm.id,
            tenant=vm.tenant,
            steps=steps,
            no_return=self.no_return,
            by=self.by,
            within=MIGRATION_DEADLINE + copy_time(vm, self.mib_per_s),
            journal=MigrationJournal(
                source=vm.status.node,
                requested=destination,
                companions=companions,
                stopped=stopped,
                auto_converge=self.auto_converge,
                max_downtime_ms=self.max_downtime_ms,
                rebalances=self.rebalances,
            ),
            parent=parent,
        )
        open_saga(transaction, operation)
        run = transaction.find(Operation, parent or "")
        is_fencing = run is not None and isinstance(run.saga, PoolFenceJournal)
        if not is_fencing and not is_of_automatic_run(transaction, operation):  # Nobody has asked.
            transaction.audit(MIGRATE, vm.id, self.by, vm.tenant)
        record_event(
            transaction, "vm.migrate_requested", vm, self.by.principal, operation=operation.id
        )
        if stopped is not None:
            hold = BackupClaim(operation=operation.id, migrates=True)
            put_vm(transaction, replace(vm, status=replace(vm.status, backup=hold)))
        elif not is_cold:
            put_claim(transaction, vm, self._claim(operation.id, vm, vm.status.node))
        return operation.id

    def _claim(self, operation_id: str, vm: Vm, source: str) -> MigrationClaim:
        return MigrationClaim(
            operation=operation_id,
            stage=MigrationStage.REQUESTED,
            source=source,
            source_generation=attempt_generation(vm),
            rebalances=self.rebalances,
            auto_converge=self.auto_converge and not is_emulated(vm),
            max_downtime_ms=0 if is_emulated(vm) else self.max_downtime_ms,
        )

    def _check_live_options(self, vm: Vm) -> None:
        options = {"/mib_per_s": self.mib_per_s, "/compress": self.compress}
        why = f"is only for a stopped VM: stop {vm.name!r} first, or migrate it without this option"
        if given := [pointer for pointer, value in options.items() if value]:
            raise ValidationFailed(tuple(FieldError(at, "not_allowed", why) for at in given))


def _check_companion(transaction: Transaction, vm_id: str, vm: Vm) -> None:
    """Raise StateConflict, with both names, unless a VM can move together with another one."""
    companion = transaction.vm(vm_id)
    try:
        check_movable(transaction, companion)
    except StateConflict as conflict:
        raise StateConflict(
            f"{vm.name!r} must run together with {companion.name!r}, so it cannot move: {conflict}"
        ) from conflict


def _moves_offline(transaction: Transaction, vm: Vm, *, in_drain: bool) -> bool:
    """Return whether a VM moves without running.

    A drain has a way of its own for those without local disks, also if they have just ended.
    """
    if vm.status.node is None or not is_stopped(vm):
        return False
    node = transaction.node(vm.status.node)
    is_local = bool(unshared_disks(vm, node) or local_memory_files(vm.disks, node.shared_pools))
    return not in_drain or (is_local and has_level(transaction, STORAGE_LEVEL))


def _check_free(transaction: Transaction, vm: Vm) -> StoppedMove | None:
    """Return how a VM that does not run is copied; None if its node has nothing of it to copy.

    Raises StateConflict unless it may leave its node, and UpgradeUnfinished.
    """
    if known := open_operation_id(transaction, MIGRATE, vm):
        raise StateConflict(f"{vm.name!r} is already being migrated, by {known}")
    node = transaction.node(vm.status.node or "")
    has_memory = node.unreachable_since is None and local_memory_files(vm.disks, node.shared_pools)
    is_copied = bool(local_disks(vm, node) or has_memory)
    if tie := tie_beside_disks(vm, node) if is_copied else tie_to_node(vm, node, transaction.now):
        raise StateConflict(f"{vm.name!r} cannot leave its node: {tie}")
    if not is_copied:
        return None
    if why := work_ban(node):
        raise StateConflict(f"the disks of {vm.name!r} cannot be copied now: {why}")
    if vm.disks.pivot is not None:
        raise StateConflict(f"the node of {vm.name!r} has not reported its newest files yet")
    require_level(transaction, STORAGE_LEVEL, "offline migration of a VM with local disks")
    return StoppedMove(
        generation=vm.status.generation,
        was_stopped=vm.spec.power is Power.STOPPED,
        was_proven=is_proven_stopped(vm),
    )


def check_movable(transaction: Transaction, vm: Vm) -> None:
    """Raise StateConflict unless a migration of ``vm`` may be asked for."""
    claim = vm.status.migration
    if claim is not None:
        raise StateConflict(f"{vm.name!r} is already being migrated, by {claim.operation}")
    if tie := backup_tie(vm) or change_tie(vm) or key_hold(transaction, vm):
        raise StateConflict(f"{vm.name!r} cannot migrate now: {tie}")
    if tie := migration_blocker(vm):
        raise StateConflict(f"{vm.name!r} cannot leave its node: {tie}")
    if tie := device_tie(vm):
        raise StateConflict(
            f"{vm.name!r} cannot migrate: {tie}. If its disks are on shared storage, stop it and "
            "drain its node: it then starts on another one"
        )
    if disks_change(vm):
        raise StateConflict(
            f"the disks of {vm.name!r} are being changed: wait until the change has finished"
        )
    attempt = vm.status.attempt
    phase = vm_phase(vm)
    if phase not in MOVABLE_PHASES or attempt is None or attempt.node != vm.status.node:
        raise StateConflict(
            f"cannot migrate {vm.name!r} while it is {phase.value}: it must be Running or Paused"
        )
