"""Maps records to etcd keys. No other module contains a key."""

from __future__ import annotations

from controlplane.state.record_kinds import RESOURCES
from shared.errors import RecordUnreadable
from shared.model import Node, Operation, Record, Vm
from shared.records.admission import Admission, JoinToken
from shared.records.alerts import Alert
from shared.records.backups import BackupSeries
from shared.records.cloud_init import SealedSeed
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted, KeptImage
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.federation import CellToken, HubCopy, HubKey, Membership
from shared.records.idempotency import IdempotencyRecord
from shared.records.identity import ApiKey, LoginLink, Preferences, Session, Share, SigningKey
from shared.records.ledger import LedgerHead
from shared.records.network.routers import ProtectedHosts
from shared.records.node_hardware import NodeHardware
from shared.records.peering.peers import Departure, Replication
from shared.records.peering.recovery import RecoveryMember, RecoverySource
from shared.records.public_certificate import PublicCertificate
from shared.records.recommendations import Dismissals
from shared.records.sign_on import Guesses, LogOut
from shared.records.standbys import StandbySeries
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.webhooks import Backlog, DeadLetters, Positions

ROOT = "/novacron/"
STATE = f"{ROOT}state/"
HISTORY = f"{ROOT}history/"
REPLICAS = f"{ROOT}replicas/"
LEADER = f"{ROOT}leader"
COMMIT_MARKER = f"{ROOT}applied"
CLUSTER = f"{STATE}cluster"
# Not below STATE: a release reports unknown kinds there, but ignores them elsewhere.
IDEMPOTENCY = f"{ROOT}idempotency/"
ADMISSION = f"{ROOT}admission/"
# Neither does 0.3 complain of kinds here: resources, and cloud-init data.
LIBRARY = f"{ROOT}library/"
IDENTITY = f"{ROOT}identity/"

# The prefixes that only a leader's commits write to, besides the commit marker.
COMMITTED = (STATE, IDEMPOTENCY, ADMISSION, LIBRARY, IDENTITY, HISTORY)

_FOLDERS: dict[type[Record], str] = {
    Vm: f"{STATE}vms/",
    Node: f"{STATE}nodes/",
    Operation: f"{STATE}operations/",
    ApiKey: f"{STATE}api-keys/",
    IdempotencyRecord: IDEMPOTENCY,
    JoinToken: f"{ADMISSION}tokens/",
    Admission: f"{ADMISSION}nodes/",
    SealedSeed: f"{LIBRARY}seeds/",
    TpmState: f"{LIBRARY}tpm-states/",
    SavedFirmware: f"{LIBRARY}saved-firmware/",
    Session: f"{IDENTITY}sessions/",
    LoginLink: f"{IDENTITY}login-links/",
    Guesses: f"{IDENTITY}guesses/",
    LogOut: f"{IDENTITY}log-outs/",
    Preferences: f"{IDENTITY}preferences/",
    SigningKey: f"{IDENTITY}signing-keys/",
    Share: f"{IDENTITY}shares/",
    HubKey: f"{IDENTITY}hub-keys/",
    CellToken: f"{IDENTITY}cell-tokens/",
    Membership: f"{IDENTITY}memberships/",
    HubCopy: f"{IDENTITY}hub-copies/",
    TenantKey: f"{LIBRARY}tenant-keys/",
    Alert: f"{LIBRARY}alerts/",
    BackupSeries: f"{LIBRARY}backups/",
    StandbySeries: f"{LIBRARY}standby-series/",
    Deleted: f"{LIBRARY}deleted/",
    KeptImage: f"{LIBRARY}kept-images/",
    Departure: f"{LIBRARY}departures/",
    Replication: f"{LIBRARY}replications/",
    RecoveryMember: f"{LIBRARY}recovery-members/",
    RecoverySource: f"{LIBRARY}recovery-sources/",
    Dismissals: f"{LIBRARY}dismissals/",
    PublicCertificate: f"{LIBRARY}certificates/",
    ProtectedHosts: f"{LIBRARY}protected-hosts/",
    NodeHardware: f"{LIBRARY}node-hardware/",
    LedgerHead: f"{LIBRARY}ledger/",
    Positions: f"{LIBRARY}positions/",
    Backlog: f"{LIBRARY}backlogs/",
    DeadLetters: f"{LIBRARY}dead-letters/",
    **{record: f"{LIBRARY}{name}s/" for record, name in RESOURCES.items()},
}
SEQ_DIGITS = 20


def record_key(record: Record) -> str:
    return key_of(type(record), record.id)


def key_of(kind: type[Record], record_id: str) -> str:
    return CLUSTER if kind is Cluster else _FOLDERS[kind] + record_id


def holds_record(key: str) -> bool:
    """Tell whether a key lies where records do, of this release or of another."""
    return key.startswith((STATE, IDEMPOTENCY, ADMISSION, LIBRARY, IDENTITY))


def is_committed(key: str) -> bool:
    """Tell whether a key is one that only a leader's commits write."""
    return key == COMMIT_MARKER or key.startswith(COMMITTED)


def record_kind(key: str) -> type[Record]:
    """Return which Struct a record's key holds. Raises RecordUnreadable for a foreign key."""
    if key == CLUSTER:
        return Cluster
    for kind, folder in _FOLDERS.items():
        if key.startswith(folder):
            return kind
    raise RecordUnreadable(f"this release does not know the etcd key {key}")


def kinds_below(prefix: str) -> list[type[Record]]:
    """Return whose records lie below one of ``COMMITTED``."""
    below = [kind for kind, folder in _FOLDERS.items() if folder.startswith(prefix)]
    return [*below, Cluster] if CLUSTER.startswith(prefix) else below


def record_of(key: str) -> tuple[type[Record], str]:
    """Return the kind and id of the record that a key names.

    The cluster's one record has a key without its id; it is never deleted.
    """
    return record_kind(key), key.rpartition("/")[2]


def history_key(seq: int) -> str:
    return f"{HISTORY}{seq:0{SEQ_DIGITS}d}"


def history_seq(key: str) -> int:
    """Return the ``seq`` of a key below HISTORY. Raises RecordUnreadable for a foreign key."""
    digits = key.removeprefix(HISTORY)
    if not (digits.isascii() and digits.isdigit()):
        raise RecordUnreadable(f"this release does not know the etcd key {key}")
    return int(digits)


def replica_key(name: str) -> str:
    return REPLICAS + name
