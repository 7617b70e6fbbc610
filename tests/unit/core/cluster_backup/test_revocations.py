"""Tests which access stays revoked when an older backup is restored."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.cluster_backup.lookups import records_in
from controlplane.cluster_backup.revocations import LaterChanges, repeat_revocations
from controlplane.commands.audit_changes import ACCESS_CHARS_MAX
from controlplane.commands.identity.accounts import ChangeAccount, DeleteAccount, SetRole
from controlplane.commands.identity.api_keys import DeleteApiKey
from controlplane.commands.identity.logins import SetPassword
from controlplane.commands.identity.second_factor import (
    BeginSecondFactor,
    ConfirmSecondFactor,
    EndSecondFactor,
)
from controlplane.commands.node.admission import Enrol, MakeJoinToken, RevokeNode, refusal_of
from controlplane.commands.node.lost_nodes import RemoveLostNode
from controlplane.commands.node.nodes import RemoveNode
from controlplane.commands.resources.shares import SetShare
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.federation.commands.cells import ChangeCell, RemoveCell
from controlplane.features.federation.commands.membership import LeaveHub, SetCap
from controlplane.features.peers.commands.links import (
    ChangePeer,
    CreatePeerToken,
    RemovePeer,
    UsePeerToken,
)
from controlplane.features.sign_on.commands.programs import EndTrusts
from controlplane.features.sign_on.commands.providers import DeleteProvider, SetGroupRole
from controlplane.store import keys
from shared.model import Node, NodeState, Record
from shared.parts.audit import ChainEnd
from shared.parts.node_power import as_off
from shared.records.admission import Admission
from shared.records.coordination import Applied
from shared.records.federation import MEMBERSHIP, Cell, CellState, Membership
from shared.records.history_entries import AuditRecord
from shared.records.identity import (
    ApiKey,
    ProviderLogin,
    Role,
    ServiceAccount,
    Share,
    Tenant,
    Totp,
    Trust,
    User,
)
from shared.records.networks import Network
from shared.records.peering.peers import Peer, PeerGrant, PeerToken
from shared.records.sign_on import Directory, GroupRole, IdentityProvider
from shared.records.templates import Template
from shared.runtime.codec import pack, unpack
from tests.worlds.core.restoration import EPOCH, history_of, made
from tests.worlds.core.revocations import SHOP, TIMES, audited, records_of, restored
from tests.worlds.core.tables import NOW, a_cluster, a_node, world_of
from tests.worlds.core.world import USER

ADA = User(id="ada", name="ada", roles={"": Role.OPERATOR}, **TIMES)
KEY = ApiKey(id="key", sha256="", principal="ada", role="", owner=ADA.id, created_at=NOW)
RULE = GroupRole(group="ops", tenant="", role=Role.OPERATOR)
SSO = IdentityProvider(id="sso", name="sso", issuer="https://id.example", rules=(RULE,), **TIMES)
TRUST = Trust(id="trust-1", provider=SSO.id, claims={"sub": "main"})
CI = ServiceAccount(id="ci", name="ci", tenant="default", roles={}, trusts=(TRUST,), **TIMES)
BACKUP = (ADA, KEY, SSO, CI)


def role(value: Role | None) -> SetRole:
    return SetRole(account_id=ADA.id, tenant="", role=value, by=USER)


def rule(value: Role | None) -> SetGroupRole:
    return SetGroupRole(provider_id=SSO.id, group="ops", tenant="", role=value, by=USER)


def disabled(value: bool) -> ChangeAccount:
    return ChangeAccount(account_id=ADA.id, disabled=value, by=USER)


@pytest.mark.parametrize(
    ("commands", "changed"),
    [
        ([DeleteApiKey(key_id=KEY.id, by=USER)], {KEY.id: None}),
        ([DeleteAccount(account_id=ADA.id, by=USER)], {ADA.id: None}),
        ([DeleteAccount(account_id=CI.id, by=USER)], {CI.id: None}),
        ([DeleteProvider(provider_id=SSO.id, by=USER)], {SSO.id: None}),
        ([disabled(True)], {ADA.id: replace(ADA, disabled=True)}),
        ([disabled(True), disabled(False)], {}),
        ([role(None)], {ADA.id: replace(ADA, roles={})}),
        ([role(Role.VIEWER)], {ADA.id: replace(ADA, roles={"": Role.VIEWER})}),
        ([role(None), role(Role.CLUSTER_ADMIN)], {}),
        ([rule(None)], {SSO.id: replace(SSO, rules=())}),
        ([rule(Role.VIEWER)], {SSO.id: replace(SSO, rules=(replace(RULE, role=Role.VIEWER),))}),
        ([rule(None), rule(Role.CLUSTER_ADMIN)], {}),
        (
            [EndTrusts(account_id=CI.id, provider_id=SSO.id, claims=None, by=USER)],
            {CI.id: replace(CI, trusts=())},
        ),
    ],
)
def test_access_is_the_lesser_of_the_backups_and_the_last_audited_one(
    commands: list[Any], changed: dict[str, Record | None]
) -> None:
    result = restored(BACKUP, audited(BACKUP, *commands))

    expected = {record.id: record for record in BACKUP} | changed
    assert records_of(result) == {key: record for key, record in expected.items() if record}
    assert (len(result.revoked), result.unclear) == (len(changed), ())


OLD_FACTOR = Totp(secret=b"old", key_id="key", confirmed=True)
NEW_PASSWORD = SetPassword(user_id=ADA.id, password="new", by=USER)
END_FACTOR = EndSecondFactor(user_id=ADA.id, by=USER)
NEW_FACTOR = (
    BeginSecondFactor(user_id=ADA.id, totp=Totp(secret=b"new", key_id="key"), by=USER),
    ConfirmSecondFactor(user_id=ADA.id, secret=b"new", step=1, recovery=(), by=USER),
)
LDAP = IdentityProvider(id="ldap", name="ldap", directory=Directory(urls=(), base="o=x"), **TIMES)
AT_LDAP = {"logins": (ProviderLogin(provider=LDAP.id, subject="ada"),)}
AT_SSO = {"logins": (ProviderLogin(provider=SSO.id, subject="ada"),)}


@pytest.mark.parametrize(
    ("has", "commands", "changed"),
    [
        ({}, [NEW_PASSWORD], {"password": ""}),
        ({"password": ""}, [NEW_PASSWORD], {}),
        (AT_LDAP, [NEW_PASSWORD], {"password": ""}),
        ({}, NEW_FACTOR, {"password": ""}),
        ({}, NEW_FACTOR[:1], {}),
        ({}, [*NEW_FACTOR, END_FACTOR], {}),
        ({"totp": OLD_FACTOR}, [END_FACTOR], {"password": "", "totp": None}),
        ({"totp": OLD_FACTOR}, [END_FACTOR, *NEW_FACTOR], {"password": "", "totp": None}),
        ({"totp": OLD_FACTOR}, [NEW_PASSWORD], {"password": ""}),
        (AT_SSO, NEW_FACTOR, {"password": ""}),
        (AT_LDAP | {"password": ""}, NEW_FACTOR, {"disabled": True}),
        (
            AT_LDAP | {"password": "", "totp": OLD_FACTOR},
            [END_FACTOR],
            {"disabled": True, "totp": None},
        ),
    ],
)
def test_nobody_logs_in_with_a_replaced_password_or_factor_or_without_a_required_factor(
    has: dict[str, Any], commands: list[Any], changed: dict[str, Any]
) -> None:
    ada = replace(ADA, **{"password": "old"} | has)
    result = restored((ada, SSO, LDAP), audited((ada, SSO, LDAP), *commands))

    assert records_of(result)[ADA.id] == replace(ada, **changed)
    assert len(result.revoked) == len(result.unclear) == bool(changed)


GRANT = PeerGrant(tenants=("shop", "web"), cell="rome00", sha256="old")
ROME = Peer(id="peer-1", name="rome", grant=GRANT, **TIMES)
TOKEN = PeerToken(sha256="token", tenants=GRANT.tenants, expires_at=NOW + timedelta(days=999))
NEW_TOKEN = CreatePeerToken(name=ROME.name, token=TOKEN, by=USER)
USE_TOKEN = UsePeerToken(token=TOKEN.sha256, cell=GRANT.cell, credential="new", by=USER)


def tenants(*ids: str) -> ChangePeer:
    return ChangePeer(peer_id=ROME.id, tenants=ids, by=USER)


@pytest.mark.parametrize(
    ("commands", "credential", "allowed", "remedy"),
    [
        ([RemovePeer(peer_id=ROME.id, by=USER)], "", GRANT.tenants, "remove it again"),
        ([NEW_TOKEN], "old", GRANT.tenants, ""),
        ([NEW_TOKEN, USE_TOKEN], "", GRANT.tenants, "new token"),
        ([tenants("web", "other")], "old", ("web",), ""),
        ([tenants("web"), tenants("web", "shop")], "old", GRANT.tenants, ""),
        ([tenants("web", "x" * 200)], "old", ("web",), ""),
        ([tenants("x" * ACCESS_CHARS_MAX)], "old", GRANT.tenants, "abridged"),
    ],
)
def test_a_peer_pulls_no_more_than_it_last_could(
    commands: list[Any], credential: str, allowed: tuple[str, ...], remedy: str
) -> None:
    result = restored((ROME,), audited((ROME,), *commands))

    grant = replace(GRANT, sha256=credential, tenants=allowed)
    assert records_of(result) == {ROME.id: replace(ROME, grant=grant)}
    assert [remedy in doubt for doubt in result.unclear] == [True] * bool(remedy)


@pytest.mark.parametrize("removal", [RemoveNode, RemoveLostNode])
def test_a_removed_node_stays_revoked_unless_it_has_joined_again(removal: Any) -> None:
    node = a_node("n2", boot_id=as_off("boot-1"), state=NodeState.SILENT)
    node = replace(node, id=world_of().ids.new("node"))
    (removed,) = audited((node,), removal(node_id=node.id, by=USER))
    result = restored((), [removed])

    assert refusal_of(records_of(result)[node.name], "any serial")
    assert "confirm it off" in result.unclear[0]
    again = restored((), [removed, replace(removed, action="node.admitted", object=node.name)])
    assert again.items == []
    assert "has joined again" in again.unclear[0]


A, B, NEWER, LONG = "tenant-a", "tenant-b", "tenant-c", "tenant-" + "d" * 200
TENANTS = tuple(Tenant(id=it, name=it[:9], **TIMES) for it in (A, B, LONG, NEWER))
SHARED: dict[str, Record] = {
    "network": Network(id="network-1", name="lan", bridge="br0", **TIMES),
    "template": Template(id="template-1", name="base", tenant=SHOP.id, labels={}, created_at=NOW),
    "node": a_node("n1"),
}
Tenants = tuple[str, ...] | None


@pytest.mark.parametrize(
    ("kind", "old", "later", "expected", "doubt"),
    [
        ("network", (A, B), [(A,)], (A,), ""),
        ("network", None, [(A, NEWER)], (A,), ""),
        ("network", None, [()], (), ""),
        ("network", (A,), [(B,)], (), ""),
        ("network", (A,), [(), (A, B)], (A,), ""),
        ("network", (A,), [None], (A,), ""),
        ("network", None, [(A,), None], None, ""),
        ("network", (A, B), [(LONG, A)], (A,), ""),
        ("template", (A,), [None], (), ""),
        ("template", None, [(A,)], None, ""),
        ("node", None, [(A,)], (A,), ""),
        ("node", None, [(NEWER,)], (), "share of node n1 (it lacks newer tenants"),
        ("node", (A,), [(A, B)], (A,), "share of node n1 (it lacks newer tenants"),
        ("node", (A,), [None], (A,), "share of node n1 (it lacks newer tenants"),
        ("pool", (A, B), [(A,)], (A,), ""),
        ("pool", (A, B), [(A, NEWER)], (A,), "share of pool fast (it lacks newer tenants"),
    ],
)
def test_a_withdrawn_share_stays_withdrawn(
    kind: str, old: Tenants, later: list[Tenants], expected: Tenants, doubt: str
) -> None:
    object_id = SHARED[kind].id if kind in SHARED else "pool.fast"
    shares = () if old is None else (Share(id=object_id, tenants=old),)
    backup = (*SHARED.values(), SHOP, *TENANTS[:-1], *shares)
    commands = (SetShare(kind=kind, object_id=object_id, tenants=it, by=USER) for it in later)
    result = restored(backup, audited((*backup, TENANTS[-1]), *commands))

    share = dict(result.items).get(keys.key_of(Share, object_id))
    assert (None if share is None else unpack(share, Share).tenants) == expected
    assert len(result.revoked) == (old != expected)
    assert [it.startswith(doubt) for it in result.unclear] == [True] * bool(doubt)


def reservations(name: str, *later: Tenants) -> list[AuditRecord]:
    """Return the audit records of a node that has joined with a new id, and was reserved."""
    node = replace(a_node(name, boot_id=as_off("boot-1")), id=NODE_IDS.new("node"))
    shares = (SetShare(kind="node", object_id=node.id, tenants=it, by=USER) for it in later)
    return audited((*TENANTS, node), *shares)


NODE_IDS = world_of().ids


@pytest.mark.parametrize(
    ("log", "awaited", "expected"),
    [
        (reservations("n2", (A,)), ("n1", "n2"), {"n2": (A,)}),
        (reservations("n2", (A,), None), ("n1",), {}),
        (reservations("n2", (A,)) + reservations("n2", (B,)), ("n1", "n2"), {"n2": (B,)}),
        (reservations("n1", (A,)), ("n1",), {"n1": (A,)}),
    ],
)
def test_a_node_that_has_joined_since_the_backup_stays_reserved(
    log: list[AuditRecord], awaited: tuple[str, ...], expected: dict[str, Tenants]
) -> None:
    items = restored((a_cluster(), a_node("n1"), *TENANTS), log).items

    names = {it.id: it.name for _, it in records_in(items, Node)}
    assert {names[it.id]: it.tenants for _, it in records_in(items, Share)} == expected
    assert made(list(items)).nodes == awaited


def test_a_newer_node_that_was_reserved_and_removed_is_not_awaited() -> None:
    (reserved,) = reservations("n2", (A,))
    items = restored(TENANTS, [reserved, replace(reserved, action="node.removed")]).items

    assert not list(records_in(items, Node, Share))


HUB: dict[str, Any] = {"hub_cell_id": "hub000", "hub_name": "hub", "public": b"", "created_at": NOW}
MEMBER = Membership(id=MEMBERSHIP, cell="cell-1", name="oslo", at_most=Role.OPERATOR, **HUB)
OSLO = Cell(id="cell-1", name="oslo", cell_id="oslo00", state=CellState.JOINED, **TIMES)


def cap(value: Role) -> SetCap:
    return SetCap(at_most=value, by=USER)


@pytest.mark.parametrize(
    ("record", "commands", "expected"),
    [
        (MEMBER, [cap(Role.VIEWER)], replace(MEMBER, at_most=Role.VIEWER)),
        (MEMBER, [cap(Role.VIEWER), cap(Role.CLUSTER_ADMIN)], MEMBER),
        (MEMBER, [LeaveHub(by=USER)], replace(MEMBER, leaving=True)),
        (OSLO, [RemoveCell(cell_id=OSLO.id, by=USER)], None),
        (OSLO, [RemoveCell(cell_id=OSLO.id, at_once=True, by=USER)], None),
        (OSLO, [ChangeCell(cell_id=OSLO.id, name="bergen", by=USER)], OSLO),
    ],
)
def test_a_cells_cap_stays_lowered_and_its_membership_ended(
    record: Record, commands: list[Any], expected: Record | None
) -> None:
    result = restored((a_cluster(), record), audited((record,), *commands))

    assert records_of(result).get(record.id) == expected
    assert len(result.revoked) == (record != expected)
    assert ["cell leave" in it for it in result.unclear] == [True] * (expected is None)


def test_a_refused_request_revokes_nothing() -> None:
    (deletion,) = audited(BACKUP, DeleteApiKey(key_id=KEY.id, by=USER))
    assert restored(BACKUP, [replace(deletion, refused="forbidden")]).revoked == ()


def test_a_node_stays_revoked_or_is_named_if_it_has_joined_again_without_a_number() -> None:
    (revoked,) = audited((), RevokeNode(name=a_node("n1").name, reason="stolen", by=USER))
    (admission,) = records_of(restored((), [revoked])).values()
    assert isinstance(admission, Admission)
    assert (admission.id, admission.revoked_at) == (revoked.object, revoked.at)
    numbered = replace(admission, revoked_at=None, enrolment=2)
    assert records_of(restored((numbered,), [revoked])) == {
        admission.id: replace(admission, enrolment=2)
    }
    joined = replace(revoked, action="node.admitted")
    again = restored((), [revoked, joined])
    assert again.items == []
    (doubt,) = again.unclear
    assert doubt.startswith(f"node {revoked.object} (it was revoked and has joined again")
    assert restored((), [joined]).unclear == restored((), [revoked, joined, revoked]).unclear == ()


REVOKE = RevokeNode(name="n1", reason="stolen", by=USER)
FIRST = Admission(id="n1", address="10.0.0.1", approved=True, serials=("a",), created_at=NOW)
# As ``pki.shown_serial`` names them, by enrolment. The backup knows no serial but the first.
CERTIFICATES = ("a", "b/1", "c/2")


def rejoin(number: int) -> list[Any]:
    token = f"join-{number}"
    issued: dict[str, Any] = {"key_sha256": f"key-{number}", "serial": f"new-{number}"}
    return [
        REVOKE,
        MakeJoinToken(id=token, sha256="", nodes=(), needs_approval=False, lifetime_s=9, by=USER),
        Enrol(token_id=token, name="n1", address="10.0.0.2", expires_at=NOW, **issued),
    ]


@pytest.mark.parametrize(
    ("backup", "commands", "valid", "enrolment", "remedy"),
    [
        ((), rejoin(1), ["b/1", "c/2"], 1, ""),
        ((FIRST,), rejoin(1), ["b/1", "c/2"], 1, ""),
        ((FIRST,), [*rejoin(1), *rejoin(2)], ["c/2"], 2, ""),
        ((FIRST,), [*rejoin(1), REVOKE], [], 1, ""),
        ((replace(FIRST, enrolment=1),), [], ["b/1", "c/2"], 1, ""),
        ((replace(FIRST, serials=(), revoked_at=NOW),), rejoin(1)[1:], [], 1, "enrol it again"),
    ],
)
def test_only_the_certificates_of_a_nodes_last_enrolment_are_valid_after_a_restore(
    backup: tuple[Record, ...], commands: list[Any], valid: list[str], enrolment: int, remedy: str
) -> None:
    result = restored((a_cluster(), *backup), audited(backup, *commands))
    puts = {put.key: put.value for put in made(list(result.items)).puts}
    stored = puts.get(keys.record_key(FIRST))
    admission = None if stored is None else unpack(stored, Admission)

    assert [shown for shown in CERTIFICATES if not refusal_of(admission, shown)] == valid
    assert admission is not None
    assert (admission.enrolment, admission.key_sha256) == (enrolment, "")
    assert [remedy in doubt for doubt in result.unclear] == [True] * bool(remedy)


def test_a_backup_from_before_the_upgrade_gets_no_number_of_an_enrolment() -> None:
    cluster = a_cluster(schema_level=REVIEW_LEVEL - 1)
    result = restored((cluster,), audited((), *rejoin(1)))

    assert records_of(result) == {cluster.id: cluster}
    assert "its old certificate may be valid again" in result.unclear[0]


@pytest.mark.parametrize(("count", "is_abridged"), [(1000, False), (2000, True)])
def test_a_role_stays_revoked_beside_many_others_or_is_named(count: int, is_abridged: bool) -> None:
    many = {f"tenant-{number:030}": Role.OPERATOR for number in range(count)}
    user = replace(ADA, roles=ADA.roles | many)
    result = restored((user,), audited((user,), role(None)))

    assert records_of(result) == {ADA.id: user if is_abridged else replace(ADA, roles=many)}
    assert result.unclear == ("user ada (its audit record is abridged)",) * is_abridged


def test_a_long_trust_and_a_long_group_rule_stay_revoked() -> None:
    group, trust = "g" * 250, replace(TRUST, claims={"sub": "s" * 250})
    backup = (replace(SSO, rules=(replace(RULE, group=group),)), replace(CI, trusts=(trust,)))
    end = EndTrusts(account_id=CI.id, provider_id=SSO.id, claims=None, by=USER)
    result = restored(backup, audited(backup, replace(rule(None), group=group), end))

    assert records_of(result) == {SSO.id: replace(SSO, rules=()), CI.id: replace(CI, trusts=())}
    assert result.unclear == ()


def restore_record(backup_seq: int, number: int, undo: bool) -> AuditRecord:
    marker = Applied(group="", seq=backup_seq, audit=ChainEnd(seq=backup_seq, number=1, link=b"1"))
    items = [(keys.CLUSTER, pack(a_cluster())), (keys.COMMIT_MARKER, pack(marker))]
    record = history_of(made(items, epoch=EPOCH + number, undo_revocations=undo), backup_seq)[0]
    assert isinstance(record, AuditRecord)
    return record


@pytest.mark.parametrize(
    ("restores", "revoked"),
    [
        ([(0, False)], ["api", "node"]),
        ([(0, True)], []),
        ([(0, True), (0, False)], []),
        ([(1, True)], ["api"]),
        ([(2, True)], ["api", "node"]),
        ([(0, True), (1, False)], ["api"]),
    ],
)
def test_a_restore_repeats_no_revocation_that_an_earlier_one_has_undone(
    restores: list[tuple[int, bool]], revoked: list[str]
) -> None:
    node = RevokeNode(name=a_node("n1").name, reason="mistake", by=USER)
    commands = (
        DeleteApiKey(key_id=KEY.id, by=USER),
        node,
        DeleteAccount(account_id=CI.id, by=USER),
    )
    key, node, account = audited(BACKUP, *commands)
    log = [replace(key, seq=1), replace(node, seq=2)]
    log += (restore_record(seq, number, undo) for number, (seq, undo) in enumerate(restores))
    log.append(replace(account, seq=log[-1].seq + 9))

    kinds = sorted(name.split()[0] for name in restored(BACKUP, log).revoked)
    assert kinds == [*revoked, "service"]


def test_the_audit_log_of_another_cluster_is_ignored() -> None:
    (revoked,) = audited((), RevokeNode(name=a_node("n1").name, reason="stolen", by=USER))
    later = LaterChanges("other0")
    later.add([revoked])
    assert (later.until, later.actions, repeat_revocations([], later).items) == (None, {}, [])
