"""Tests which changes of records cause a backup of the control plane."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.backups.record_changes import (
    IGNORED_FIELDS,
    IGNORED_KINDS,
    calls_for_backup,
    is_revocation,
)
from shared.model import Node, ObservedPower, Operation, Record, Vm
from shared.parts.attachments import DiskState
from shared.records.admission import Admission
from shared.records.backups import BackupTarget
from shared.records.cluster import Cluster
from shared.records.identity import ApiKey, Role, ServiceAccount, Session, Trust, User
from shared.records.peering.peers import Peer
from shared.records.sign_on import GroupRole, IdentityProvider
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume
from tests.worlds.api.world import BORN
from tests.worlds.samples.records import SAMPLES

RECORDS = {type(sample): sample for sample in SAMPLES if isinstance(sample, Record)}
STATUS = RECORDS[Vm].status


@pytest.mark.parametrize(
    ("kind", "changes", "counts"),
    [
        (Vm, {"expiry": None}, True),
        (Vm, {"disks": DiskState()}, True),
        (Vm, {"uefi_variables": b"other"}, True),
        (Vm, {"status": replace(STATUS, node="node-other")}, True),
        (Vm, {"status": replace(STATUS, power_seen=ObservedPower.ABSENT, addresses=())}, False),
        (Vm, {"updated_at": BORN.replace(year=2040)}, False),
        (Volume, {"size_gib": 999}, True),
        (User, {"roles": ()}, True),
        (User, {"totp": None}, True),
        (User, {"totp": replace(RECORDS[User].totp, last_step=99)}, False),
        (ApiKey, {"scopes": ()}, True),
        (ApiKey, {"used_at": None}, False),
        (Node, {"taints": ()}, True),
        (Node, {"inventory": None}, False),
        (Node, {"helpers": 0}, False),
        (Cluster, {"backed_up_at": None}, False),
        (BackupTarget, {"free_bytes": 12345, "control_plane_newest_at": None}, False),
        (StandbySeries, {"copies": ()}, False),
        (Session, {"browser": "other"}, False),
        (Operation, {"steps": ()}, False),
    ],
)
def test_only_what_a_restore_would_miss_counts(
    kind: type[Record], changes: dict[str, Any], counts: bool
) -> None:
    changed = replace(RECORDS[kind], **changes)
    assert changed != RECORDS[kind]
    assert calls_for_backup(RECORDS[kind], changed) == counts


class Later(Record, frozen=True):
    size: int = 0


def test_creations_and_deletions_count_also_for_a_new_kind() -> None:
    for record in (*RECORDS.values(), Later(id="later-1")):
        counts = type(record) not in IGNORED_KINDS
        assert (calls_for_backup(None, record), calls_for_backup(record, None)) == (counts, counts)
    assert calls_for_backup(Later(id="later-1"), Later(id="later-1", size=1))


def test_the_ignored_fields_exist() -> None:
    for kind, names in IGNORED_FIELDS.items():
        assert names <= set(kind.__struct_fields__), kind


RULE = GroupRole(group="staff", tenant="default", role=Role.OPERATOR)
TRUST = Trust(id="trust-1", provider="ci", claims={"repo": "shop"})
FACTOR = replace(RECORDS[User].totp, confirmed=True)
ENABLED = {"disabled": False, "roles": {"default": Role.OPERATOR}}


@pytest.mark.parametrize(
    ("kind", "before", "after", "revokes"),
    [
        (ApiKey, {}, None, True),
        (ApiKey, None, {}, False),
        (ApiKey, {}, {"used_at": None}, False),
        (User, ENABLED, None, True),
        (User, ENABLED, ENABLED | {"disabled": True}, True),
        (User, ENABLED, ENABLED | {"roles": {"default": Role.VIEWER}}, True),
        (User, ENABLED | {"disabled": True}, ENABLED, False),
        (User, ENABLED, ENABLED | {"logins": ()}, False),
        (User, ENABLED, ENABLED | {"password": "other"}, True),
        (User, ENABLED | {"totp": None}, ENABLED | {"totp": FACTOR}, True),
        (User, ENABLED | {"totp": FACTOR}, ENABLED | {"totp": replace(FACTOR, last_step=9)}, False),
        (Peer, {}, None, True),
        (Peer, {}, {"grant": replace(RECORDS[Peer].grant, tenants=())}, True),
        (Peer, {}, {"name": "other"}, False),
        (ServiceAccount, ENABLED | {"trusts": (TRUST,)}, ENABLED | {"trusts": ()}, True),
        (ServiceAccount, ENABLED | {"trusts": ()}, ENABLED | {"trusts": (TRUST,)}, False),
        (IdentityProvider, {"rules": (RULE,)}, {"rules": ()}, True),
        (IdentityProvider, {"rules": ()}, {"rules": (RULE,)}, False),
        (IdentityProvider, {"rules": ()}, None, True),
        (Admission, {"revoked_at": None}, {"revoked_at": BORN}, True),
        (Admission, None, {"revoked_at": BORN}, True),
        (Admission, {"revoked_at": BORN}, {"revoked_at": None}, False),
        (Volume, {}, None, False),
    ],
)
def test_revocations_are_recognized(
    kind: type[Record], before: dict[str, Any] | None, after: dict[str, Any] | None, revokes: bool
) -> None:
    old, new = (None if it is None else replace(RECORDS[kind], **it) for it in (before, after))
    assert is_revocation(old, new) == revokes
