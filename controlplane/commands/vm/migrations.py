"""Writes a migration's changes to a VM's record: its claim, stage by stage, and its new owner.

A claim is the VM's one open migration and blocks every other request. Its generation is given out
here, for one attempt on one node in one boot of it. One transaction changes the owner. The
functions below ``RequestMigration`` are effects of the steps in ``controlplane/sagas/migrate.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import open_operation_id, put_vm, vm_gone_from_node
from controlplane.commands.rebalance_journal import is_of_automatic_run
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, STORAGE_LEVEL, has_level, require_level
from controlplane.commands.vm.balanced_guests import after_failed_move, check_balancer_may_move
from controlplane.commands.vm.conditions import with_condition, without_condition
from shared.derived.standby_rules import same_node_notes
from shared.derived.states import vm_phase
from shared.derived.unpinned_vms import (
    is_at_rest,
    is_proven_stopped,
    local_disks,
    tie_beside_disks,
    tie_to_node,
    unshared_disks,
)
from shared.derived.vm_properties import (
    LOCATED,
    attempt_generation,
    backup_tie,
    device_tie,
    disks_change,
    migration_blocker,
    moves_by_file,
    over_images,
    unknown_node,
)
from shared.errors import StateConflict
from shared.journals.backups import BackupClaim
from shared.journals.migration import (
    Leftover,
    MigrationClaim,
    MigrationFigures,
    MigrationJournal,
    MigrationStage,
    StoppedMove,
)
from shared.journals.rebalancing import TOO_BUSY
from shared.model import (
    Attempt,
    AttemptState,
    Condition,
    Node,
    ObservedPower,
    Operation,
    Power,
    Vm,
    VmPhase,
    VmStatus,
)

MIGRATE = "vm.migrate"
STOPPED_STEPS = ("admit", "transfer", "switch", "finalize")
MOVABLE_PHASES = frozenset({VmPhase.RUNNING, VmPhase.PAUSED})
# Covers the longest transfer that its own limits allow, after a queue; it ends only sagas that wait
# for a node that never returns.
MIGRATION_DEADLINE = timedelta(hours=12)

# Stages in which no data is transferred.
MOTIONLESS = frozenset({MigrationStage.LOOK, MigrationStage.CLEAN, MigrationStage.RESUME})
# A VM that has been on more nodes than this loses the console logs on the first ones.
LOGS_MAX = 16

NodeCheck = Callable[[Transaction, Vm, str], None]


class MigrationLimits(Struct, frozen=True, kw_only=True):
    """Migrations at once. More make none faster, and the guests that write most converge last."""

    cluster: int = 5
    out_of_node: int = 2
    into_node: int = 2


class RequestMigration(Struct, frozen=True, kw_only=True, tag="request_migration"):
    """Returns the id of the operation. Raises NotFound, StateConflict.

    ``companions`` are the VMs that must run together with this one and move with it, each with its
    new node: all of them are requested, or none. Their operations have this one as their parent, if
    it has none itself. A VM that does not run needs no claim, and the first step alone: that binds
    it to another node. If its disks have to be copied, it takes STOPPED_STEPS.

    ``rebalances``: the balancer asks, so the migration is the last in the queue, and the VM must
    run. That raises UpgradeUnfinished, too.
    """

    vm_id: str
    destination: str | None
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author
    parent: str | None = None
    companions: dict[str, str] = {}
    rebalances: bool = False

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
        if not is_cold:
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
            within=MIGRATION_DEADLINE,
            journal=MigrationJournal(
                source=vm.status.node,
                requested=destination,
                companions=companions,
                stopped=stopped,
                rebalances=self.rebalances,
            ),
            parent=parent,
        )
        open_saga(transaction, operation)
        if not is_of_automatic_run(transaction, operation):  # Nobody has asked for that.
            transaction.audit(MIGRATE, vm.id, self.by, vm.tenant)
        _event(transaction, "vm.migrate_requested", vm, self.by.principal, operation=operation.id)
        if stopped is not None:
            hold = BackupClaim(operation=operation.id, migrates=True)
            put_vm(transaction, replace(vm, status=replace(vm.status, backup=hold)))
        elif not is_cold:
            claim = MigrationClaim(
                operation=operation.id,
                stage=MigrationStage.REQUESTED,
                source=vm.status.node,
                source_generation=attempt_generation(vm),
                rebalances=self.rebalances,
            )
            _put_claim(transaction, vm, claim)
        return operation.id


def _check_companion(transaction: Transaction, vm_id: str, vm: Vm) -> None:
    """Raise StateConflict, with both names, unless a VM can move together with another one."""
    companion = transaction.vm(vm_id)
    try:
        check_movable(transaction, companion)
    except StateConflict as conflict:
        raise StateConflict(
            f"{vm.name!r} must run together with {companion.name!r}, and stays with it: {conflict}"
        ) from conflict


def _moves_offline(transaction: Transaction, vm: Vm, *, in_drain: bool) -> bool:
    """Return whether a VM moves without running.

    A drain has a way of its own for those without local disks, also if they have just ended.
    """
    if vm.status.node is None or not is_at_rest(vm):
        return False
    is_local = bool(unshared_disks(vm, transaction.node(vm.status.node)))
    return not in_drain or (is_local and has_level(transaction, STORAGE_LEVEL))


def _check_free(transaction: Transaction, vm: Vm) -> StoppedMove | None:
    """Return how a VM that does not run is copied; None if its node has nothing of it to copy.

    Raises StateConflict unless it may leave its node, and UpgradeUnfinished.
    """
    if known := open_operation_id(transaction, MIGRATE, vm):
        raise StateConflict(f"{vm.name!r} is already being migrated, by {known}")
    node = transaction.node(vm.status.node or "")
    is_copied = bool(local_disks(vm, node))
    if tie := tie_beside_disks(vm, node) if is_copied else tie_to_node(vm, node, transaction.now):
        raise StateConflict(f"{vm.name!r} cannot leave its node: {tie}")
    if not is_copied:
        return None
    require_level(transaction, STORAGE_LEVEL, "the migration of a stopped VM with local disks")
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
    if tie := backup_tie(vm):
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
            f"the disks of {vm.name!r} are being changed: wait until that has ended"
        )
    attempt = vm.status.attempt
    phase = vm_phase(vm)
    if phase not in MOVABLE_PHASES or attempt is None or attempt.node != vm.status.node:
        raise StateConflict(
            f"cannot migrate {vm.name!r} while it is {phase.value}: it must be Running or Paused"
        )


def holds_slot(claim: MigrationClaim, answers: Callable[[str], bool]) -> bool:
    """Return whether a migration counts towards the limits.

    One whose node does not answer, or that is being undone, may stay open for days without moving
    anything, so it holds no slot.
    """
    if claim.destination is None or claim.stage in MOTIONLESS:
        return False
    return answers(claim.source) and answers(claim.destination)


def no_slot(
    claims: Iterable[MigrationClaim],
    source: str,
    destination: str,
    limits: MigrationLimits,
    answers: Callable[[str], bool],
) -> str:
    """Return why a migration has to wait for others; empty when it does not."""
    admitted = [each for each in claims if holds_slot(each, answers)]
    if len(admitted) >= limits.cluster:
        return f"{len(admitted)} migrations are running in the cluster (limit {limits.cluster})"
    out = sum(c.source == source for c in admitted)
    if out >= limits.out_of_node:
        return f"{out} VMs are leaving the source node (limit {limits.out_of_node})"
    into = sum(c.destination == destination for c in admitted)
    if into >= limits.into_node:
        return f"{into} VMs are migrating to the destination (limit {limits.into_node})"
    return ""


def claim_destination(check: NodeCheck, copied: tuple[str, ...]) -> Effect:
    """Allocate the destination's generation and room; ``copied`` are the disks to copy. Those made
    from images go on to lie over them, if the destination's agent can do that.

    Raises StateConflict when there is no room any more.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        assert claim.destination is not None, "a destination was chosen before"
        if vm.status.unproven is not None:
            raise StateConflict(f"{vm.name!r} cannot migrate: {unknown_node(vm)}")
        check(transaction, vm, claim.destination)
        node = transaction.node(claim.destination)
        generation = vm.status.generation + 1
        given = replace(
            claim,
            stage=MigrationStage.PREPARE,
            generation=generation,
            boot_id=node.boot_id,
            copied=copied,
            over_images=over_images(vm, copied) if _lays_over_images(node) else (),
        )
        status = replace(vm.status, generation=generation)
        _event(
            transaction,
            "vm.migrating",
            vm,
            operation.by,
            operation=operation.id,
            source=claim.source,
            destination=claim.destination,
            generation=generation,
        )
        _put_claim(transaction, replace(vm, status=status), given)
        return _journal(operation, generation=generation)

    return effect


def _lays_over_images(node: Node) -> bool:
    inventory = node.inventory
    migration = None if inventory is None else inventory.migration
    return migration is not None and migration.over_images


def to_stage(stage: MigrationStage, *, unclean: bool = False) -> Effect:
    """Set the claim's stage; ``unclean``: see ``MigrationClaim``."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        _put_claim(transaction, vm, replace(claim, stage=stage, unclean=claim.unclean or unclean))
        return operation

    return effect


def begin_transfer(there: Collection[str]) -> Effect:
    """Have the source migrate the guest; the disks ``there`` lie over images on its new node."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        still = tuple(name for name in claim.over_images if name in there)
        given = replace(claim, stage=MigrationStage.TRANSFER, over_images=still)
        _put_claim(transaction, vm, given)
        return operation

    return effect


def note_wait(why: str) -> Effect:
    """Say in the VM's record and in the operation why the migration cannot end yet."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, _ = claimed(transaction, operation)
        since = transaction.now
        noted = Condition(type=LOCATED, status=False, reason="node_off", message=why, since=since)
        put_vm(transaction, replace(vm, status=with_condition(vm.status, noted)))
        return replace(operation, notes=(why,))

    return effect


def switch(power_seen: ObservedPower) -> Effect:
    """Make the destination the VM's owner, in one transaction, with the power seen there."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        return _switch(transaction, operation, power_seen)

    return effect


def _switch(transaction: Transaction, operation: Operation, power_seen: ObservedPower) -> Operation:
    vm, claim = claimed(transaction, operation)
    assert claim.destination is not None, "it was claimed"
    vm = _with_disks_there(replace(vm, status=without_condition(vm.status, TOO_BUSY)), claim)
    attempt = Attempt(
        generation=claim.generation,
        node=claim.destination,
        boot_id=claim.boot_id,
        state=AttemptState.RUNNING,
        permitted_at=transaction.now,
        alone=has_level(transaction, HARDWARE_LEVEL),
    )
    status = replace(
        with_log_on(without_condition(vm.status, LOCATED), claim.source, claim.destination),
        node=claim.destination,
        attempt=attempt,
        power_seen=power_seen,
        crashes=0,
        fault=None,
        failed_on=(),
    )
    _event(
        transaction,
        "vm.migrated",
        vm,
        operation.by,
        operation=operation.id,
        source=claim.source,
        destination=claim.destination,
        generation=claim.generation,
    )
    _put_claim(
        transaction, replace(vm, status=status), replace(claim, stage=MigrationStage.FINALIZE)
    )
    series = transaction.standby_series_of(vm.id)
    return replace(operation, notes=same_node_notes(series, transaction.node(claim.destination)))


def _with_disks_there(vm: Vm, claim: MigrationClaim) -> Vm:
    """Return a VM with its disks as they are on the new node.

    Each is a single file, which may lie over an image, unless its snapshots need all of its files.
    """
    if moves_by_file(vm.disks, claim.copied):
        return vm
    whole = set(claim.copied) - set(claim.over_images)
    origins = tuple(
        replace(origin, copied=True) if origin.disk in whole else origin for origin in vm.origins
    )
    # The guest's last file holds what was in those below it.
    files = tuple(
        replace(each, files=each.files[-1:]) if each.disk in claim.copied else each
        for each in vm.disks.files
    )
    left = {disk.pool for disk in vm.spec.disks if disk.name in claim.copied}
    kept_gib = {pool: size for pool, size in vm.status.kept_gib.items() if pool not in left}
    return replace(
        vm,
        status=replace(vm.status, kept_gib=kept_gib),
        origins=origins,
        disks=replace(vm.disks, files=files),
    )


def close_claim(figures: MigrationFigures | None, *, swept: bool, empty: bool = False) -> Effect:
    """End the claim, and record a source with a pending cleanup; ``empty``: only files are left."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        leftovers = vm.status.leftovers
        if not swept:
            left = Leftover(
                node=claim.source,
                generation=claim.source_generation,
                disks=claim.copied,
                empty=empty,
            )
            leftovers = (*leftovers, left)
            _event(transaction, "vm.leftover", vm, operation.by, node=claim.source)
        status = replace(vm.status, migration=None, leftovers=leftovers)
        put_vm(transaction, replace(vm, status=status))
        return _journal(operation, figures=figures)

    return effect


def drop_claim(transaction: Transaction, operation: Operation) -> Operation:
    """End the claim of a migration that was undone; the VM stays where it was.

    A destination that has not deleted all its files is recorded for a later cleanup.
    """
    vm = transaction.find(Vm, operation.target)
    claim = None if vm is None else vm.status.migration
    if vm is None or claim is None or claim.operation != operation.id:
        return operation
    if claim.generation:
        detail = "" if operation.error is None else operation.error.detail
        _event(
            transaction,
            "vm.migration_undone",
            vm,
            operation.by,
            operation=operation.id,
            destination=claim.destination,
            detail=detail,
        )
    leftovers = vm.status.leftovers
    destination = transaction.find(Node, claim.destination or "")
    if claim.unclean and destination is not None:
        left = Leftover(
            node=destination.id,
            generation=claim.generation,
            disks=claim.copied,
            empty=True,
            # In another boot nothing can arrive any more, and what is defined there goes, even if
            # it looks like a guest that has run.
            arrival=destination.boot_id == claim.boot_id,
        )
        leftovers = (*leftovers, left)
        _event(transaction, "vm.leftover", vm, operation.by, node=destination.id)
    status = replace(without_condition(vm.status, LOCATED), migration=None, leftovers=leftovers)
    if claim.rebalances:
        status = after_failed_move(status, operation.error, transaction.now)
    put_vm(transaction, replace(vm, status=status))
    return replace(operation, notes=())


class RecordCleanup(Struct, frozen=True, kw_only=True):
    """Applies a node's report on a pending cleanup: ``gone`` for done, else only files are left."""

    vm_id: str
    node_id: str
    generation: int
    gone: bool

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is None:
            return
        updated = [self._updated(left) for left in vm.status.leftovers]
        leftovers = tuple(left for left in updated if left is not None)
        if leftovers == vm.status.leftovers:
            return
        vm = replace(vm, status=replace(vm.status, leftovers=leftovers))
        if self.gone and vm.deleting and vm.status.node is None:
            vm_gone_from_node(transaction, vm, Author("leader"))
        else:
            put_vm(transaction, vm)

    def _updated(self, left: Leftover) -> Leftover | None:
        if (left.node, left.generation) != (self.node_id, self.generation):
            return left
        return None if self.gone else replace(left, empty=True)


def with_log_on(status: VmStatus, left: str, new: str | None) -> VmStatus:
    """Record that a VM leaves its console log on a node; its new node starts a new one."""
    others = (node for node in status.logs_on if node not in (left, new))
    return replace(status, logs_on=(*others, left)[-LOGS_MAX:])


def claimed(transaction: Transaction, operation: Operation) -> tuple[Vm, MigrationClaim]:
    """Return the VM and its claim, if it is still this operation's. Raises StateConflict."""
    vm = transaction.vm(operation.target)
    claim = vm.status.migration
    if claim is None or claim.operation != operation.id:
        raise StateConflict(
            f"{operation.id} no longer migrates {vm.name!r}: another operation has claimed it"
        )
    return vm, claim


def _put_claim(transaction: Transaction, vm: Vm, claim: MigrationClaim) -> None:
    put_vm(transaction, replace(vm, status=replace(vm.status, migration=claim)))


def _journal(operation: Operation, **changes: object) -> Operation:
    assert isinstance(operation.saga, MigrationJournal), "a migration's journal"
    return replace(operation, saga=replace(operation.saga, **changes))


def _event(transaction: Transaction, kind: str, vm: Vm, by: str, **data: object) -> None:
    transaction.event(kind, vm.id, Author(by), tenant=vm.tenant, **data)
