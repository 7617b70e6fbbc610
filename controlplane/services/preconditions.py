"""Carries out writes once: a request with a known idempotency key is answered as the first one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.settings import SETTINGS
from controlplane.commands.preconditions import (
    Expected,
    RequestKey,
    check_same,
    is_retained,
)
from controlplane.commands.resources.image_catalog import CATALOG
from controlplane.commands.resources.shares import SHARED
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from controlplane.services.cluster import cluster, settings
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context, Principal
from controlplane.services.extensions import Extensions
from controlplane.services.history.operations import any_operation, narrowed_operation
from controlplane.services.identity import shares
from controlplane.services.node.admission import admission_view
from controlplane.services.node.nodes import node_view
from controlplane.services.resources.image_catalog import catalog_view
from controlplane.services.resources.named_resources import item_after, narrowed
from controlplane.services.revisions import catch_up_with_leader
from controlplane.services.schemas.views import operation_view
from controlplane.services.scope import find_node
from controlplane.services.vm import vms
from shared.errors import (
    DeletedSince,
    NotFound,
    StateConflict,
    UpgradeBlocked,
    UpgradeUnfinished,
    ValidationFailed,
)
from shared.model import DEFAULT_TENANT

# Prefixes of ids that are the results of requests; a VM's creation results in an operation.
NODE_ID_PREFIX = "node-"
# Of requests that delete a session, an API key or a backup.
GONE_ID_PREFIXES = ("session-", "key-", "backup-")

UseCase = Callable[[Context], Awaitable[object]]


async def carry_out(
    context: Context,
    principal: Principal,
    key: RequestKey | None,
    expected: Callable[[], Expected | None],
    use_case: UseCase,
) -> tuple[object, bool]:
    """Return a write's result, and whether an earlier request with the same key had made it.

    Use cases look names up in this replica's memory, which on a follower lags behind the leader's,
    more so during a takeover. A write that fails because an object is missing there is retried once
    after a read barrier; so the use case is passed as a function.
    """
    for is_last in (False, True):
        if key is not None and (known := await _answer_again(context, principal, key)) is not None:
            return known, True
        write: ConditionalWrite | None = None
        try:
            write = ConditionalWrite(context, key, expected())
            return await use_case(replace(context, execute=write)), write.replayed
        except (NotFound, ValidationFailed, UpgradeBlocked, UpgradeUnfinished):
            if is_last or (write is not None and write.done):
                raise
        await catch_up_with_leader(context)
    raise AssertionError("the last attempt returns or raises")


def is_upgraded(context: Context) -> bool:
    """Return whether no replica of the previous release can answer a repeated request."""
    return has_level(context.state, HARDWARE_LEVEL)


async def _answer_again(context: Context, principal: Principal, key: RequestKey) -> Struct | None:
    """Return the result of an earlier request with this key; None if there was none.

    Runs before the use case, which could not find an object that the first request deleted. Raises
    IdempotencyKeyReused; DeletedSince if the changed VM is gone, NotFound if the operation is too
    old for this replica.
    """
    stored = context.state.idempotency.get(key.id)
    if stored is None or not is_retained(context.state, stored.record, context.clock.now()):
        return None
    check_same(stored.record, key)
    return await _shown(context, principal, stored.record.result)


async def _shown(context: Context, principal: Principal, result: str) -> Struct:
    state, extensions = context.state, context.ports[Extensions]
    if result.rpartition("-")[0] == "vm":
        return vms.changed(context, result)
    for repeated in extensions.results:
        if result.startswith(repeated.prefixes):
            return await repeated.response(context, result)
    if result in state.nodes:
        return node_view(state, find_node(context, result))
    if result.startswith(NODE_ID_PREFIX):
        raise DeletedSince(
            f"the request succeeded earlier, but node {result} has been removed since"
        )
    for kind in extensions.kinds.values():
        if result.startswith(f"{kind.name}-") or (kind.name, result) == ("tenant", DEFAULT_TENANT):
            item: Struct = narrowed(context, principal, kind, item_after(context, kind, result))
            return item
    if result in state.join_tokens:
        raise StateConflict(
            f"an earlier identical request created join token {result}, whose secret is shown "
            "only once: withdraw it, and create a new one"
        )
    if result in state.api_keys:
        raise StateConflict(
            f"an earlier identical request created API key {result}, whose token is shown only "
            "once: delete it, and create a new one"
        )
    if result.startswith(GONE_ID_PREFIXES):
        raise DeletedSince(f"the request succeeded earlier: {result} has been deleted")
    if result in state.admissions:
        return admission_view(state.admissions[result].record)
    if result.startswith(SHARED):
        return shares.share_after(context, result)
    if result == CATALOG:
        return catalog_view(context)
    if result == SETTINGS:
        return await settings.get_settings(context, principal)
    if result in state.clusters:
        return await cluster.show_cluster(context, principal)
    operation = await any_operation(context, result)
    if operation is None:
        raise NotFound(
            f"the request succeeded earlier as {result}, but this replica has no record of that"
        )
    return narrowed_operation(principal, operation_view(operation))
