"""Serves a member: its join token, its membership, and the calls of its hub."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.crypto.encryption import available
from controlplane.crypto.tokens import digest, matches, new_secret
from controlplane.features.federation import copies
from controlplane.features.federation.commands.copies import ApplyDirectory, SealedFactor
from controlplane.features.federation.commands.membership import (
    NO_TOKEN,
    CreateCellToken,
    JoinHub,
    LeaveHub,
    NoteTrustedCas,
    SetCap,
    membership_of,
)
from controlplane.features.federation.join_token import LIFETIME, new_token_text
from controlplane.features.federation.services.labels import stranded_by
from controlplane.features.federation.services.owned_kinds import owned_kinds
from controlplane.features.federation.wire import (
    BatchResult,
    Cap,
    CellLabels,
    DirectoryBatch,
    JoinRequest,
    JoinResult,
    MembershipView,
    Offer,
    OfferRequest,
    StrandedVms,
    TenantMap,
    TrustedCas,
    directory_digest,
)
from controlplane.outbound.cells.ca_bundle import bundle_digest, certificates_in
from controlplane.outbound.cells.port import Endpoints
from controlplane.services.authentication import check_current, is_from_hub
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.hub_assertions import asserted_by, local_id
from controlplane.services.identity.second_factor import with_secret
from controlplane.services.roles import check_not_above
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import needs, open_to_everyone
from shared.errors import FieldError, Forbidden, Unauthenticated, Unavailable, ValidationFailed
from shared.records.federation import CELL_TOKEN, MEMBERSHIP, CellToken, Membership
from shared.records.identity import RANKS, WHOLE_CLUSTER, Role, Tenant, User
from shared.text.names import Name, Reference

# The token's record has them all.
SAME_MAX = 1000


class NewCellToken(Struct, frozen=True, kw_only=True):
    """``same`` names the tenants that are the same as the hub's of that name.

    ``endpoints`` are the URLs at which the hub reaches this cluster; by default its replicas'.
    """

    at_most: Cap = Cap.OPERATOR
    same: Annotated[tuple[Name, ...], Meta(max_length=SAME_MAX)] = ()
    endpoints: Endpoints | None = None


class CellTokenView(Struct, frozen=True, kw_only=True):
    token: str
    expires_at: datetime
    endpoints: tuple[str, ...]


class MembershipCache:
    """The hub asks every two seconds, and the answer takes a look at every copy."""

    version = -1
    view: MembershipView | None = None


class MembershipPatch(Struct, frozen=True, kw_only=True):
    at_most: Cap


@needs(Permission.CLUSTER_WRITE)
async def create_cell_token(
    context: Context, principal: Principal, new: NewCellToken
) -> CellTokenView:
    """Return the only copy of a token. Raises Forbidden, ValidationFailed, StateConflict."""
    _check_local(context, principal)
    check_not_above(principal, {WHOLE_CLUSTER: Role(new.at_most)})
    same = {name: context.state.id_by_name(Tenant, name) or "" for name in new.same}
    faults = tuple(
        FieldError(f"/same/{position}", "not_found", f"this cluster has no tenant {name!r}")
        for position, name in enumerate(new.same)
        if not same[name]
    )
    if faults:
        raise ValidationFailed(faults)
    available(context.encryptor, "the hub's accounts")
    if context.issuer is None:
        raise Unavailable("this replica does not have the cluster's CA: ask another one")
    urls = (context.consoles.url, *(replica.url for replica in context.replicas()))
    endpoints = new.endpoints or tuple(sorted({url.rstrip("/") for url in urls}))
    secret, expires_at = new_secret(), context.clock.now() + LIFETIME
    token = CellToken(
        id=CELL_TOKEN,
        sha256=digest(secret),
        at_most=Role(new.at_most),
        same=same,
        expires_at=expires_at,
    )
    await context.execute(CreateCellToken(token=token, by=principal.author))
    text = new_token_text(secret, endpoints, context.issuer.ca)
    return CellTokenView(token=str(text), expires_at=expires_at, endpoints=endpoints)


@open_to_everyone
async def show_offer(context: Context, request: OfferRequest) -> Offer:
    """Return what a token offers, without using it up. Raises Unauthenticated, Unavailable."""
    state = context.state
    token, cluster = state.find(CellToken, CELL_TOKEN), state.cluster()
    is_valid = token is not None and token.expires_at > context.clock.now()
    if token is None or cluster is None or not (is_valid and matches(request.secret, token.sha256)):
        check_current(context)
        raise Unauthenticated(NO_TOKEN)
    unlabelled = CellLabels(name=cluster.cell_name, labels={})
    needs_labels = cluster.cell_labels and (await stranded_by(context, unlabelled)).count
    return Offer(
        needed_labels=cluster.cell_labels if needs_labels else {},
        release=context.version,
        cell_id=cluster.cell,
        at_most=Cap(token.at_most),
        same=tuple(token.same),
        tenants=tuple(stored.record.name for stored in state.all_of(Tenant)),
        users=tuple(stored.record.name for stored in state.all_of(User)),
    )


@open_to_everyone
async def join_hub(context: Context, principal: Principal, request: JoinRequest) -> JoinResult:
    """Become a member. Raises Unauthenticated, StateConflict, and what committing raises."""
    known = context.state.find(Membership, MEMBERSHIP)
    if known is None or known.cell != request.cell:
        # A stranger's request does not reach the leader.
        await show_offer(context, request)
    membership = Membership(
        id=MEMBERSHIP,
        cell=request.cell,
        name=request.name,
        labels=request.labels,
        hub_cell_id=request.hub_cell_id,
        hub_name=request.hub_name,
        public=bytes.fromhex(request.public),
        at_most=Role.VIEWER,
        created_at=context.clock.now(),
    )
    by = replace(principal.author, principal=f"hub {request.hub_name}")
    await context.execute(JoinHub(sha256=digest(request.secret), membership=membership, by=by))
    return JoinResult(release=context.version)


@needs(Permission.CLUSTER_READ)
async def show_membership(context: Context, principal: Principal) -> MembershipView:
    """Return this cluster's membership. Raises StateConflict."""
    return await membership_view(context)


async def membership_view(context: Context, _: str = MEMBERSHIP) -> MembershipView:
    membership = membership_of(context.state)
    ca = "" if context.issuer is None else context.issuer.ca.decode()
    is_pending = len(certificates_in(ca)) > 1 and bundle_digest(ca) != membership.trusted_cas
    return replace(_cached_view(context, membership), ca=ca, ca_pending=is_pending)


def _cached_view(context: Context, membership: Membership) -> MembershipView:
    cache = context.ports[MembershipCache]
    if cache.view is not None and cache.version == context.state.identity_version:
        return cache.view
    view = view_from(
        MembershipView,
        membership,
        at_most=Cap(membership.at_most),
        release=context.version,
        digest="",
        ca="",
        ca_pending=False,
        withheld=copies.withheld(context.state),
    )
    cache.view = replace(view, digest=directory_digest(copies.inventory(context.state), view))
    cache.version = context.state.identity_version
    return cache.view


@needs(Permission.CLUSTER_WRITE)
async def change_membership(
    context: Context, principal: Principal, patch: MembershipPatch
) -> MembershipView:
    """Change the cap. Raises Forbidden, StateConflict."""
    _check_local(context, principal)
    cap, membership = Role(patch.at_most), context.state.find(Membership, MEMBERSHIP)
    if membership is not None and RANKS.index(cap) > RANKS.index(membership.at_most):
        check_not_above(principal, {WHOLE_CLUSTER: cap})
    await context.execute(SetCap(at_most=cap, by=principal.author))
    return await membership_view(context)


@needs(Permission.CLUSTER_WRITE)
async def leave_hub(context: Context, principal: Principal) -> MembershipView:
    """Leave without asking the hub. Raises Forbidden, StateConflict."""
    _check_local(context, principal)
    return await _leave(context, principal)


@needs(Permission.CLUSTER_READ)
async def release_cell(context: Context, principal: Principal) -> MembershipView:
    """Leave because the hub says so. Raises Forbidden."""
    _check_hub(principal)
    return await _leave(context, principal)


class TenantMapQuery(Struct, frozen=True, kw_only=True):
    """``owned_by``: the hub's id of a tenant; also return what that tenant owns here."""

    owned_by: Reference | None = None


@needs(Permission.CLUSTER_READ)
async def show_tenant_map(
    context: Context, principal: Principal, query: TenantMapQuery
) -> TenantMap:
    """Return the tenants in which roles from the hub count."""
    tenants = [stored.record for stored in context.state.all_of(Tenant)]
    # Also a tenant that the hub does not share now.
    owners = {tenant.id for tenant in tenants if tenant.hub_id == query.owned_by}
    return TenantMap(
        names={tenant.id: tenant.name for tenant in tenants},
        tenants={
            tenant.id: tenant.hub_id
            for tenant in tenants
            if copies.local_place(context.state, tenant.hub_id) == tenant.id
        },
        owned=None if query.owned_by is None else owned_kinds(context.state, owners),
    )


@needs(Permission.CLUSTER_READ)
async def take_directory(
    context: Context, principal: Principal, batch: DirectoryBatch
) -> BatchResult:
    """Apply a batch of the hub's directory. Raises Forbidden, NotMember, StateConflict."""
    _check_hub(principal)
    factors = {}
    for entry in (entry for entry in batch.entries if entry.secret):
        user_id = local_id(context.state, entry.id) or context.new_id("user")
        totp = with_secret(context.encryptor, user_id, None, entry.secret)
        factors[entry.id] = SealedFactor(user_id, replace(totp, confirmed=True))
    command = ApplyDirectory(
        cell=asserted_by(context.state, principal.credential)[0].cell,
        batch=replace(batch, entries=tuple(replace(entry, secret="") for entry in batch.entries)),
        factors=factors,
        by=principal.author,
    )
    applied = int(await context.execute(command))
    is_empty, cluster = not batch.entries and not batch.withdrawn, context.state.cluster()
    return BatchResult(
        applied=applied,
        inventory=copies.inventory(context.state) if is_empty else {},
        takes_certain=cluster is not None and cluster.schema_level >= REVIEW_LEVEL,
    )


@needs(Permission.CLUSTER_READ)
async def check_labels(context: Context, principal: Principal, wanted: CellLabels) -> StrandedVms:
    """Return the VMs that a change at the hub would strand. Raises Forbidden."""
    _check_hub(principal)
    return await stranded_by(context, wanted)


@needs(Permission.CLUSTER_READ)
async def confirm_ca(context: Context, principal: Principal, trusted: TrustedCas) -> MembershipView:
    """Record which CAs the hub trusts. Raises Forbidden, UpgradeUnfinished."""
    _check_hub(principal)
    await context.execute(NoteTrustedCas(digest=bundle_digest(trusted.ca), by=principal.author))
    return await membership_view(context)


async def _leave(context: Context, principal: Principal) -> MembershipView:
    before = await membership_view(context)
    await context.execute(LeaveHub(by=principal.author))
    return replace(before, leaving=True)


def _check_local(context: Context, principal: Principal) -> None:
    if is_from_hub(context.state, principal):
        raise Forbidden(
            "only this cell's own administrators decide about its membership, not accounts from "
            "the hub"
        )


def _check_hub(principal: Principal) -> None:
    if not principal.asserted or principal.account:
        raise Forbidden("only this cluster's hub may send this request")
