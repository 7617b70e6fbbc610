"""Admits nodes: join tokens, enrolment, approval, renewal, revocation."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from msgspec.structs import asdict

from controlplane.commands.node.admission import (
    APPROVED,
    ApproveNode,
    Enrol,
    MakeJoinToken,
    RenewCertificate,
    RevokeNode,
    WithdrawJoinToken,
    refusal_of,
    serial_and_enrolment,
)
from controlplane.crypto import tokens
from controlplane.crypto.issuer import CertificateIssuer, NodePlan
from controlplane.services.context import Context, Permission, Principal, write_permission
from controlplane.services.pages import cut, records, walk
from controlplane.services.schemas.node_views import (
    AdmissionList,
    AdmissionView,
    EnrolmentView,
    JoinTokenList,
    JoinTokenView,
    NewJoinTokenView,
)
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import Enrolment, NewJoinToken, PageQuery, RevokeOrder
from controlplane.services.scope import authorize, needs, open_to_everyone, shown
from controlplane.services.spec.validation import check_name, name_faults
from shared.errors import (
    FieldError,
    Forbidden,
    NotFound,
    Unauthenticated,
    Unavailable,
    ValidationFailed,
)
from shared.model import Record
from shared.records.admission import Admission, Issued, JoinToken, Renewal
from shared.records.backups import Vault
from shared.text.join_token import JoinTokenText, parse_join_token
from shared.text.machine_addresses import address_fault

R = TypeVar("R", bound=Record)


@needs(Permission.NODES_WRITE)
async def make_join_token(
    context: Context, principal: Principal, order: NewJoinToken
) -> NewJoinTokenView:
    """Create a join token and return its only copy. Raises Forbidden, Unavailable, Conflict."""
    if order.vault is not None:
        authorize(principal, write_permission(Vault))
        _check_for_vault(order)
    issuer = issuer_of(context)
    secret = tokens.new_secret()
    text = JoinTokenText(context.new_id("join"), secret, issuer.ca_sha256)
    await context.execute(
        MakeJoinToken(
            id=text.id,
            sha256=tokens.digest(secret),
            nodes=order.nodes,
            vault=order.vault or "",
            needs_approval=order.needs_approval,
            lifetime_s=order.lifetime_s,
            by=principal.author,
        )
    )
    stored = context.state.join_tokens.get(text.id)
    if stored is None:
        raise NotFound(f"join token {text.id} was withdrawn before this request")
    return NewJoinTokenView(**asdict(_token_view(stored.record)), token=str(text))


@needs(Permission.NODES_READ)
async def list_join_tokens(
    context: Context, principal: Principal, query: PageQuery
) -> JoinTokenList:
    """Return a page of the valid tokens and those that ended in the last day, oldest first.

    Raises Forbidden, ValidationFailed, CursorExpired, Unavailable.
    """
    page, next_cursor, revision = _page(context, JoinToken, query)
    items = tuple(map(_token_view, page))
    return JoinTokenList(items=items, next_cursor=next_cursor, revision=revision)


@needs(Permission.NODES_WRITE)
async def withdraw_join_token(
    context: Context, principal: Principal, token_id: str
) -> JoinTokenView:
    """Withdraw a join token, so that nothing can join with it. Raises Forbidden, NotFound."""
    stored = context.state.join_tokens.get(token_id)
    if stored is None:
        raise NotFound(f"there is no join token {shown(token_id)}")
    await context.execute(WithdrawJoinToken(id=token_id, by=principal.author))
    return _token_view(stored.record)


@open_to_everyone
async def enrol(context: Context, enrolment: Enrolment) -> EnrolmentView:
    """Admit a node that has a join token, and return its certificates once it is approved.

    Raises Unauthenticated, Forbidden, Conflict, ValidationFailed, Unavailable.
    """
    issuer = issuer_of(context)
    check_name(enrolment.name)
    if (reason := address_fault(enrolment.address)) is not None:
        raise ValidationFailed((FieldError("/address", "bad_format", reason),))
    token = parse_join_token(enrolment.token)
    stored = context.state.join_tokens.get(token.id)
    # Requests without a valid secret are refused here, so that they cost the leader nothing.
    if stored is None or not tokens.matches(token.secret, stored.record.sha256):
        raise Unauthenticated(
            "the join token is unknown or was withdrawn: create a new one (novacron node "
            "join-token)"
        )
    plan = issuer.plan(enrolment.keys())
    outcome = await context.execute(
        Enrol(
            token_id=token.id,
            name=enrolment.name,
            address=enrolment.address,
            key_sha256=plan.key_sha256,
            serial=plan.serial_text,
            expires_at=plan.expires_at,
            boot_id=enrolment.boot_id,
            generations=enrolment.generations,
        )
    )
    if outcome != APPROVED:
        return EnrolmentView(approved=False, certificates=None)
    return EnrolmentView(approved=True, certificates=_issue(context, enrolment.name, plan))


async def renew(context: Context, name: str, serial: str, renewal: Renewal) -> Issued:
    """Issue new certificates to a node that shows a valid one.

    Raises Unauthenticated, ValidationFailed, Unavailable; Forbidden for an unknown node, Conflict
    for a machine that is not the node's.
    """
    issuer = issuer_of(context)
    plan = issuer.plan(renewal)
    known = context.state.admissions.get(name)
    if (why := refusal_of(None if known is None else known.record, serial)) is not None:
        raise Unauthenticated(why)
    address = _address(context, name)
    await context.execute(
        RenewCertificate(
            name=name,
            address=address,
            shown=serial,
            boot_id=renewal.boot_id,
            serial=plan.serial_text,
            expires_at=plan.expires_at,
        )
    )
    # Until the upgrade is finalized, a restored record cannot store the certificate's number.
    return _issue(context, name, plan, at_least=serial_and_enrolment(serial)[1])


def _issue(context: Context, name: str, plan: NodePlan, at_least: int = 0) -> Issued:
    """A certificate that was revoked since its commit must not get the next enrolment's number."""
    known = context.state.admissions[name].record
    enrolment = max(known.enrolment, at_least) if plan.serial_text in known.serials else 0
    return issuer_of(context).issue(name, plan, enrolment)


@needs(Permission.NODES_READ)
async def list_admissions(
    context: Context, principal: Principal, query: PageQuery
) -> AdmissionList:
    """Return a page of the nodes that have asked to join, by name.

    Raises Forbidden, ValidationFailed, CursorExpired, Unavailable.
    """
    page, next_cursor, revision = _page(context, Admission, query)
    items = tuple(map(admission_view, page))
    return AdmissionList(items=items, next_cursor=next_cursor, revision=revision)


@needs(Permission.NODES_WRITE)
async def approve(context: Context, principal: Principal, name: str) -> AdmissionView:
    """Approve a waiting node. Raises Forbidden, NotFound, StateConflict."""
    _known(context, name)
    await context.execute(ApproveNode(name=name, by=principal.author))
    return _known(context, name)


@needs(Permission.NODES_WRITE)
async def revoke(
    context: Context, principal: Principal, name: str, order: RevokeOrder
) -> AdmissionView:
    """Revoke all certificates of a node. Raises Forbidden, NotFound, StateConflict."""
    if context.state.node_id_by_name(name) is None:
        _known(context, name)
    await context.execute(RevokeNode(name=name, reason=order.reason, by=principal.author))
    return _known(context, name)


@open_to_everyone
async def read_ca(context: Context) -> bytes:
    """Return the CA's certificate; a joining node checks its fingerprint. Raises Unavailable."""
    return issuer_of(context).ca


def _page(context: Context, kind: type[R], query: PageQuery) -> tuple[Sequence[R], str | None, str]:
    """Return the records of a page, the cursor of the next, and the list's revision."""
    here = walk(context.state, query.cursor, kind.__name__)
    then = records(context.state, kind, here.at)
    found = [stored.record for stored in map(then.get, then.ids()) if stored is not None]
    page, next_cursor = cut(here, found, query.limit, _id)
    return page, next_cursor, str(here.at)


def _id(record: Record) -> str:
    return record.id


def _check_for_vault(order: NewJoinToken) -> None:
    """Raise ValidationFailed for what only tokens of nodes have."""
    faults = [*name_faults(order.vault or "", "/vault")]
    if order.nodes:
        faults.append(
            FieldError("/nodes", "not_allowed", "a token is either for a vault or for nodes")
        )
    if order.needs_approval:
        message = "a vault token names its vault, so it needs no approval"
        faults.append(FieldError("/needs_approval", "not_allowed", message))
    if faults:
        raise ValidationFailed(tuple(faults))


def issuer_of(context: Context) -> CertificateIssuer:
    """Return what signs machines' certificates. Raises Unavailable without its CAs."""
    if context.issuer is None:
        raise Unavailable(
            "this replica has no CA for nodes: set [enrolment] in its configuration to the files "
            "that novacron init creates (agents-ca, qemu-ca), and restart it"
        )
    return context.issuer


def _address(context: Context, name: str) -> str:
    """Return the address with which a node was admitted, or joined."""
    known = context.state.admissions.get(name)
    if known is not None:
        return known.record.address
    node_id = context.state.node_id_by_name(name)
    if node_id is None:
        raise Forbidden(
            f"node {shown(name)} has never joined: create a join token for it (novacron node "
            "join-token)"
        )
    return context.state.nodes[node_id].record.address


def _known(context: Context, name: str) -> AdmissionView:
    stored = context.state.admissions.get(name)
    if stored is None:
        raise NotFound(f"node {shown(name)} has not asked to join")
    return admission_view(stored.record)


def admission_view(admission: Admission) -> AdmissionView:
    return view_from(AdmissionView, admission, name=admission.id, join_token=admission.token)


def _token_view(token: JoinToken) -> JoinTokenView:
    return view_from(JoinTokenView, token, vault=token.vault or None)
