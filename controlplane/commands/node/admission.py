"""Admits nodes to the cluster, and renews and revokes their certificates."""

from __future__ import annotations

from datetime import datetime, timedelta
from fnmatch import fnmatchcase

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.replacement import NO_STATE, check_replacement, has_state_of
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, REVIEW_LEVEL, has_level, require_level
from shared.errors import Conflict, Forbidden, NotFound, StateConflict, Unauthenticated
from shared.records.admission import Admission, JoinToken
from shared.records.backups import Vault
from shared.text.addresses import host_and_port

# Valid tokens at a time; each is for one machine.
TOKENS_MAX = 1_000
# Expired tokens deleted with each new token: a transaction is limited to 128 writes.
PRUNED_AT_ONCE = 20
# A node that waits for approval keeps asking with its token, also this long after the token
# expired.
RETAINED_AFTER_EXPIRY = timedelta(days=1)


class MakeJoinToken(Struct, frozen=True, kw_only=True, tag="make_join_token"):
    """Stores a join token. Returns its id. Raises Conflict when there are too many."""

    id: str
    sha256: str
    nodes: tuple[str, ...]
    vault: str = ""
    needs_approval: bool
    lifetime_s: float
    by: Author

    def decide(self, transaction: Transaction) -> str:
        if self.vault:
            require_level(transaction, HARDWARE_LEVEL, "backups")
        tokens = list(transaction.all_of(JoinToken))
        over = [
            token.id
            for token in tokens
            if token.expires_at + RETAINED_AFTER_EXPIRY < transaction.now
        ]
        for token_id in sorted(over)[:PRUNED_AT_ONCE]:
            transaction.delete(JoinToken, token_id)
        good = sum(not token.used_by and token.expires_at > transaction.now for token in tokens)
        if good >= TOKENS_MAX:
            raise Conflict(
                f"{TOKENS_MAX} join tokens are still unused: withdraw some first (novacron node "
                "withdraw-token)"
            )
        transaction.put(
            JoinToken(
                id=self.id,
                sha256=self.sha256,
                nodes=self.nodes,
                vault=self.vault,
                needs_approval=self.needs_approval,
                created_at=transaction.now,
                created_by=self.by.principal,
                expires_at=transaction.now + timedelta(seconds=self.lifetime_s),
            )
        )
        transaction.audit("join_token.created", self.id, self.by)
        return self.id


class WithdrawJoinToken(Struct, frozen=True, kw_only=True, tag="withdraw_join_token"):
    """Deletes a join token, so that nothing can join with it. Returns its id. Raises NotFound."""

    id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        if transaction.find(JoinToken, self.id) is None:
            raise NotFound(f"there is no join token {self.id}")
        transaction.delete(JoinToken, self.id)
        transaction.audit("join_token.withdrawn", self.id, self.by)
        return self.id


class Enrol(Struct, frozen=True, kw_only=True, tag="enrol"):
    """Admits a node that has proven a token's secret, or leaves it waiting for approval.

    ``serial`` is of the certificate that is issued when this returns APPROVED; WAITING issues none.
    A node that exists already must be revoked first. Another machine takes its place only if no
    guest can still run there; ``boot_id`` and ``generations`` show that it has the node's state.
    Raises Unauthenticated for an expired token or one used by another node, Forbidden for a name
    that the token is not for, Conflict for a name or an address that another machine has.
    """

    token_id: str
    name: str
    address: str
    key_sha256: str
    serial: str
    expires_at: datetime
    boot_id: str = ""
    generations: dict[str, int] = {}

    def decide(self, transaction: Transaction) -> str:
        token = transaction.find(JoinToken, self.token_id)
        if token is None:
            raise Unauthenticated(
                "the join token is unknown or was withdrawn: create a new one (novacron node "
                "join-token)"
            )
        if token.vault:
            raise Forbidden(
                f"the join token is for vault {token.vault!r}, not for a node: create one for "
                "nodes (novacron node join-token)"
            )
        known = transaction.find(Admission, self.name)
        if not token.used_by:
            known = self._use(transaction, token, known)
        elif (token.used_by, token.used_key) != (self.name, self.key_sha256):
            raise Unauthenticated(f"the join token was already used by node {token.used_by!r}")
        elif known is None or known.token != token.id or known.revoked_at is not None:
            raise Unauthenticated(
                "the join token was already used: create a new one (novacron node join-token)"
            )
        elif known.address != self.address:
            raise Conflict(
                f"node {self.name!r} has already asked to join with the address {known.address}"
            )
        elif known.serials and token.expires_at < transaction.now:
            raise Unauthenticated(_over(token))
        if not known.approved:
            return WAITING
        transaction.put(replace(known, serials=(self.serial,), expires_at=self.expires_at))
        return APPROVED

    def _use(
        self, transaction: Transaction, token: JoinToken, known: Admission | None
    ) -> Admission:
        if token.expires_at < transaction.now:
            raise Unauthenticated(_over(token))
        if token.nodes and not any(fnmatchcase(self.name, node) for node in token.nodes):
            raise Forbidden(
                f"the join token is valid only for {', '.join(token.nodes)}, not for {self.name!r}"
            )
        self._refuse_to_displace(transaction, known)
        if known is None and transaction.node_by_name(self.name) is None:
            self._refuse_name_of_vault(transaction)
        transaction.put(replace(token, used_by=self.name, used_key=self.key_sha256))
        admission = Admission(
            id=self.name,
            address=self.address,
            approved=not token.needs_approval,
            key_sha256=self.key_sha256,
            token=token.id,
            created_at=transaction.now,
            enrolment=_next_enrolment(transaction, known),
        )
        transaction.put(admission)
        by = Author(f"join:{token.id}")
        kind = "node.waits_for_approval" if token.needs_approval else "node.admitted"
        transaction.event(kind, self.name, by, name=self.name, address=self.address)
        transaction.audit(kind, self.name, by)
        return admission

    def _refuse_name_of_vault(self, transaction: Transaction) -> None:
        """Raise Conflict for the name of a vault on another machine.

        If its certificate is from release 0.5, OVN would take that for the node's.
        """
        vault = transaction.by_name(Vault, self.name)
        # The vault of `novacron up` is on the loopback of the only machine.
        own = (self.address.lower(), "127.0.0.1")
        if vault is not None and host_and_port(vault.address)[0].lower() not in own:
            raise Conflict(
                f"the vault at {vault.address} has the name {self.name!r}: give this node a "
                "different name"
            )

    def _refuse_to_displace(self, transaction: Transaction, known: Admission | None) -> None:
        """Raise Conflict for a name or an address that another machine has, or may have.

        A machine that got this far before, and lost its certificates, has the same key. A node that
        never connected has no guests that could be started a second time.
        """
        is_shut_out = known is not None and known.revoked_at is not None
        is_same = known is not None and known.key_sha256 == self.key_sha256
        node = None if is_same else transaction.node_by_name(self.name)
        if node is not None and not is_shut_out:
            raise Conflict(
                f"the cluster already has a node {self.name!r}: if this machine replaces it, make "
                "sure that the old one is off, and revoke it first (novacron node revoke "
                f"{self.name})"
            )
        if node is not None and not has_state_of(transaction, node, self.boot_id, self.generations):
            check_replacement(transaction, node, NO_STATE)
        revoked = {each.id for each in transaction.all_of(Admission) if each.revoked_at is not None}
        in_use = {each.id: each.address for each in transaction.all_of(Admission)}
        in_use |= {node.name: node.address for node in transaction.nodes()}
        for name, address in sorted(in_use.items()):
            if address.lower() != self.address.lower() or name in revoked | {self.name}:
                continue
            raise Conflict(
                f"node {name!r} already has the address {self.address}: if this machine replaces "
                f"it, revoke it first (novacron node revoke {name})"
            )


APPROVED = "approved"
WAITING = "waiting"


class ApproveNode(Struct, frozen=True, kw_only=True, tag="approve_node"):
    """Approves a node that waits to join. Returns its name. Raises NotFound, StateConflict."""

    name: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        known = transaction.find(Admission, self.name)
        if known is None:
            raise NotFound(f"node {self.name!r} has not asked to join")
        if known.revoked_at is not None:
            raise StateConflict(
                f"node {self.name!r} was revoked: it can join only with a new token (novacron "
                "node join-token)"
            )
        if known.approved:
            raise StateConflict(f"node {self.name!r} was already admitted")
        transaction.put(replace(known, approved=True))
        transaction.event(
            "node.admitted", self.name, self.by, name=self.name, address=known.address
        )
        transaction.audit("node.admitted", self.name, self.by)
        return self.name


class RevokeNode(Struct, frozen=True, kw_only=True, tag="revoke_node"):
    """Revokes a node's certificates until it joins again. Returns its name.

    Its VMs run on, but the control plane gets no reports of them. Raises NotFound, StateConflict.
    """

    name: str
    reason: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        known = transaction.find(Admission, self.name)
        if known is None and transaction.node_by_name(self.name) is None:
            raise NotFound(f"there is no node {self.name!r}")
        if known is not None and known.revoked_at is not None:
            raise StateConflict(f"node {self.name!r} was already revoked")
        revoke_certificates(transaction, self.name, self.reason)
        transaction.event("node.revoked", self.name, self.by, name=self.name, reason=self.reason)
        transaction.audit("node.revoked", self.name, self.by)
        return self.name


def revoke_certificates(transaction: Transaction, name: str, reason: str) -> None:
    """Revoke every certificate of a node until it joins again."""
    known, node = transaction.find(Admission, name), transaction.node_by_name(name)
    if known is None:
        # It came with a certificate of ``novacron init``, which has no record.
        address = "" if node is None else node.address
        known = Admission(id=name, address=address, approved=False, created_at=transaction.now)
    transaction.put(
        replace(
            known,
            approved=False,
            serials=(),
            expires_at=None,
            revoked_at=transaction.now,
            reason=reason,
        )
    )


class RenewCertificate(Struct, frozen=True, kw_only=True, tag="renew_certificate"):
    """Records a node's new certificate, given for the one that it shows. Returns its name.

    Raises Unauthenticated when the shown certificate was revoked or replaced. Raises Conflict in a
    boot that has not joined: a copy's renewal would invalidate the original's newer certificate.
    """

    name: str
    address: str
    shown: str
    serial: str
    expires_at: datetime
    boot_id: str = ""

    def decide(self, transaction: Transaction) -> str:
        known = transaction.find(Admission, self.name)
        if (why := refusal_of(known, self.shown)) is not None:
            raise Unauthenticated(why)
        node = transaction.node_by_name(self.name)
        if node is not None and self.boot_id not in ("", node.last_boot_id):
            raise Conflict(
                f"this machine has not connected as node {self.name!r} since it booted: its "
                "certificate is renewed once it has"
            )
        admission = known or Admission(
            id=self.name, address=self.address, approved=True, created_at=transaction.now
        )
        shown, enrolment = serial_and_enrolment(self.shown)
        # A restored record may be older than the certificate, whose number must not fall.
        if enrolment > admission.enrolment and has_level(transaction, REVIEW_LEVEL):
            admission = replace(admission, enrolment=enrolment)
        transaction.put(
            replace(admission, serials=(shown, self.serial), expires_at=self.expires_at)
        )
        return self.name


def refusal_of(admission: Admission | None, shown: str) -> str | None:
    """Return why a certificate no longer identifies its node; None when it does.

    ``shown`` is from ``pki.shown_serial``. A node without an admission has a certificate of
    ``novacron init``, or has not renewed since a restore.
    """
    if admission is None:
        return None
    serial, enrolment = serial_and_enrolment(shown)
    if serial in admission.serials or (admission.is_restored and enrolment >= admission.enrolment):
        return None
    if admission.revoked_at is not None:
        return (
            f"node {admission.id!r} was revoked at {admission.revoked_at:%Y-%m-%d %H:%M:%S} UTC: "
            "it can join again with a new join token (novacron node join-token)"
        )
    return (
        f"this is not the newest certificate of node {admission.id!r}: check whether another "
        "machine has joined under its name; this one can join again with a new join token "
        "(novacron node join-token)"
    )


def serial_and_enrolment(shown: str) -> tuple[str, int]:
    serial, _, enrolment = shown.partition("/")
    return serial, int(enrolment or 0)


def _next_enrolment(transaction: Transaction, known: Admission | None) -> int:
    """Replicas of 0.7 would renew a certificate without its number."""
    if known is None or not has_level(transaction, REVIEW_LEVEL):
        return 0
    return known.enrolment + (known.revoked_at is not None)


def _over(token: JoinToken) -> str:
    return (
        f"the join token expired at {token.expires_at:%Y-%m-%d %H:%M:%S} UTC: create a new one "
        "(novacron node join-token)"
    )
