"""Lists the kinds of records: resources, those with pages or names, and those of identity."""

from __future__ import annotations

from shared.catalog.index import CATALOG
from shared.model import Node, Operation, Record, Vm
from shared.records.admission import Admission, JoinToken
from shared.records.alerts import Alert
from shared.records.backups import BackupSeries
from shared.records.cloud_init import SealedSeed
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted, KeptImage
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.event_sinks import EventSink
from shared.records.federation import CellToken, HubCopy, HubKey, Membership
from shared.records.idempotency import IdempotencyRecord
from shared.records.identity import (
    ApiKey,
    LoginLink,
    Preferences,
    ServiceAccount,
    Session,
    Share,
    SigningKey,
    Tenant,
    User,
)
from shared.records.ledger import LedgerHead
from shared.records.network.routers import ProtectedHosts
from shared.records.node_hardware import NodeHardware
from shared.records.peering.peers import Departure, Replication
from shared.records.peering.recovery import RecoveryMember, RecoverySource
from shared.records.public_certificate import PublicCertificate
from shared.records.recommendations import Dismissals
from shared.records.sign_on import Guesses, IdentityProvider, LogOut
from shared.records.standbys import StandbySeries
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.webhooks import Backlog, DeadLetters, Positions, Subscription, Webhook

# The resource kinds, with their words. Each is stored, indexed by name and retained for pagination;
# ``services/resource_kinds.py`` serves it.
RESOURCES: dict[type[Record], str] = {kind.record: kind.word for kind in CATALOG.resources}
OTHERS: tuple[type[Record], ...] = (
    Cluster,
    Vm,
    Node,
    Operation,
    ApiKey,
    IdempotencyRecord,
    JoinToken,
    Admission,
    SealedSeed,
    TpmState,
    SavedFirmware,
    Session,
    LoginLink,
    Guesses,
    LogOut,
    Preferences,
    SigningKey,
    Share,
    Alert,
    BackupSeries,
    StandbySeries,
    LedgerHead,
    Positions,
    Backlog,
    DeadLetters,
    Dismissals,
    PublicCertificate,
    ProtectedHosts,
    NodeHardware,
    HubKey,
    CellToken,
    Membership,
    HubCopy,
    Deleted,
    KeptImage,
    Departure,
    Replication,
    RecoveryMember,
    RecoverySource,
    TenantKey,
)

# The records for which the leader sends history.
SUBSCRIPTIONS: tuple[type[Subscription], ...] = (Webhook, EventSink)

# The records that decide who may do what; the cluster's says for how long.
IDENTITY: frozenset[type[Record]] = frozenset(
    {
        ApiKey,
        Tenant,
        User,
        ServiceAccount,
        Session,
        SigningKey,
        IdentityProvider,
        Cluster,
        Membership,
        HubCopy,
    }
)

# The records that are listed page by page.
LISTED: frozenset[type[Record]] = frozenset(
    {
        Vm,
        Node,
        Operation,
        JoinToken,
        Admission,
        ApiKey,
        Session,
        Share,
        Alert,
        BackupSeries,
        StandbySeries,
        Deleted,
        *RESOURCES,
    }
)

# The records that users refer to by name.
NAMED: tuple[type[Record], ...] = (Vm, Node, *RESOURCES)
