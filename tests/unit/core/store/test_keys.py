"""Tests the mapping between records and their etcd keys, and that foreign keys are reported."""

from __future__ import annotations

import pytest

from controlplane.store import keys
from shared.errors import RecordUnreadable
from shared.model import Node, Operation, Record, Vm
from shared.records.admission import Admission, JoinToken
from shared.records.alerts import Alert, AlertRoute, Silence
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, Vault
from shared.records.cloud_init import SealedSeed, SshKey
from shared.records.clouds import Cloud
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted, KeptImage
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.event_sinks import EventSink
from shared.records.federation import Cell, CellToken, HubCopy, HubKey, Membership
from shared.records.flavors import Flavor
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
from shared.records.images import Image
from shared.records.imports import Import, ImportSource
from shared.records.ledger import LedgerHead
from shared.records.maintenance import MaintenanceRun
from shared.records.network.routers import FloatingIp, LoadBalancer, ProtectedHosts, Router
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from shared.records.node_hardware import NodeHardware
from shared.records.peering.peers import Departure, Peer, Replication
from shared.records.peering.recovery import RecoveryMember, RecoveryPlan, RecoverySource
from shared.records.placement_rules import PlacementRule
from shared.records.policies import AdmissionRule, EventRule
from shared.records.pools import Pool
from shared.records.price_lists import PriceList
from shared.records.public_certificate import PublicCertificate
from shared.records.recommendations import Dismissals
from shared.records.sign_on import Guesses, IdentityProvider, LogOut
from shared.records.standbys import Standby, StandbySeries
from shared.records.templates import Template
from shared.records.tpm import SavedFirmware, TpmState
from shared.records.vm_groups import VmGroup
from shared.records.vm_schedules import VmSchedule
from shared.records.volumes import Volume
from shared.records.webhooks import Backlog, DeadLetters, Positions, Webhook


@pytest.mark.parametrize(
    "kind", [Vm, Node, Operation, ApiKey, IdempotencyRecord, JoinToken, Admission]
)
def test_a_key_names_its_record(kind: type[Record]) -> None:
    key = keys.key_of(kind, "some-id")

    assert keys.holds_record(key)
    assert keys.record_of(key) == (kind, "some-id")


def test_the_cluster_has_one_key() -> None:
    assert keys.key_of(Cluster, "cluster-1") == keys.key_of(Cluster, "cluster-2") == keys.CLUSTER
    assert keys.record_kind(keys.CLUSTER) is Cluster


def test_history_sorts_as_its_numbers_do() -> None:
    seqs = [1, 9, 10, 99, 10**12]
    made = [keys.history_key(seq) for seq in seqs]

    assert made == sorted(made)
    assert [keys.history_seq(key) for key in made] == seqs


def test_idempotency_keys_lie_where_the_release_before_looks_past_them() -> None:
    known_to_0_1 = (keys.STATE, keys.HISTORY, keys.REPLICAS, keys.LEADER, keys.COMMIT_MARKER)

    assert not keys.IDEMPOTENCY.startswith(known_to_0_1)
    assert not keys.ADMISSION.startswith((*known_to_0_1, keys.IDEMPOTENCY))
    assert not keys.LIBRARY.startswith((*known_to_0_1, keys.IDEMPOTENCY, keys.ADMISSION))


def test_every_record_lies_below_one_place_that_is_listed_at_a_takeover() -> None:
    below = [kind for prefix in keys.COMMITTED for kind in keys.kinds_below(prefix)]

    state = [Vm, Node, Operation, ApiKey, IdempotencyRecord, JoinToken, Admission, Cluster]
    library = [Image, Network, SshKey, SealedSeed, Volume, Flavor, Template, PlacementRule]
    alerts = [Alert, AlertRoute, Silence]
    backups = [BackupPlan, BackupSeries, BackupTarget, Vault, Standby, StandbySeries]
    accounts = [Tenant, User, ServiceAccount, Session, LoginLink, Preferences, SigningKey, Share]
    known = [*state, *library, *alerts, *backups, *accounts, Import, ImportSource]
    known += [EventSink, Dismissals, PublicCertificate, Webhook, TenantKey]
    known += [IdentityProvider, Guesses, LogOut, TpmState, SavedFirmware]
    known += [PriceList, LedgerHead, Positions, Backlog, DeadLetters]
    known += [SecurityGroup, Router, FloatingIp, LoadBalancer, ProtectedHosts, Pool, VmGroup]
    known += [VmSchedule, NodeHardware, Cell, CellToken, HubCopy, HubKey, Membership, Cloud]
    known += [AdmissionRule, EventRule, Deleted, KeptImage, Peer, Departure]
    known += [Replication, RecoveryPlan, RecoveryMember, RecoverySource, MaintenanceRun]
    assert not set(below) - set(known), "add the new kind to this test"
    assert sorted(below, key=repr) == sorted(known, key=repr)


@pytest.mark.parametrize("key", [f"{keys.STATE}quotas/q", f"{keys.STATE}x", keys.LEADER])
def test_foreign_records_are_named(key: str) -> None:
    with pytest.raises(RecordUnreadable):
        keys.record_of(key)


@pytest.mark.parametrize("name", ["", "summary", "-1", "1/2", "٣"])
def test_foreign_history_is_named(name: str) -> None:
    with pytest.raises(RecordUnreadable):
        keys.history_seq(keys.HISTORY + name)
