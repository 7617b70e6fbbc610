"""Signs and verifies assertions, by which a hub tells a member who asks.

An assertion names an account and the limits of its credential, never a role: the member reads the
roles from its own records. A member turns a valid one into a credential string, from which streams
and consoles read the present rights again.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import jwt
import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from msgspec import Struct

from controlplane.services.access_tokens import ALGORITHM, issuer_of
from controlplane.state.cluster_state import ClusterState
from shared.errors import NotMember, Unauthenticated
from shared.records.federation import MEMBERSHIP, HubCopy, Membership
from shared.records.identity import Tenant

LIFETIME = timedelta(minutes=1)
TOKEN_PREFIX = "nca_"
CREDENTIAL_PREFIX = "assertion:"
# Before a tenant's id at the hub, in the tenant header: ``default`` is an id in every cell.
HUB_TENANT_PREFIX = "hub:"


class Asserted(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Who asks, by the hub's ids; without ``sub`` the hub itself.

    ``cell`` is the member's record at the hub, so that nothing carries over to a later membership.
    """

    cell: str
    sub: str = ""
    tenant: str = ""
    scopes: tuple[str, ...] | None = None
    plan_only: bool = False


class Verified(Struct, frozen=True):
    credential: str
    expires_at: datetime
    address: str


class _Envelope(Struct, frozen=True):
    exp: int
    address: str


def sign(
    private: bytes, hub_cell_id: str, cell_id: str, asserted: Asserted, address: str, now: datetime
) -> str:
    """Return an assertion for one cell; ``private`` is the raw key."""
    content = msgspec.to_builtins(asserted) | {
        "iss": issuer_of(hub_cell_id),
        "aud": cell_id,
        "exp": int((now + LIFETIME).timestamp()),
        "address": address,
    }
    key = Ed25519PrivateKey.from_private_bytes(private)
    return TOKEN_PREFIX + jwt.encode(content, jwt.Key.load(key, ALGORITHM))


def verify(state: ClusterState, token: str, now: datetime) -> Verified:
    """Return the credential that an assertion proves. Raises Unauthenticated."""
    membership, cluster = _membership(state), state.cluster()
    assert cluster is not None, "a member has been bootstrapped"
    try:
        stated = jwt.decode(
            token.removeprefix(TOKEN_PREFIX),
            jwt.Key.load(Ed25519PublicKey.from_public_bytes(membership.public), ALGORITHM),
            algorithms=[ALGORITHM],
            issuer=issuer_of(membership.hub_cell_id),
            audience=cluster.cell,
            options={"verify_exp": False},
        )
        asserted, envelope = msgspec.convert(stated, Asserted), msgspec.convert(stated, _Envelope)
        expires_at = datetime.fromtimestamp(envelope.exp, UTC)
    except (jwt.InvalidTokenError, ValueError, OverflowError, OSError) as fault:
        raise NotMember("the assertion is not from this cluster's hub, or not for it") from fault
    # The hub's clock may be ahead by as much as the lifetime.
    if not now < expires_at <= now + 2 * LIFETIME:
        raise Unauthenticated(
            "the hub's assertion is out of date: compare the clocks of the hub and this cell"
        )
    credential = CREDENTIAL_PREFIX + msgspec.json.encode(asserted).decode()
    return Verified(credential, expires_at, envelope.address)


def asserted_by(state: ClusterState, credential: str) -> tuple[Asserted, Membership]:
    """Return what a credential from ``verify`` states. Raises NotMember."""
    asserted = msgspec.json.decode(credential.removeprefix(CREDENTIAL_PREFIX), type=Asserted)
    membership = _membership(state)
    if asserted.cell != membership.cell:
        raise NotMember("the assertion is for an earlier membership of this cluster")
    return asserted, membership


def local_id(state: ClusterState, hub_id: str) -> str:
    """Return the id of the copy of one of the hub's accounts or tenants; empty without one."""
    copy = state.find(HubCopy, hub_id)
    return "" if copy is None else copy.local


def local_tenant(state: ClusterState, wanted: str) -> str:
    """Return the tenant that the header of a request from the hub names in this cell."""
    if state.find(Tenant, wanted) is not None:
        return wanted
    return local_id(state, wanted.removeprefix(HUB_TENANT_PREFIX)) or wanted


def _membership(state: ClusterState) -> Membership:
    membership = state.find(Membership, MEMBERSHIP)
    if membership is None or membership.leaving:
        raise NotMember("this cluster is not a member of a federation")
    return membership
