"""Creates, rewraps and destroys tenants' keys, and records the state of their servers."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import (
    is_confirmed,
    next_key_number,
    schedule_destruction,
    tenant_key,
)
from controlplane.commands.restored import is_recovering
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.encryption.commands.users import users_of, why_uses_unknown
from shared.derived.problems import NAMED_MAX
from shared.errors import InUse, NotFound, StateConflict
from shared.journals.peers import ARRIVING_STAGES
from shared.model import Vm
from shared.parts.audit import FieldChange
from shared.records.encryption.tenant_keys import ServerState, ServerStatus, TenantKey
from shared.records.identity import Tenant

WHAT = "disk encryption"
# The audit log has the earlier ones.
SENT_TO_MAX = 10

_LEADER = Author("leader")
_EVENTS = {
    ServerState.OK: "tenant.key_available",
    ServerState.UNREACHABLE: "tenant.key_unreachable",
    ServerState.REFUSED: "tenant.key_refused",
}


class CreateTenantKey(Struct, frozen=True, kw_only=True, tag="create_tenant_key"):
    """Returns the key's id. Raises NotFound, StateConflict, UpgradeUnfinished."""

    key: TenantKey
    by: Author

    def decide(self, transaction: Transaction) -> str:
        check_new_key(transaction, self.key.tenant)
        now, number = transaction.now, next_key_number(transaction)
        key = replace(self.key, created_at=now, updated_at=now, number=number, last_number=number)
        return _write(transaction, key, "create", "created", self.by)


class RewrapTenantKey(Struct, frozen=True, kw_only=True, tag="rewrap_tenant_key"):
    """Stores the same passphrase as ``key`` has it. Returns its id. Raises StateConflict."""

    key: TenantKey
    by: Author

    def decide(self, transaction: Transaction) -> str:
        known, new = _live(transaction, self.key.id), self.key
        if (known.version, known.fingerprint) != (new.version, new.fingerprint):
            raise StateConflict("somebody else has just changed the key's settings: try again")
        key = replace(
            known,
            version=known.version + 1,
            last_number=next_key_number(transaction),
            updated_at=transaction.now,
            key_id=new.key_id,
            secret=new.secret,
            server=new.server,
            status=ServerStatus(),
        )
        return _write(transaction, key, "set", "changed", self.by)


class NoteKeySent(Struct, frozen=True, kw_only=True, tag="note_key_sent"):
    """Audits that a key is about to go to another server, which keeps it even if it then fails."""

    key_id: str
    url: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        key = _live(transaction, self.key_id)
        change = FieldChange(
            object=key.id,
            field="kms",
            before=key.server.url if key.server else None,
            after=self.url,
        )
        others = [url for url in key.sent_to if url != self.url]
        transaction.put(replace(key, sent_to=(*others, self.url)[-SENT_TO_MAX:]))
        transaction.audit("tenant.send_key", key.tenant, self.by, key.tenant, changes=(change,))
        transaction.event("tenant.key_sent", key.tenant, self.by, tenant=key.tenant, url=self.url)
        return key.id


class ScheduleKeyDestruction(Struct, frozen=True, kw_only=True, tag="schedule_key_destruction"):
    """Returns the key's id. Raises NotFound, InUse. A repeated request keeps the date."""

    key_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        key = _live(transaction, self.key_id)
        if reasons := list(blockers(transaction, key)):
            raise InUse(f"the key cannot be destroyed: {'; '.join(reasons)}")
        schedule_destruction(transaction, key, self.by)
        return key.id


class CancelKeyDestruction(Struct, frozen=True, kw_only=True, tag="cancel_key_destruction"):
    """Returns the key's id. Raises NotFound, StateConflict."""

    key_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        key = _live(transaction, self.key_id)
        if key.destruction is None:
            raise StateConflict("the key is not scheduled for destruction")
        return _write(transaction, replace(key, destruction=None), "restore", "restored", self.by)


class DestroyKey(Struct, frozen=True, kw_only=True):
    """Erases a key whose destruction is due. Raises StateConflict while it must stay."""

    key_id: str

    def decide(self, transaction: Transaction) -> None:
        key = _live(transaction, self.key_id)
        if key.destruction is None or transaction.now < key.destruction.at:
            raise StateConflict(f"the destruction of {key.id} is not due")
        if not is_confirmed(transaction.cluster(), key):
            raise StateConflict(
                f"nobody has confirmed the destruction of {key.id} since the restore"
            )
        if reasons := list(blockers(transaction, key)):
            raise StateConflict(f"{key.id} cannot be destroyed yet: {'; '.join(reasons)}")
        erased = replace(key, key_id="", secret=b"", server=None, destroyed_at=transaction.now)
        _write(transaction, erased, "erase", "destroyed", _LEADER)


class NoteServerStatus(Struct, frozen=True, kw_only=True):
    """Records what a key's server has answered, unless the key has changed since ``version``."""

    key_id: str
    version: int
    status: ServerStatus

    def decide(self, transaction: Transaction) -> None:
        key, status = _live(transaction, self.key_id), self.status
        if key.version != self.version:
            return
        since = key.status.since
        if status.state is not key.status.state:
            since = None if status.state is ServerState.OK else transaction.now
            kind = _EVENTS[status.state]
            transaction.event(kind, key.tenant, _LEADER, tenant=key.tenant, reason=status.reason)
        transaction.put(replace(key, status=replace(status, since=since)))


def check_new_key(transaction: Transaction, tenant_id: str) -> None:
    """Raise NotFound, StateConflict or UpgradeUnfinished unless a tenant can get a key."""
    require_level(transaction, REVIEW_LEVEL, WHAT)
    name = transaction.resource(Tenant, tenant_id).name
    if (key := tenant_key(transaction, tenant_id)) is not None:
        verb = "set" if key.destruction is None else "restore"
        raise StateConflict(
            f"tenant {name!r} already has a key, and a key is never replaced: see novacron tenant "
            f"key {verb} {name}"
        )
    own = (vm for vm in transaction.all_of(Vm) if vm.tenant == tenant_id)
    if copied := [vm.name for vm in own if vm.transit and vm.transit.stage in ARRIVING_STAGES]:
        raise StateConflict(
            f"another cluster copies {', '.join(sorted(copied)[:NAMED_MAX])} here in clear: wait "
            "for its migration, or take it out of its recovery plan and delete the standby VM"
        )
    unrecorded = (vm.tenant_name for _, vm in transaction.unrecorded.vms())
    if is_recovering(transaction.cluster()) or name in unrecorded:
        raise StateConflict(
            f"tenant {name!r} may have a key that the restored backup lacks: wait for the nodes, "
            "and recover its VMs first (novacron cluster restore-review)"
        )


def blockers(records: RecordView, key: TenantKey) -> Iterator[str]:
    """Yield all that keeps a key from being destroyed, with the remedy."""
    if users := list(islice(users_of(records, key), NAMED_MAX + 1)):
        more = ", …" if len(users) > NAMED_MAX else ""
        yield f"it is used by {', '.join(users[:NAMED_MAX])}{more}: delete and purge them first"
    if why := why_uses_unknown(records):
        yield f"{why}: see novacron cluster restore-review"


def _live(transaction: Transaction, key_id: str) -> TenantKey:
    key = transaction.find(TenantKey, key_id)
    if key is None or key.destroyed_at is not None:
        raise NotFound(f"there is no key {key_id}")
    return key


def _write(transaction: Transaction, key: TenantKey, verb: str, done: str, by: Author) -> str:
    transaction.put(key)
    transaction.audit(f"tenant.{verb}_key", key.tenant, by, key.tenant)
    transaction.event(f"tenant.key_{done}", key.tenant, by, tenant=key.tenant, key=key.id)
    return key.id
