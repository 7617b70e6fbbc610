"""Declares and checks permissions, and finds the object that a path names.

An object of another tenant is "not found"; "forbidden" would reveal that it exists.
"""

from __future__ import annotations

import functools
import shlex
from collections.abc import Callable, Sequence
from typing import Any, NewType, TypeVar, cast

from controlplane.commands.deleted.keeping import why_final
from controlplane.commands.standby_series import why_copies_stay
from controlplane.ports.stored_disks import unseen_files
from controlplane.services.context import EVERY_TENANT, Context, Permission, Principal
from controlplane.services.other_tenants import other_tenants_hint
from controlplane.state.cluster_state import ClusterState, Versioned
from controlplane.store.history_filter import Owners
from shared.derived.states import check_local
from shared.derived.vm_properties import is_deleted
from shared.errors import Forbidden, NotFound
from shared.model import Node, Record, Vm
from shared.records.images import Image
from shared.records.volumes import Volume

R = TypeVar("R", bound=Record)
UseCase = TypeVar("UseCase", bound=Callable[..., Any])
# The text of a request's tenant header, for a use case that resolves it in several cells.
AskedTenant = NewType("AskedTenant", str)

# The attribute of a use case that holds its permission.
_DECLARED = "permission"

# A path may hold kilobytes; an error message repeats only its beginning.
_SHOWN_MAX = 80
# Matches no object: names and ids begin with a letter or digit.
_NOTHING = "-"
# Four times as many as one request can name; each is a parameter of one SQL query.
_FOLLOWED_MAX = 64


def authorize(
    principal: Principal, permission: Permission, other: Permission | None = None
) -> None:
    """Raise Forbidden unless the principal holds the permission, or the ``other`` one."""
    if permission not in principal.permissions and other not in principal.permissions:
        either = permission.value if other is None else f"{permission.value} or {other.value}"
        if principal.plan_only:
            either += " with this plan-only API key"
        elif principal.scope.limit:
            either += " with this API key or trust, which is limited to one tenant"
        raise Forbidden(f"{principal.name} does not have the permission {either}")


def authorize_purge(context: Context, principal: Principal, item: Vm | Volume) -> None:
    """Raise Forbidden if a purge would end an undelete that the principal may not prevent.

    Whoever may delete may purge what a deletion would not keep.
    """
    state = context.state
    if Permission.VMS_PURGE in principal.permissions or why_final(state, item):
        return
    remedy = f"delete {item.name!r} without --purge, or ask an administrator of its tenant"
    if isinstance(item, Vm):
        series = state.standby_series_of(item.id)
        if why_copies_stay(item, series) or unseen_files(item, series):
            remedy = (
                f"an administrator must purge {item.name!r}. It has standby copies, so a deletion "
                "without --purge works only while its node finds its disks"
            )
    raise Forbidden(
        f"{principal.name} does not have the permission {Permission.VMS_PURGE.value}: {remedy}"
    )


def needs(*permissions: Permission) -> Callable[[UseCase], UseCase]:
    """Declare what a principal must hold to run a use case; otherwise it raises Forbidden.

    The first permission is that of the use case's route, and of the API keys that may call it.
    """
    needed = frozenset(permissions)

    def declare(use_case: UseCase) -> UseCase:
        @functools.wraps(use_case)
        def checked(context: Context, principal: Principal, *args: Any, **kwargs: Any) -> Any:
            if not needed <= principal.permissions:
                for permission in permissions:
                    authorize(principal, permission)
            return use_case(context, principal, *args, **kwargs)

        vars(checked)[_DECLARED] = permissions[0]
        return cast(UseCase, checked)

    return declare


def needs_either(permission: Permission, other: Permission) -> Callable[[UseCase], UseCase]:
    """Declare that a use case needs one of two permissions, and checks what ``other`` allows."""

    def declare(use_case: UseCase) -> UseCase:
        @functools.wraps(use_case)
        def checked(context: Context, principal: Principal, *args: Any, **kwargs: Any) -> Any:
            authorize(principal, permission, other)
            return use_case(context, principal, *args, **kwargs)

        vars(checked)[_DECLARED] = permission
        return cast(UseCase, checked)

    return declare


def open_to_everyone(use_case: UseCase) -> UseCase:
    """Declare that a use case needs no permission, such as a login."""
    vars(use_case)[_DECLARED] = None
    return use_case


def permission_of(use_case: Callable[..., Any]) -> Permission | None:
    """Return the permission that a use case needs; None if it is open to everyone."""
    declared = vars(use_case)
    assert _DECLARED in declared, f"{use_case} has neither @needs(…) nor @open_to_everyone"
    permission: Permission | None = declared[_DECLARED]
    return permission


def owners_seen(principal: Principal) -> Owners:
    """Return whose events, audit records and operations the principal may see."""
    scope = principal.scope
    return Owners(None if scope.every else (scope.tenant,), cell=principal.sees_cell)


def scope_fingerprint(principal: Principal) -> str:
    """Return what tells the principal's scope from others in the fingerprint of a cursor.

    For one tenant it is the same as in release 0.4: lists go on while replicas are upgraded.
    """
    return EVERY_TENANT if principal.scope.every else principal.scope.tenant


def find_named(
    context: Context, kind: type[R], word: str, reference: str, tenant: str = ""
) -> Versioned[R]:
    """Return the record with this id or name; ``word`` is its kind in messages. Raises NotFound."""
    versioned = context.state.get_named(kind, reference, tenant)
    if versioned is None:
        raise NotFound(f"there is no {word} {shown(reference)}")
    return versioned


def find_vm(context: Context, principal: Principal, reference: str) -> Versioned[Vm]:
    """Return a VM like ``find_any_vm``. Raises UnsupportedAtCloud for one at a cloud."""
    found = find_any_vm(context, principal, reference)
    check_local(found.record)
    return found


def find_any_vm(context: Context, principal: Principal, reference: str) -> Versioned[Vm]:
    """Return the VM with this id or name in the principal's scope. Raises NotFound.

    In the scope of all tenants an id finds every VM, and a name those of one tenant.
    """
    stored = context.state.get(Vm, reference) if principal.scope.every else None
    try:
        found = stored or find_named(context, Vm, "VM", reference, principal.scope.tenant)
    except NotFound as error:
        if hint := other_tenants_hint(context, principal, Vm, reference, Permission.VMS_READ):
            raise NotFound(f"{error}{hint}") from None
        if Permission.NODES_READ in principal.permissions:
            _check_not_foreign(context.state, reference)
        raise
    if is_deleted(found.record):
        raise NotFound(f"VM {shown(reference)} was deleted")
    return found


def _check_not_foreign(state: ClusterState, name: str) -> None:
    """Raise NotFound with a remedy if a node has a domain of this name that is no VM."""
    for stored in state.nodes.values():
        node = stored.record
        if name in node.foreign_domains and name in strangers(state, node):
            raise NotFound(
                f"there is no VM {shown(name)}, but {node.name} has a domain of that name: adopt "
                f"it first (novacron node adopt {node.name} {shlex.quote(name)})"
            )


def strangers(state: ClusterState, node: Node) -> tuple[str, ...]:
    """Return the foreign domains without a VM; agents also report watched domains as foreign."""
    if not node.foreign_domains:
        return ()
    vms = (state.vms[vm_id].record for vm_id in state.vm_ids_on(node.id))
    adopted = {vm.domain_name for vm in vms if vm.adoption is not None}
    return tuple(name for name in node.foreign_domains if name not in adopted)


def find_node(context: Context, reference: str) -> Versioned[Node]:
    """Return the node with this id or name; nodes are cluster-scoped. Raises NotFound."""
    return find_named(context, Node, "node", reference)


def object_ids(
    context: Context, principal: Principal, references: Sequence[str]
) -> tuple[str, ...]:
    """Return the ids of present objects given by id or name, and all other references as they are.

    Entries about deleted objects are found by the names in them.

    Each id is short ASCII, since cursors hold them. Clients can read cursors, so the id of a node
    is only for principals who may see nodes.
    """
    state, tenant = context.state, principal.scope.tenant
    return tuple(
        state.vm_id_by_name(tenant, reference)
        or (state.node_id_by_name(reference) if principal.sees_cell else None)
        or state.id_by_name(Image, reference, tenant)
        or (reference if reference.isascii() else _NOTHING)
        for reference in references
    )


class FollowedObjects:
    """The objects that a follower of events has named; a name keeps its earlier ids.

    So the follower sees an object's deletion, and also the next object with the same name.
    """

    def __init__(self, context: Context, principal: Principal, references: Sequence[str]) -> None:
        self._context = context
        self._principal = principal
        self._references = references
        self._ids: dict[str, None] = {}

    def ids(self) -> tuple[str, ...]:
        """Return all ids that the names have had since the start; empty if no names were given."""
        now = object_ids(self._context, self._principal, self._references)
        if not self._ids.keys() >= set(now):
            newest = (*(each for each in self._ids if each not in now), *now)
            self._ids = dict.fromkeys(newest[-_FOLLOWED_MAX:])
        return tuple(self._ids)


def shown(text: str) -> str:
    """Return a user's text in quotes, cut to a length that fits a message."""
    return repr(text if len(text) <= _SHOWN_MAX else text[:_SHOWN_MAX] + "…")
