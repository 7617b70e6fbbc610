"""Writes a migration's changes to a VM's record: its claim, stage by stage, and its new owner.

A claim is the VM's one open migration and blocks every other request. Its generation is given out
here, for one attempt on one node in one boot of it. One transaction changes the owner. The
functions here are effects of the steps in ``controlplane/sagas/migrate.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.operations import put_vm, vm_gone_from_node
from controlplane.commands.peers.marks import check_acknowledged
from controlplane.commands.sagas import Effect
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, TOPOLOGY_LEVEL, has_level
from controlplane.commands.vm.balanced_guests import after_failed_move
from shared.derived.busy_guests import is_emulated, result_notes, with_migration
from shared.derived.qemu_bugs import migrates_in_parallel
from shared.derived.snapshot_memory import local_memory_files, with_memory_on
from shared.derived.standby_rules import same_node_notes
from shared.derived.vm_properties import (
    LOCATED,
    moves_by_file,
    over_images,
    unknown_node,
)
from shared.errors import StateConflict
from shared.journals.migration import (
    DrainJournal,
    Leftover,
    MigrationClaim,
    MigrationFigures,
    MigrationJournal,
    MigrationStage,
)
from shared.journals.rebalancing import TOO_BUSY
from shared.model import (
    Attempt,
    AttemptState,
    Condition,
    Node,
    ObservedPower,
    Operation,
    Vm,
    VmStatus,
)
from shared.records.maintenance import MaintenanceRun
from shared.text.units import GIB, MIB

MIGRATE = "vm.migrate"

# Stages in which no data is transferred.
IDLE_STAGES = frozenset({MigrationStage.LOOK, MigrationStage.CLEAN, MigrationStage.RESUME})
# A VM that has been on more nodes than this loses the console logs on the first ones.
LOGS_MAX = 16

NodeCheck = Callable[[Transaction, Vm, str], None]


class MigrationLimits(Struct, frozen=True, kw_only=True):
    """Migrations at once. More make none faster, and the guests that write most converge last."""

    cluster: int = 5
    out_of_node: int = 2
    into_node: int = 2


def copy_time(vm: Vm, mib_per_s: int) -> timedelta:
    """Return the time that a bandwidth limit adds to a deadline; snapshots may double the data."""
    size_mib = 2 * sum(disk.size_gib for disk in vm.spec.disks) * GIB / MIB
    return timedelta(seconds=size_mib / mib_per_s if mib_per_s else 0)


def holds_slot(claim: MigrationClaim, answers: Callable[[str], bool]) -> bool:
    """Return whether a migration counts towards the limits.

    One whose node does not answer, or that is being undone, may stay open for days without moving
    anything, so it holds no slot.
    """
    if claim.destination is None or claim.stage in IDLE_STAGES:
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
    admitted = [claim for claim in claims if holds_slot(claim, answers)]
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
    """Allocate the destination's generation and capacity; ``copied`` are the disks to copy. Disks
    made from images keep them as backing files, if the destination's agent supports that.

    Raises StateConflict when the destination no longer has the capacity.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        assert claim.destination is not None, "a destination was chosen before"
        if vm.status.unproven is not None:
            raise StateConflict(f"{vm.name!r} cannot migrate: {unknown_node(vm)}")
        check(transaction, vm, claim.destination)
        node = transaction.node(claim.destination)
        check_acknowledged(transaction, vm, node)
        shared = node.shared_pools & transaction.node(claim.source).shared_pools
        generation = vm.status.generation + 1
        given = replace(
            claim,
            stage=MigrationStage.PREPARE,
            generation=generation,
            boot_id=node.boot_id,
            copied=copied,
            memory=local_memory_files(vm.disks, shared),
            over_images=over_images(vm, copied) if _lays_over_images(node) else (),
            connections=_connections(transaction, transaction.node(claim.source), node),
        )
        status = replace(vm.status, generation=generation)
        record_event(
            transaction,
            "vm.migrating",
            vm,
            operation.by,
            operation=operation.id,
            source=claim.source,
            destination=claim.destination,
            generation=generation,
        )
        put_claim(transaction, replace(vm, status=status), given)
        return _journal(operation, generation=generation)

    return effect


def _connections(transaction: Transaction, *nodes: Node) -> int:
    cluster = transaction.cluster()
    versions = ("" if node.inventory is None else node.inventory.versions.qemu for node in nodes)
    if cluster is None or not all(map(migrates_in_parallel, versions)):
        return 1
    return cluster.migrations.connections


def _lays_over_images(node: Node) -> bool:
    inventory = node.inventory
    migration = None if inventory is None else inventory.migration
    return migration is not None and migration.over_images


def to_stage(stage: MigrationStage, *, unclean: bool = False) -> Effect:
    """Set the claim's stage; ``unclean``: see ``MigrationClaim``."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        put_claim(transaction, vm, replace(claim, stage=stage, unclean=claim.unclean or unclean))
        return operation

    return effect


def begin_transfer(there: Collection[str]) -> Effect:
    """Have the source migrate the guest; the disks ``there`` lie over images on its new node."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        still = tuple(name for name in claim.over_images if name in there)
        given = replace(claim, stage=MigrationStage.TRANSFER, over_images=still)
        put_claim(transaction, vm, given)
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
        arrived=has_level(transaction, TOPOLOGY_LEVEL),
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
    record_event(
        transaction,
        "vm.migrated",
        vm,
        operation.by,
        operation=operation.id,
        source=claim.source,
        destination=claim.destination,
        generation=claim.generation,
    )
    put_claim(
        transaction, replace(vm, status=status), replace(claim, stage=MigrationStage.FINALIZE)
    )
    series = transaction.standby_series_of(vm.id)
    return replace(operation, notes=same_node_notes(series, transaction.node(claim.destination)))


def _with_disks_there(vm: Vm, claim: MigrationClaim) -> Vm:
    """Return a VM with its disks as they are on the new node.

    Each is a single file, which may lie over an image, unless its snapshots need all of its files.
    """
    if moves_by_file(vm.disks, claim.copied):
        return with_memory_on(vm, claim.destination or "")
    whole = set(claim.copied) - set(claim.over_images)
    origins = tuple(
        replace(origin, copied=True) if origin.disk in whole else origin for origin in vm.origins
    )
    # The guest's last file holds what was in those below it.
    files = tuple(
        replace(file, files=file.files[-1:]) if file.disk in claim.copied else file
        for file in vm.disks.files
    )
    left = {disk.pool for disk in vm.spec.disks if disk.name in claim.copied}
    kept_gib = {pool: size for pool, size in vm.status.kept_gib.items() if pool not in left}
    return replace(
        vm,
        status=replace(vm.status, kept_gib=kept_gib),
        origins=origins,
        disks=replace(vm.disks, files=files),
    )


def close_claim(
    figures: MigrationFigures | None, *, cleaned_up: bool, empty: bool = False
) -> Effect:
    """End the claim, and record a source with a pending cleanup; ``empty``: only files are left."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, claim = claimed(transaction, operation)
        leftovers = vm.status.leftovers
        if not cleaned_up:
            left = Leftover(
                node=claim.source,
                generation=claim.source_generation,
                disks=claim.copied,
                memory=claim.memory,
                empty=empty,
            )
            leftovers = (*leftovers, left)
            record_event(transaction, "vm.leftover", vm, operation.by, node=claim.source)
        status = replace(vm.status, migration=None, leftovers=leftovers)
        put_vm(transaction, replace(vm, status=status))
        assert isinstance(operation.saga, MigrationJournal), "a migration's journal"
        notes = result_notes(vm, operation.saga, figures)
        drain = transaction.find(Operation, operation.parent or "") if notes else None
        if drain is not None and isinstance(drain.saga, DrainJournal):
            note = f"{vm.name}: {'; '.join(notes)}"
            transaction.put(replace(drain, notes=(*drain.notes, note)))
            if drain.saga.run and (run := transaction.find(MaintenanceRun, drain.saga.run)):
                transaction.put(with_migration(run, drain.target, figures, is_emulated(vm)))
        return _journal(replace(operation, notes=(*operation.notes, *notes)), figures=figures)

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
        record_event(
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
            memory=claim.memory,
            empty=True,
            # In another boot nothing can arrive any more, and what is defined there goes, even if
            # it looks like a guest that has run.
            arrival=destination.boot_id == claim.boot_id,
        )
        leftovers = (*leftovers, left)
        record_event(transaction, "vm.leftover", vm, operation.by, node=destination.id)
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
            f"{operation.id} is no longer migrating {vm.name!r}: another operation has claimed it"
        )
    return vm, claim


def put_claim(transaction: Transaction, vm: Vm, claim: MigrationClaim) -> None:
    put_vm(transaction, replace(vm, status=replace(vm.status, migration=claim)))


def _journal(operation: Operation, **changes: object) -> Operation:
    assert isinstance(operation.saga, MigrationJournal), "a migration's journal"
    return replace(operation, saga=replace(operation.saga, **changes))


def record_event(transaction: Transaction, kind: str, vm: Vm, by: str, **data: object) -> None:
    transaction.event(kind, vm.id, Author(by), tenant=vm.tenant, **data)
