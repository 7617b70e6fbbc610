"""Decides whether a change of a record calls for a backup of the control plane.

Every change does, unless it is listed here. So a new kind of record, or a new field, counts without
an entry; one that changes by itself needs one, or an idle cluster would be backed up endlessly.
"""

from __future__ import annotations

from msgspec import Struct

from shared.model import Node, Operation, Record, Vm, VmStatus
from shared.parts.cloud_instance import CloudInstance
from shared.parts.node_power import NodePower
from shared.records.admission import Admission
from shared.records.alerts import Alert, AlertRoute
from shared.records.backups import BackupSeries, BackupTarget, Vault
from shared.records.clouds import Cloud
from shared.records.cluster import Cluster
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.federation import Cell, Membership
from shared.records.idempotency import IdempotencyRecord
from shared.records.identity import Account, ApiKey, LoginLink, ServiceAccount, Session, Totp, User
from shared.records.ledger import LedgerHead
from shared.records.network.routers import LoadBalancer
from shared.records.node_hardware import NodeHardware
from shared.records.peering.peers import Peer
from shared.records.policies import EventRule
from shared.records.sign_on import Guesses, IdentityProvider
from shared.records.standbys import StandbySeries
from shared.records.vm_groups import VmGroup
from shared.records.vm_schedules import VmSchedule
from shared.records.webhooks import Backlog, DeadLetters, Positions

IGNORED_KINDS: frozenset[type] = frozenset(
    # What a request changes is in other records.
    {Operation, IdempotencyRecord}
    # People log in again.
    | {Session, LoginLink, Guesses}
    # Observed again after a restore.
    | {Alert, NodeHardware}
    # They advance with history and time.
    | {LedgerHead, Positions, Backlog, DeadLetters}
)

_FIELDS: dict[type[Struct], str] = {
    # Written by the backup itself.
    BackupTarget: """control_plane_at control_plane_newest_at control_plane_interval_s
        free_bytes problem disks copy""",
    Cluster: "backed_up_at backed_up_keys ovn balancer node_lost_at",
    # Reported again by nodes, vaults, clouds and cells.
    VmStatus: """generation attempt power_seen observed_revision answered_request addresses
        conditions crashes not_before fault failed_on locked_since backup program start_order
        encrypted_disks""",
    Node: """state state_since boot_id inventory foreign_domains faults standby_gib
        ovn_behind_since failing_parts helpers""",
    NodePower: "proven_at faults answers",
    CloudInstance: "state detail as_of month run_s running_since",
    Cloud: "spent status",
    Vault: "problem",
    TenantKey: "status",
    Cell: "behind_since problem",
    Membership: "directory_at",
    LoadBalancer: "health",
    # Copies are replaced every few minutes, so those in any backup are outdated.
    StandbySeries: "copies problem",
    # Progress of loops.
    Vm: "request request_number scheduled",
    VmGroup: "status",
    VmSchedule: "run",
    EventRule: "status",
    BackupSeries: "failure",
    AlertRoute: "undelivered is_reached",
    # Uses of credentials.
    ApiKey: "used_at",
    Totp: "last_step failures locked_until",
}
IGNORED_FIELDS = {kind: frozenset(names.split()) for kind, names in _FIELDS.items()}


def calls_for_backup(before: Record | None, after: Record | None) -> bool:
    """Return whether a restore would miss this creation, change or deletion."""
    return type(before or after) not in IGNORED_KINDS and _differs(before, after)


def is_revocation(before: Record | None, after: Record | None) -> bool:
    """Return whether a change withdraws access, which a restore would grant again."""
    if isinstance(after, Admission):
        was_revoked = isinstance(before, Admission) and before.revoked_at is not None
        return after.revoked_at is not None and not was_revoked
    granted = _grants(before)
    remaining = _grants(after) if granted else ()
    return any(grant not in remaining for grant in granted)


def _grants(record: Record | None) -> tuple[object, ...]:
    if isinstance(record, ApiKey):
        return (record.id,)
    if isinstance(record, IdentityProvider):
        return (record.id, *((rule.group, rule.tenant, rule.role) for rule in record.rules))
    if isinstance(record, Account) and not record.disabled:
        return (record.id, *record.roles.items(), *_credentials(record))
    if isinstance(record, Peer) and record.grant is not None:
        return (record.grant.sha256, *record.grant.tenants)
    return ()


def _credentials(account: Account) -> tuple[object, ...]:
    if not isinstance(account, User):
        return account.trusts if isinstance(account, ServiceAccount) else ()
    # A user's first second factor ends the logins with the password alone.
    factor = account.second_factor
    return account.password, factor and factor.secret


def _differs(before: object, after: object) -> bool:
    if before == after:
        return False
    if not isinstance(before, Struct) or type(before) is not type(after):
        return True
    ignored = IGNORED_FIELDS.get(type(before), ())
    return any(
        _differs(getattr(before, name), getattr(after, name))
        for name in before.__struct_fields__
        if name not in ignored and name != "updated_at"
    )
