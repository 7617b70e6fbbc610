"""Sets, renews and removes the public certificate."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from shared.errors import StateConflict
from shared.records.public_certificate import PUBLIC_CERTIFICATE, AcmeState, PublicCertificate

_LEADER = Author("leader")


class SetPublicCertificate(Struct, frozen=True, kw_only=True, tag="set_public_certificate"):
    """Stores an upload, or enables ACME; the present certificate is served until the CA issues."""

    record: PublicCertificate
    by: Author

    def decide(self, transaction: Transaction) -> str:
        before, record = _current(transaction), self.record
        if record.acme:
            record = replace(before, acme=_merged(before.acme, record.acme))
        transaction.put(record)
        transaction.event("cluster.certificate_set", _cluster_id(transaction), self.by)
        transaction.audit("cluster.set_certificate", _cluster_id(transaction), self.by)
        return PUBLIC_CERTIFICATE


class RenewPublicCertificate(Struct, frozen=True, kw_only=True, tag="renew_public_certificate"):
    by: Author

    def decide(self, transaction: Transaction) -> str:
        record = _current(transaction)
        if record.acme is None:
            raise StateConflict(
                "only an ACME certificate can be renewed: use novacron cluster certificate set"
            )
        transaction.put(replace(record, acme=replace(record.acme, due_at=None)))
        transaction.audit("cluster.renew_certificate", _cluster_id(transaction), self.by)
        return PUBLIC_CERTIFICATE


class RemovePublicCertificate(Struct, frozen=True, kw_only=True, tag="remove_public_certificate"):
    by: Author

    def decide(self, transaction: Transaction) -> str:
        if _current(transaction) == PublicCertificate():
            raise StateConflict("the cluster has no public certificate to remove")
        transaction.delete(PublicCertificate, PUBLIC_CERTIFICATE)
        transaction.event("cluster.certificate_removed", _cluster_id(transaction), self.by)
        transaction.audit("cluster.remove_certificate", _cluster_id(transaction), self.by)
        return PUBLIC_CERTIFICATE


class RecordOrderProgress(Struct, frozen=True):
    """Raises StateConflict if the record has changed since the leader read it."""

    before: PublicCertificate
    after: PublicCertificate

    def decide(self, transaction: Transaction) -> None:
        if _current(transaction) != self.before:
            raise StateConflict("the certificate's settings changed during the order")
        transaction.put(self.after)
        acme, cluster = self.after.acme, _cluster_id(transaction)
        if acme is None or acme.due_at is None:
            return
        if acme.error:
            transaction.event("cluster.certificate_failed", cluster, _LEADER, reason=acme.error)
        else:
            transaction.event("cluster.certificate_issued", cluster, _LEADER, host=acme.host)


def _merged(old: AcmeState | None, new: AcmeState) -> AcmeState:
    """Keep account and schedule at the same CA, so that a repeated request uses no rate limit."""
    if old is None or old.directory != new.directory:
        return new
    due_at = None if old.error else old.due_at
    return replace(old, ca=new.ca, email=new.email, http_port=new.http_port, due_at=due_at)


def _current(transaction: Transaction) -> PublicCertificate:
    require_level(transaction, TOPOLOGY_LEVEL, "a public certificate")
    return transaction.find(PublicCertificate, PUBLIC_CERTIFICATE) or PublicCertificate()


def _cluster_id(transaction: Transaction) -> str:
    cluster = transaction.cluster()
    return cluster.id if cluster else ""
