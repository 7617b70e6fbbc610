"""The saga of a helper: it reserves a node's memory, and keeps the vault's offer open.

No step changes a guest or a disk. If the leader dies, the next one polls on. If the control plane
is restored, the agent ends the idle helper, and the vault the offer that nobody polls.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from datetime import timedelta

from msgspec.structs import replace

from controlplane.commands.node.drains import DRAIN
from controlplane.commands.sagas import unchanged
from controlplane.commands.transaction import Transaction
from controlplane.features.backup_files import commands
from controlplane.features.backup_files.commands import journal_of, placed, release
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.context import (
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.vault_jobs import ask_agent, ask_vault, poll_again, vault_of
from controlplane.scheduler.moves import move_request, restart_request
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.reasons import ReasonCode, lacks_helpers_memory
from controlplane.scheduler.request import request_of
from shared.derived.maintenance import is_shut_down
from shared.derived.problems import problem, problem_of
from shared.errors import BackupDamaged, NovacronError, Unavailable
from shared.journals.migration import MigrationJournal
from shared.messages.browse_orders import BrowseOrder, EndHelper, HelperState, RunHelper
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import Accepted, EndJob, OfferDisks, Stage, VaultJobState, VaultPlace
from shared.model import BootSpec, Node, NodeState, Operation, Vm, VmSpec
from shared.parts.containers import HELPER_INITRD, HELPER_MEMORY_MIB, KERNEL
from shared.runtime.codec import pack, unpack
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger("controlplane.sagas.browse")

# A helper that lists a directory is idle again within this time.
PLACE_LIMIT = timedelta(seconds=8) * TIMEOUT_FACTOR
# Vault and node answer within seconds, also after an election.
ANSWER_LIMIT = timedelta(seconds=20) * TIMEOUT_FACTOR
# The agent ends a helper that does not boot sooner than this.
START_LIMIT = timedelta(minutes=5) * TIMEOUT_FACTOR
# Bounds the work of each poll.
WAITING_VMS_MAX = 50

_GONE = (Stage.DONE, Stage.FAILED)


async def _place(context: StepContext) -> Outcome:
    """Choose a node. At the tenant's limit, or without capacity, an idle helper makes way."""
    state, operation = context.state, context.operation
    helpers = placed(state.operations[saga_id].record for saga_id in state.saga_ids())
    own = [other for other in helpers if other.tenant == operation.tenant]
    if len(own) >= commands.HELPERS_PER_TENANT:
        fault, candidates = problem("helpers_busy", commands.busy_helpers()), own
    else:
        vm = _as_vm(context)
        planner, rules = context.parts.capacity.planner(), PlacementRules(state)
        request = await context.parts.offload(lambda: rules.applied(vm, request_of(vm)))
        found = await context.parts.offload(lambda: planner.place(request))
        if (node_id := found.node) is not None:

            def checked(transaction: Transaction, current: Operation) -> Operation:
                context.parts.capacity.check(transaction, vm, node_id)
                return commands.reserve(node_id)(transaction, current)

            return Done(checked)
        why = found.reason().replace("the VM", f"a helper with {HELPER_MEMORY_MIB} MiB of memory")
        if ReasonCode.MISSING_ARTEFACT in found.refusals:
            why += f"; a node needs the artefact {HELPER_INITRD} (docs/file-restore.md)"
        fault = problem("unschedulable", why)
        suited = await context.parts.offload(lambda: planner.could_take(request) if helpers else ())
        nodes = {view.id for view, suits in zip(planner.views, suited, strict=False) if suits}
        candidates = [other for other in helpers if journal_of(other).node in nodes]
    for other in candidates:
        with contextlib.suppress(NovacronError):
            if (await _end_helper(context, other, if_idle=True)).stage in _GONE:
                return Writes(commands.release_other(other.id))
    # One that has just begun to serve is busy with its first request.
    since = context.parts.clock.now() - PLACE_LIMIT
    is_starting = any(it.phase == commands.START or it.updated_at > since for it in candidates)
    limit = START_LIMIT if is_starting else PLACE_LIMIT
    if context.is_over_limit(limit) or not (candidates or context.unconnected()):
        raise StepFailed(fault)
    return await poll_again(fault.detail, is_urgent=True)


async def _release(context: StepContext) -> Outcome:
    return Done(release)


async def _start(context: StepContext) -> Outcome:
    """Have the vault offer the disks, and wait until the helper has scanned them."""
    if _must_leave(context):
        raise StepFailed(problem("interrupted", "the helper has lost its node", retryable=True))
    try:
        tokens = (await _offer(context)).tokens
        helper = await _poll(context, tokens) if tokens else HelperState(stage=Stage.WAITING)
    except Unavailable as error:
        if not context.is_over_limit(ANSWER_LIMIT):
            return await poll_again(str(error))
        # Its text names nodes and addresses, which a tenant's members must not see.
        log.warning("%s: %s", context.operation.id, error)
        why = "the vault or the helper's node is unavailable: the leader's log has the reason"
        raise StepFailed(replace(problem_of(error), detail=why)) from error
    if helper.stage is Stage.WORKING:
        return Done(unchanged)
    if helper.stage in _GONE or context.is_over_limit(START_LIMIT):
        await _fail(context, helper)
    await asyncio.sleep(0.1)
    return Waits("the helper is booting", has_paused=True)


async def _serve(context: StepContext) -> Outcome:
    """Wait until the helper has ended, or must leave its node."""
    if _must_leave(context):
        return Done(unchanged)
    with contextlib.suppress(Unavailable):  # The helper fails by itself without its vault.
        await _offer(context)
    with contextlib.suppress(Unavailable):
        helper = await _poll(context, {})
        if helper.stage is Stage.WORKING and _keeps_vm_waiting(context):
            helper = await _end_helper(context, context.operation, if_idle=True)
        if helper.stage is Stage.FAILED:
            await _fail(context, helper)
        if helper.stage is Stage.DONE:
            return Done(release)
    return await poll_again("the helper takes requests")


async def _dismiss(context: StepContext) -> Outcome:
    """End helper and offer. On a node that does not answer, the helper ends once it is idle."""
    operation, journal = context.operation, journal_of(context.operation)
    if journal.may_run and _is_reachable(context):
        try:
            await _end_helper(context, operation)
        except NovacronError as error:
            if not context.is_over_limit(ANSWER_LIMIT):
                return await poll_again(str(error))
    with contextlib.suppress(NovacronError):  # The offer expires.
        await ask_vault(
            context, vault_of(context, journal.target), EndJob(work=operation.id), Accepted
        )
    return Done(release)


BROWSING = Saga(
    kind=commands.BROWSE,
    steps=(
        # Guards against taking a VM's memory, and a node that the tenant may not use.
        Step(name=commands.PLACE, action=_place, undo=_release),
        Step(name=commands.START, action=_start, undo=_dismiss),
        Step(name=commands.SERVE, action=_serve, why="it only reads"),
        Step(name=commands.CLOSE, action=_dismiss, why="the undo of helper does the same"),
    ),
)


def _as_vm(context: StepContext) -> Vm:
    """Return the helper as the scheduler sees it: it may run where the backed-up VM may."""
    operation = context.operation
    spec = VmSpec(
        vcpus=1, memory_mib=HELPER_MEMORY_MIB, boot=BootSpec(kernel=KERNEL, initrd=HELPER_INITRD)
    )
    original = context.state.find(Vm, journal_of(operation).vm)
    if original is not None:
        placement = replace(original.spec.placement, affinity=(), anti_affinity=())
        spec = replace(spec, placement=placement)
    return Vm(
        id=operation.id,
        name="helper" if original is None else original.name,
        tenant=operation.tenant,
        labels={} if original is None else original.labels,
        created_at=operation.created_at,
        updated_at=operation.created_at,
        spec=spec,
        domain_name="",
        domain_uuid="",
    )


def _is_reachable(context: StepContext) -> bool:
    node = context.state.find(Node, journal_of(context.operation).node)
    return node is not None and node.state is NodeState.READY and not node.is_off


def _must_leave(context: StepContext) -> bool:
    state, journal = context.state, journal_of(context.operation)
    if journal.has_ended or not _is_reachable(context) or is_shut_down(state.cluster()):
        return True
    node = state.nodes[journal.node].record
    on_node = (state.operations[id_].record for id_ in state.operation_ids_on(node.id))
    is_emptied = node.maintenance is not None or any(other.kind == DRAIN for other in on_node)
    return is_emptied and node.cordoned  # Before that, it would be placed there again.


def _keeps_vm_waiting(context: StepContext) -> bool:
    """Return whether a VM that waits to start or migrate would fit without the node's helpers."""
    state = context.state
    sagas = (state.operations[saga_id].record for saga_id in state.saga_ids())
    moving = [
        op.target
        for op in sagas
        if isinstance(op.saga, MigrationJournal) and not op.saga.destination
    ]
    waiting = (*moving, *state.vm_ids_to_start(), *state.vm_ids_to_place())
    if (node := state.find(Node, journal_of(context.operation).node)) is None:
        return False
    for vm in filter(None, (state.find(Vm, vm_id) for vm_id in waiting[:WAITING_VMS_MAX])):
        request = request_of(vm)
        if (home := state.find(Node, vm.status.node or "")) is not None and home.is_off:
            request = restart_request(vm, home)
        elif home is not None and vm.status.migration is not None:
            request = move_request(vm, home)
        reasons = reasons_against(context.parts.capacity.current(), request, node.id)
        if lacks_helpers_memory(reasons, node):
            return True
    return False


async def _offer(context: StepContext) -> VaultJobState:
    """Start or poll the vault's offer. Raises Unavailable, StepFailed."""
    journal = journal_of(context.operation)
    request = OfferDisks(
        target=journal.target,
        vm=journal.vm,
        backup=journal.backup,
        work=context.operation.id,
        disks=journal.disks,
        expires=True,
    )
    job = await ask_vault(context, vault_of(context, journal.target), request, VaultJobState)
    if (fault := job.problem) is None:
        return job
    if fault.code == BackupDamaged.code:
        # The vault's remedy is for restores.
        fault = replace(
            fault, detail=f"{fault.detail.partition(': restore ')[0]}: {commands.REMEDY}"
        )
    raise Unavailable(fault.detail) if fault.retryable else StepFailed(fault)


async def _fail(context: StepContext, helper: HelperState) -> None:
    """Raise StepFailed. The vault is asked first: to a helper, damage is only an I/O error."""
    with contextlib.suppress(Unavailable):
        await _offer(context)
    raise StepFailed(helper.problem or problem("helper_failed", "the helper has not started"))


async def _poll(context: StepContext, tokens: dict[str, str]) -> HelperState:
    journal = journal_of(context.operation)
    vault = vault_of(context, journal.target)
    place = VaultPlace(name=vault.name, address=vault.address)
    order = RunHelper(work=context.operation.id, disks=journal.disks, vault=place, tokens=tokens)
    return await _ask(context, journal.node, order)


async def _end_helper(
    context: StepContext, owner: Operation, *, if_idle: bool = False
) -> HelperState:
    journal = journal_of(owner)
    if if_idle and owner.phase != commands.SERVE:
        return HelperState(stage=Stage.WAITING)  # Its agent may not know of it yet.
    order = EndHelper(work=owner.id, disks=len(journal.disks), if_idle=if_idle)
    return await _ask(context, journal.node, order)


async def _ask(context: StepContext, node_id: str, order: BrowseOrder) -> HelperState:
    query = Query(
        id=f"{context.operation.id}-{type(order).__name__}",
        kind=QueryKind.BROWSE,
        vm_id="",
        domain_name="",
        payload=pack(order),
    )
    return unpack(await ask_agent(context, node_id, query), HelperState)
