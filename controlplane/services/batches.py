"""Does one thing to many VMs: each gets its own answer, and none waits for another's success.

Each VM is a change of its own, as if it had been requested alone, with its own checks, audit record
and idempotency key. Together they are only sent: the leader commits them in a few groups.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Iterator
from http import HTTPStatus

from msgspec.structs import replace

from controlplane.commands.preconditions import RequestKey, check_same, is_retained
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import DryRun
from controlplane.services.operation_starts import VmBackups
from controlplane.services.placement import plans
from controlplane.services.preconditions import carry_out
from controlplane.services.refusals import Sender, is_refusal
from controlplane.services.revisions import catch_up_with_leader, cluster_revision
from controlplane.services.schemas.batches import (
    VMS_MAX,
    BatchAction,
    BatchItem,
    BatchOrder,
    BatchView,
)
from controlplane.services.schemas.plan_views import PlannedVm, PlanView
from controlplane.services.schemas.requests import MigrateOrder, NewSnapshot, ShutdownOrder
from controlplane.services.schemas.views import OperationView, VmView
from controlplane.services.scope import find_any_vm, needs
from controlplane.services.vm import disks, migrations, vms
from shared.derived.problems import problem, problem_of
from shared.derived.states import VmAction
from shared.errors import (
    DeletedSince,
    FieldError,
    NotFound,
    NovacronError,
    OutcomeUnknown,
    Unavailable,
    ValidationFailed,
)
from shared.model import Problem
from shared.runtime.tracing import bind

log = logging.getLogger(__name__)

# Two groups of the leader's: one is written while the next one fills.
TOGETHER_MAX = 50
# The plan of a migration asks two nodes; each takes 16 queries at a time, also from others.
MIGRATION_PLANS_MAX = 8
# Without a leader each change waits for several seconds. What has not begun by then is refused, so
# that the answer arrives before clients give up, after 30 s.
BEGIN_LIMIT_S = 10.0
ROUTE = "POST /api/v1/batches"
_DIGEST_BYTES = 20
# The fields of an order that only one action uses.
_OWN_FIELDS = {
    "destination": BatchAction.MIGRATE,
    "mib_per_s": BatchAction.MIGRATE,
    "compress": BatchAction.MIGRATE,
    "auto_converge": BatchAction.MIGRATE,
    "max_downtime_ms": BatchAction.MIGRATE,
    "deadline_s": BatchAction.SHUTDOWN,
    "labels": BatchAction.LABEL,
    "purge": BatchAction.DELETE,
    "name": BatchAction.SNAPSHOT,
    "quiesced": BatchAction.SNAPSHOT,
    "memory": BatchAction.SNAPSHOT,
    "memory_pool": BatchAction.SNAPSHOT,
    "target": BatchAction.BACKUP,
}


@needs(Permission.VMS_WRITE)
async def run_batch(context: Context, principal: Principal, order: BatchOrder) -> BatchView:
    """Carry out an order, and return what became of each VM.

    Raises Forbidden, ValidationFailed, IdempotencyKeyReused, PreconditionFailed,
    UpgradeUnfinished, Unavailable: then nothing has changed.
    """
    if faults := tuple(_faults(order)):
        raise ValidationFailed(faults)
    if order.action in (BatchAction.SNAPSHOT, BatchAction.BACKUP):
        # A replica of 0.7 would refuse the repetition of a batch that was carried out.
        require_level(context.state, REVIEW_LEVEL, f"a batch of {order.action.value}s")
    write = context.execute
    assert isinstance(write, ConditionalWrite), "a batch is the request of a client"
    alone, key = write.split()
    if key is not None and not order.dry_run:
        await _check_key(alone, key)
    batch = _Batch(alone, principal, order, key)
    items = await batch.run()
    if order.dry_run:
        # VMs can be the last backends together; one that is refused stays.
        planned = [item.plan for item in items if item.plan is not None]
        warned = iter(plans.with_stop_warnings(context, principal, planned))
        items = tuple(replace(item, plan=item.plan and next(warned)) for item in items)
    write.replayed = batch.replayed == len(items)
    return BatchView(items=items)


class _Batch:
    """One order while it is carried out; ``replayed`` counts what an earlier request had done."""

    def __init__(
        self, context: Context, principal: Principal, order: BatchOrder, key: RequestKey | None
    ) -> None:
        self._context = context
        self._principal = principal
        self._order = order
        self._key = key
        self.replayed = 0

    async def run(self) -> tuple[BatchItem, ...]:
        asks_nodes = self._order.dry_run and self._order.action is BatchAction.MIGRATE
        slots = asyncio.Semaphore(MIGRATION_PLANS_MAX if asks_nodes else TOGETHER_MAX)
        until_s = asyncio.get_running_loop().time() + BEGIN_LIMIT_S

        async def run_limited(position: int, reference: str) -> BatchItem:
            async with slots:
                return await self._item(position, reference, until_s)

        async with asyncio.TaskGroup() as tasks:
            running = [
                tasks.create_task(run_limited(position, reference))
                for position, reference in enumerate(self._order.vms)
            ]
        return tuple(task.result() for task in running)

    async def _item(self, position: int, reference: str, until_s: float) -> BatchItem:
        named = self._named(reference)
        bind(vm=named.vm or "")  # in a task of its own
        key = None if self._key is None else _key_of(self._key, position)
        try:
            if asyncio.get_running_loop().time() >= until_s:
                raise Unavailable(
                    "the batch timed out before reaching this VM, and nothing was changed: try "
                    "again"
                )
            if self._order.dry_run:
                return replace(named, plan=await self._plan(reference))
            result, replayed = await carry_out(
                self._context,
                self._principal,
                key,
                lambda: None,
                lambda context: self._change(context, reference),
            )
        except Exception as error:
            return replace(named, problem=self._problem(self._unless_done(error, key), reference))
        self.replayed += replayed
        # The VM of an earlier request may have another name by now, or be gone.
        if isinstance(result, OperationView):
            name = result.target_name or named.vm_name
            return BatchItem(vm=result.target, vm_name=name, operation=result)
        assert isinstance(result, VmView), "what has no operation returns the VM"
        return BatchItem(vm=result.id, vm_name=result.name)

    def _unless_done(self, error: Exception, key: RequestKey | None) -> Exception:
        """Return no refusal for a change that was made: a client would make it again."""
        is_unseen = isinstance(error, NotFound) and not isinstance(error, DeletedSince)
        if is_unseen and key is not None and not self._order.dry_run:
            state = self._context.state
            stored = state.idempotency.get(key.id)
            if stored is not None and is_retained(state, stored.record, self._context.clock.now()):
                return OutcomeUnknown(str(error))
        return error

    def _named(self, reference: str) -> BatchItem:
        """Return the item of a VM before anything has happened to it."""
        try:
            vm = find_any_vm(self._context, self._principal, reference).record
        except NotFound:
            return BatchItem(vm=None, vm_name=reference)
        return BatchItem(vm=vm.id, vm_name=vm.name)

    async def _change(self, context: Context, reference: str) -> OperationView | VmView:
        principal, order = self._principal, self._order
        match order.action:
            case BatchAction.MIGRATE:
                wanted = _migrate_order(order)
                return await migrations.migrate_vm(context, principal, reference, wanted)
            case BatchAction.DELETE:
                return await vms.delete_vm(context, principal, reference, purge=bool(order.purge))
            case BatchAction.LABEL | BatchAction.PROTECT | BatchAction.UNPROTECT:
                return await vms.change_vm(context, principal, reference, _patch(order))
            case BatchAction.SNAPSHOT:
                return await disks.take_snapshot(context, principal, reference, _snapshot(order))
            case BatchAction.BACKUP:
                return await context.ports[VmBackups].start(
                    context, principal, reference, order.target
                )
        action, deadline_s = VmAction(order.action), _deadline_s(order)
        return await vms.act_on_vm(context, principal, reference, action, deadline_s)

    async def _plan(self, reference: str) -> PlannedVm:
        """Return one VM's plan, with all notes and warnings of its own request's dry run."""
        run = DryRun(self._context.state, self._context.clock)
        whole = await self._whole_plan(replace(self._context, execute=run), reference)
        plan: PlanView = run.with_warnings(whole)
        (planned,) = plan.vms
        return replace(
            planned,
            placement=None,
            notes=tuple(dict.fromkeys((*planned.notes, *plan.notes))),
            coded_warnings=tuple(dict.fromkeys((*planned.coded_warnings, *plan.coded_warnings))),
        )

    async def _whole_plan(self, context: Context, reference: str) -> PlanView:
        principal, order = self._principal, self._order
        notes: tuple[str, ...] = ()
        match order.action:
            case BatchAction.MIGRATE:
                wanted = _migrate_order(order)
                return await migrations.plan_migration(context, principal, reference, wanted)
            case BatchAction.DELETE:
                purge = bool(order.purge)
                return await plans.plan_delete(context, principal, reference, purge=purge)
            case BatchAction.LABEL | BatchAction.PROTECT | BatchAction.UNPROTECT:
                await self._change(context, reference)
            case BatchAction.SNAPSHOT:
                new = _snapshot(order)
                await context.execute(
                    await disks.snapshot_command(context, principal, reference, new)
                )
            case BatchAction.BACKUP:
                backups = context.ports[VmBackups]
                notes = await backups.plan(context, principal, reference, order.target)
            case _:
                action, deadline_s = VmAction(order.action), _deadline_s(order)
                return await plans.plan_action(context, principal, reference, action, deadline_s)
        vm = find_any_vm(context, principal, reference).record
        planned = plans.planned_vm(context, vm, order.action, None)
        planned = replace(planned, notes=(*planned.notes, *notes))
        return plans.plan_view(f"vm.{order.action}", (planned,), cluster_revision(context.state))

    def _problem(self, error: Exception, reference: str) -> Problem:
        """Return the answer for one VM; refused access counts as that of a request of its own."""
        principal = self._principal
        if not isinstance(error, NovacronError):
            log.error("request %s failed for one VM", principal.request_id, exc_info=error)
            hidden = problem(
                "internal",
                "an internal error: the replica's log has the details under the request id",
                status=HTTPStatus.INTERNAL_SERVER_ERROR,
            )
            return replace(hidden, request_id=principal.request_id)
        shown = problem_of(error, principal.request_id)
        tenant = "" if principal.scope.every else principal.scope.tenant
        sender = Sender(principal.name, principal.account, tenant)
        if is_refusal(self._context.state, shown.status, sender, (reference,), ()):
            self._context.refusals.note(sender, ROUTE, shown.code, principal.address)
        return shown


def _migrate_order(order: BatchOrder) -> MigrateOrder:
    return MigrateOrder(
        destination=order.destination,
        mib_per_s=order.mib_per_s or 0,
        compress=bool(order.compress),
        auto_converge=bool(order.auto_converge),
        max_downtime_ms=order.max_downtime_ms,
    )


def _snapshot(order: BatchOrder) -> NewSnapshot:
    assert order.name is not None, "the order was checked"
    return NewSnapshot(
        name=order.name,
        quiesced=bool(order.quiesced),
        memory=bool(order.memory),
        memory_pool=order.memory_pool,
    )


def _faults(order: BatchOrder) -> Iterator[FieldError]:
    for name, action in _OWN_FIELDS.items():
        if getattr(order, name) is not None and order.action is not action:
            yield FieldError(f"/{name}", "not_allowed", f"is only for the action {action.value}")
    if order.action is BatchAction.LABEL and not order.labels:
        yield FieldError("/labels", "missing", "is required for the action label")
    if order.action is BatchAction.SNAPSHOT and order.name is None:
        yield FieldError("/name", "missing", "is required for the action snapshot")
    seen: set[str] = set()
    for position, reference in enumerate(order.vms):
        if reference in seen:
            yield FieldError(f"/vms/{position}", "duplicate", f"{reference!r} is already listed")
        seen.add(reference)


async def _check_key(context: Context, key: RequestKey) -> None:
    """Raise IdempotencyKeyReused if any VM of another batch was changed under the key.

    Otherwise those of this batch would be changed that are at other positions. Raises Unavailable
    if this replica cannot know.
    """
    await catch_up_with_leader(context)
    for position in range(VMS_MAX):
        its_own = _key_of(key, position)
        stored = context.state.idempotency.get(its_own.id)
        if stored is not None and is_retained(context.state, stored.record, context.clock.now()):
            check_same(stored.record, its_own)


def _key_of(key: RequestKey, position: int) -> RequestKey:
    """Return the key of one VM; a repeated batch has the same VM at this position."""
    digest = hashlib.blake2b(f"{key.id}/{position}".encode(), digest_size=_DIGEST_BYTES)
    return replace(key, id=digest.hexdigest())


def _patch(order: BatchOrder) -> VmPatch:
    if order.action is BatchAction.LABEL:
        return VmPatch(labels=order.labels)
    return VmPatch(protected=order.action is BatchAction.PROTECT)


def _deadline_s(order: BatchOrder) -> float:
    return ShutdownOrder().deadline_s if order.deadline_s is None else order.deadline_s
