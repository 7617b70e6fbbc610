"""Serves VMs: list, get, create, change, start and stop, delete."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Callable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.vm.file_merges import MergeFiles
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.commands.vm.vms import CreateVm
from controlplane.crypto.encryption import available
from controlplane.services.clouds import CloudVms, action_command
from controlplane.services.context import Context, Permission, Principal, Scope
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.pages import check_whole_limit, records, walk
from controlplane.services.placement.lost_disks import check_disks_remain
from controlplane.services.revisions import catch_up_with_leader, epoch_of
from controlplane.services.schemas.requests import NewVm, VmQuery
from controlplane.services.schemas.rows import VmRowList
from controlplane.services.schemas.views import (
    OperationView,
    VmList,
    VmView,
)
from controlplane.services.schemas.vm_uses import wanted_uses
from controlplane.services.scope import (
    authorize,
    find_any_vm,
    find_node,
    find_vm,
    needs,
    scope_fingerprint,
)
from controlplane.services.selection import carries
from controlplane.services.spec.cloud_init import encrypted_seed
from controlplane.services.spec.growth import check_growth
from controlplane.services.spec.requested_addresses import trusted_overlays
from controlplane.services.spec.validation import check_new_vm
from controlplane.services.spec.vm_changes import change_command, check_change
from controlplane.services.vm.view_cache import rows_of, view_of, views_of
from controlplane.state.cluster_state import ClusterState, RecordsAt, Versioned
from shared.derived.states import VmAction, vm_phase
from shared.derived.vm_properties import is_deleted
from shared.errors import DeletedSince
from shared.model import Vm

# Records read before other tasks run: about 3 ms.
SCAN_STEP = 2000
# The ids of a tenant are sorted if it owns at most this part of all VMs: one in eight.
SORTED_PART = 8


class _Page(Struct, frozen=True):
    """The VMs of one page of a list, all as at ``revision``."""

    vms: list[Versioned[Vm]]
    next_cursor: str | None
    revision: str


class VmReadQuery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``latest``: answer with every acknowledged write, or with 503 without a leader."""

    latest: bool = False


_ANY_STATE = VmReadQuery()


@needs(Permission.VMS_READ)
async def get_vm(
    context: Context, principal: Principal, reference: str, query: VmReadQuery = _ANY_STATE
) -> VmView:
    """Return one VM. Raises Forbidden, NotFound, Unavailable."""
    if query.latest:
        await catch_up_with_leader(context)
    state = context.state
    return view_of(state, find_any_vm(context, principal, reference), epoch_of(state))


@needs(Permission.VMS_READ)
async def list_vms(context: Context, principal: Principal, query: VmQuery) -> VmList:
    """Return a page of the VMs that matched every filter at the first request, oldest first.

    Raises Forbidden, also for a filter by node without nodes:read; ValidationFailed, CursorExpired,
    Unavailable; NotFound if a filter names an unknown node, network, pool, security group or image.
    """
    check_whole_limit(query.limit)
    page = await _page(context, principal, query)
    items = views_of(context.state, page.vms, epoch_of(context.state))
    return VmList(items=items, next_cursor=page.next_cursor, revision=page.revision)


@needs(Permission.VMS_READ)
async def list_vm_rows(context: Context, principal: Principal, query: VmQuery) -> VmRowList:
    """Return the page of ``list_vms`` in rows. Raises the same."""
    page = await _page(context, principal, query)
    items = rows_of(context.state, page.vms, epoch_of(context.state))
    return VmRowList(items=items, next_cursor=page.next_cursor, revision=page.revision)


async def _page(context: Context, principal: Principal, query: VmQuery) -> _Page:
    state = context.state
    if query.node is not None:
        authorize(principal, Permission.NODES_READ)
    filters = (scope_fingerprint(principal), query.label, query.node, query.phase, query.name)
    uses = wanted_uses(query)
    here = walk(state, query.cursor, *filters, *uses.items())
    node_id = None if query.node is None else find_node(context, query.node).record.id
    then = records(state, Vm, here.at)
    ids = _candidate_ids(context, principal, query, node_id, then)
    start = 0 if here.last is None else bisect_right(ids, here.last)
    page: list[Versioned[Vm]] = []
    more: str | None = None
    matches, find, limit = _matcher(principal, query, node_id), then.finder(), query.limit
    if uses:
        from controlplane.services.vm.use_filters import check_names, uses_all  # on first use

        if here.last is None:
            await check_names(state, principal, uses)
            find = records(state, Vm, here.at).finder()
    for position in range(start, len(ids)):
        if position % SCAN_STEP == SCAN_STEP - 1:
            await asyncio.sleep(0)
            find = records(state, Vm, here.at).finder()
        versioned = find(ids[position])
        if versioned is None or not matches(versioned.record):
            continue
        if uses and not uses_all(state, versioned.record, uses):
            continue
        if len(page) == limit:
            more = here.cursor(page[-1].record.id)
            break
        page.append(versioned)
    return _Page(page, more, str(here.at))


@needs(Permission.VMS_WRITE)
async def create_vm(context: Context, principal: Principal, new: NewVm) -> OperationView:
    """Create a VM; the operation succeeds when the VM runs.

    Raises Forbidden, ValidationFailed, NameTaken, StoreFull, Unavailable, what committing raises.
    """
    if new.cloud is not None:
        creation = context.ports[CloudVms].creation(context, principal, new)
        return await start_operation(context, creation)
    check_new_vm(context.state, principal.scope.tenant, new, by=principal)
    if new.spec.hardware.tpm:
        available(context.encryptor, "TPM states")
    check_capacity(context)
    command = CreateVm(
        name=new.name,
        tenant=principal.scope.tenant,
        description=new.description,
        labels=new.labels,
        spec=new.spec,
        by=principal.author,
        flavor=None if new.flavor is None else new.flavor.id,
        template=None if new.template is None else new.template.id,
        expiry=new.expiry,
        seed=encrypted_seed(context, principal, new),
        overlays=trusted_overlays(context.state, principal.scope.tenant, new.spec.nics),
    )
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def change_vm(
    context: Context, principal: Principal, reference: str, patch: VmPatch
) -> VmView:
    """Change a VM's mutable fields and return the VM.

    Raises Forbidden, NotFound, NameTaken, StateConflict, ValidationFailed, what committing raises;
    DeletedSince if the VM was changed but has been deleted since.
    """
    vm = find_any_vm(context, principal, reference).record
    check_change(context, principal, vm, patch)
    await check_growth(context, principal, vm, patch)
    # A repeated request returns the VM of the first one, which may be an earlier VM of that name.
    changed_id = await context.execute(change_command(context, principal, vm, patch))
    return changed(context, changed_id, vm)


@needs(Permission.VMS_WRITE)
async def act_on_vm(
    context: Context,
    principal: Principal,
    reference: str,
    action: VmAction,
    deadline_s: float = 60.0,
    *,
    discard_memory: bool = False,
) -> OperationView:
    """Start a power action. Raises Forbidden, NotFound, StateConflict, what committing raises."""
    vm = find_any_vm(context, principal, reference).record
    command = action_command(
        context, principal, vm, action, deadline_s, discard_memory=discard_memory
    )
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def merge_files(context: Context, principal: Principal, reference: str) -> OperationView:
    """Start merging files of other tools over a VM's disks.

    Raises Forbidden, NotFound, StateConflict, what committing raises.
    """
    vm_id = find_vm(context, principal, reference).record.id
    return await start_operation(context, MergeFiles(vm_id=vm_id, by=principal.author))


@needs(Permission.VMS_WRITE)
async def delete_vm(
    context: Context, principal: Principal, reference: str, *, purge: bool = False
) -> OperationView:
    """Start deleting a VM. Raises Forbidden, NotFound, StateConflict, what committing raises."""
    vm = find_any_vm(context, principal, reference).record
    command = action_command(context, principal, vm, VmAction.DELETE, purge=purge)
    if not purge:
        await check_disks_remain(context, vm)
    return await start_operation(context, command)


def changed(context: Context, vm_id: str, before: Vm | None = None) -> VmView:
    """Return a VM after a change, with the live change begun since ``before``.

    Raises DeletedSince.
    """
    versioned = context.state.vms.get(vm_id)
    if versioned is None or is_deleted(versioned.record):
        raise DeletedSince(f"{vm_id} was changed, but has been deleted since")
    shown, change = view(context, versioned, epoch_of(context.state)), versioned.record.live_change
    if before is None or change is None:
        return shown
    is_new = before.live_change is None or before.live_change.number < change.number
    return replace(shown, live_change=change.operation) if is_new else shown


def _candidate_ids(
    context: Context,
    principal: Principal,
    query: VmQuery,
    node_id: str | None,
    then: RecordsAt[Vm],
) -> Sequence[str]:
    """Return sorted ids that include every match, from the narrowest index.

    The indexes show the present, so records that have changed since are added.
    """
    state = context.state
    if query.name is not None and not principal.scope.every:
        vm_id = state.vm_id_by_name(principal.scope.tenant, query.name)
        return sorted({*then.before, *(() if vm_id is None else (vm_id,))})
    if node_id is not None:
        return sorted({*then.before, *state.vm_ids_on(node_id)})
    return ids_in_scope(state, principal.scope, then)


def ids_in_scope(state: ClusterState, scope: Scope, then: RecordsAt[Vm]) -> Sequence[str]:
    """Return sorted ids that include every VM of the scope at a revision.

    The order of all ids is known already, and sorting those of one tenant costs time. So that is
    only done for a tenant that owns few of the VMs.
    """
    own = state.vm_ids_of(scope.tenant)
    if scope.every or len(own) * SORTED_PART > len(state.vms):
        return then.ids()
    return sorted({*then.before, *own})


def _matcher(principal: Principal, query: VmQuery, node_id: str | None) -> Callable[[Vm], bool]:
    if query.label or (query.name, query.phase, node_id) != (None, None, None):
        return lambda vm: _matches(vm, principal, query, node_id)
    every, tenant = principal.scope.every, principal.scope.tenant
    return lambda vm: (every or vm.tenant == tenant) and not (vm.deleting and is_deleted(vm))


def _matches(vm: Vm, principal: Principal, query: VmQuery, node_id: str | None) -> bool:
    is_seen = principal.scope.shows(vm.tenant) and not is_deleted(vm)
    if not is_seen or (query.label and not carries(vm.labels, query.label)):
        return False
    if query.name not in (None, vm.name) or node_id not in (None, vm.status.node):
        return False
    return query.phase is None or vm_phase(vm) is query.phase


def view(context: Context, versioned: Versioned[Vm], epoch: int) -> VmView:
    return view_of(context.state, versioned, epoch)
