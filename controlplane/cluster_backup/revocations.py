"""Repeats in a backup's records the revocations that a replica has audited since. Pure.

Access is only ever reduced: a right that was granted since the backup does not come back. Only a
security group can get newer rules, where no rules express what it allowed both then and last.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.cluster_backup import withdrawals
from controlplane.cluster_backup.lookups import (
    ABRIDGED,
    Items,
    changes_of,
    has_action,
    lower_role,
    records_in,
)
from controlplane.cluster_backup.restoration import ACTION, UNDONE_AFTER
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.store import keys
from shared.model import Record
from shared.parts.firewall import RULES_MAX, FirewallRule, parse_rule
from shared.records.admission import Admission
from shared.records.cluster import Cluster
from shared.records.coordination import Applied
from shared.records.history_entries import AuditRecord
from shared.records.identity import Account, ApiKey, ServiceAccount, Tenant, User
from shared.records.network.security_groups import CHANGED_RULES, SecurityGroup
from shared.records.peering.peers import Peer
from shared.records.sign_on import IdentityProvider
from shared.runtime.codec import pack, unpack
from shared.runtime.ids import cell_of_id

_Access = ApiKey | User | ServiceAccount | IdentityProvider | Peer | SecurityGroup
_ByObject = dict[str, list[AuditRecord]]

_KINDS: dict[type[Record], str] = {
    ApiKey: "api_key",
    User: "user",
    ServiceAccount: "service_account",
    IdentityProvider: "identity_provider",
    Peer: "peer",
    SecurityGroup: "security_group",
}
_REMOVED = ("node.removed", "node.remove_lost")
_REVOKED = ("node.revoked", *_REMOVED)
_OF_NODES = (*_REVOKED, "node.admitted", "node.waits_for_approval")
_ACTIONS = (*_OF_NODES, *withdrawals.ACTIONS)
# Logins and reads, which nobody repeats.
_NO_CHANGES = ("session.", "login_link.", "backup.list_files", "backup.download_files")
# Until the upgrade to 0.8 is finalized, no number tells the old certificate from the new one.
_JOINED_AGAIN = "it was revoked and has joined again: its old certificate may be valid again"
_STILL_REVOKED = "it has joined again, but is revoked in the backup: enrol it again"
_NODE_REMOVED = "it was removed: if it is listed, confirm it off and remove it again"
_REMOVE_AGAIN = "it was removed: remove it again"
_RULES_LOST = "it lacks newer rules: add them again"
_RULES_NEWER = "it has newer rules that may allow more than the backup's: check them"
_PEERS_NEWER = "its rules now name another group: check that it exists and has all its members"
_PEER_RENEWED = "its credential was replaced: link it with a new token"
_NO_PASSWORD = "the old password is deleted: set a new one if it is needed"
_FACTOR_LOST = "the second factor has changed and is deleted: set it up again"
_DISABLED = "the user is disabled, or the directory's password alone would log in"


class LaterChanges:
    """Collects the ``count`` audit records that a replica has beyond a backup, ``until`` a time."""

    def __init__(self, cell: str) -> None:
        self._cell = cell
        self.until: datetime | None = None
        self.count = 0
        self.actions: Counter[str] = Counter()
        self._of_access: list[AuditRecord] = []
        # By a record's ``seq``, that of the restore that has undone it.
        self._undone: dict[int, int] = {}

    def add(self, records: Iterable[AuditRecord]) -> None:
        """Take records in their order. The host's files may have some of another cluster."""
        for record in records:
            if cell_of_id(record.id) != self._cell:
                continue
            self.until, self.count = record.at, self.count + 1
            if record.refused or record.action.startswith(_NO_CHANGES):
                continue
            self.actions[record.action] += 1
            if record.action == ACTION:
                self._add_restore(record)
            elif record.action in _ACTIONS or record.action.partition(".")[0] in _KINDS.values():
                self._of_access.append(record)

    def _add_restore(self, restore: AuditRecord) -> None:
        # A backup from between a change and its undo has put the change into effect again.
        self._undone = {
            seq: undo for seq, undo in self._undone.items() if not seq <= restore.previous < undo
        }
        for _, after in changes_of([restore], UNDONE_AFTER):
            for record in self._of_access:
                if isinstance(after, int) and record.seq > after:
                    self._undone.setdefault(record.seq, restore.seq)

    def in_effect(self) -> tuple[_ByObject, _ByObject]:
        """Return the records that no restore has undone: by id, and those of nodes by name."""
        by_id: _ByObject = {}
        nodes: _ByObject = {}
        for record in self._of_access:
            if record.seq in self._undone:
                continue
            if record.action not in _OF_NODES:
                by_id.setdefault(record.object, []).append(record)
            elif name := record.name if record.action in _REMOVED else record.object:
                nodes.setdefault(name, []).append(record)
        return by_id, nodes


class Revocations(Struct, frozen=True):
    """A backup's ``items`` without the access that was ``revoked``, which is listed in words.

    ``unclear`` names what the audit log cannot bring up to date, so that a person has to.
    """

    items: Items
    revoked: tuple[str, ...] = ()
    unclear: tuple[str, ...] = ()


def last_seq(items: Items) -> int:
    """Return the ``seq`` of the last entry of history that a backup includes."""
    marker = next((value for key, value in items if key == keys.COMMIT_MARKER), None)
    return 0 if marker is None else unpack(marker, Applied).seq


def repeat_revocations(items: Items, later: LaterChanges) -> Revocations:
    result, revoked, unclear = dict(items), list[str](), list[str]()
    by_id, nodes = later.in_effect()
    records = {
        key: record
        for key, record in records_in(items, *_KINDS)
        # The hub sends its copies again.
        if isinstance(record, _Access) and not getattr(record, "hub_id", "")
    }
    tenants = {
        record.id: record.name
        for _, record in records_in(items, Tenant)
        if isinstance(record, Tenant)
    }
    providers = (record for record in records.values() if isinstance(record, IdentityProvider))
    directories = {provider.id for provider in providers if provider.directory}
    for key, record in records.items():
        word, audited = _KINDS[type(record)], by_id.get(record.id)
        if not audited:
            continue
        name = f"{word.replace('_', ' ')} {record.name or record.id}"
        if isinstance(record, SecurityGroup):
            name += f" of tenant {tenants.get(record.tenant, record.tenant)}"
        reduced, doubts = record, set[str]()
        if isinstance(record, Peer):
            reduced = _reduced_peer(record, audited, doubts)
        elif isinstance(record, SecurityGroup):
            reduced = _reduced_group(record, audited, doubts)
        elif has_action(audited, f"{word}.delete"):
            del result[key]
            revoked.append(name)
            continue
        elif isinstance(record, IdentityProvider):
            reduced = _reduced_provider(record, audited, doubts)
        elif isinstance(record, Account):
            reduced = _reduced_account(record, audited, doubts)
        if isinstance(reduced, User):
            reduced = _without_old_credentials(reduced, audited, directories, doubts)
        if reduced != record:
            result[key] = pack(reduced)
            revoked.append(
                f"{'rules' if isinstance(record, SecurityGroup) else 'rights'} of {name}"
            )
        if doubts:
            unclear.append(f"{name} ({'; '.join(sorted(doubts))})")
    clusters = (record for _, record in records_in(items, Cluster) if isinstance(record, Cluster))
    is_finalized = all(cluster.schema_level >= REVIEW_LEVEL for cluster in clusters)
    for node, entries in nodes.items():
        key = keys.key_of(Admission, node)
        known = unpack(result[key], Admission) if key in result else None
        admission, doubt = _last_admission(node, known, entries, is_finalized=is_finalized)
        if admission is not None:
            result[key] = pack(admission)
            revoked.append(f"{'' if admission.revoked_at else 'old certificates of '}node {node}")
        if doubt:
            unclear.append(f"node {node} ({doubt})")
    removed = {it.object for entries in nodes.values() for it in entries if it.action in _REMOVED}
    for withdrawal in withdrawals.since_backup(items, by_id, removed):
        for written in filter(None, (withdrawal.record, withdrawal.newer_node)):
            result[keys.record_key(written)] = pack(written)
        if withdrawal.deleted_key:
            del result[withdrawal.deleted_key]
        if withdrawal.record is not None or withdrawal.deleted_key:
            revoked.append(withdrawal.name)
        if withdrawal.doubt:
            unclear.append(f"{withdrawal.name} ({withdrawal.doubt})")
    return Revocations(list(result.items()), tuple(revoked), tuple(unclear))


def _last_admission(
    node: str, known: Admission | None, audited: Sequence[AuditRecord], *, is_finalized: bool
) -> tuple[Admission | None, str]:
    """Return the admission that replaces the backup's ``known`` one, if any, and a doubt."""
    last, numbers = audited[-1], changes_of(audited, "enrolment") if is_finalized else []
    number = next((after for _, after in numbers[-1:] if isinstance(after, int)), 0)
    enrolment = number or (known.enrolment if known else 0)
    admission = Admission(
        id=node, address="", approved=False, created_at=last.at, enrolment=enrolment
    )
    if last.action in _REVOKED:
        doubt = _NODE_REMOVED if last.action in _REMOVED else ""
        return replace(admission, revoked_at=last.at), doubt
    if known is not None and known.revoked_at is not None:
        return replace(known, enrolment=enrolment), _STILL_REVOKED
    if not number:
        return None, _JOINED_AGAIN if has_action(audited, *_REVOKED) else ""
    addresses = [
        known.address if known else "",
        *(new for _, new in changes_of(audited, "address")),
    ]
    return replace(admission, approved=True, address=str(addresses[-1])), ""


def _reduced_account(
    account: User | ServiceAccount, audited: Sequence[AuditRecord], doubts: set[str]
) -> User | ServiceAccount:
    if (disabled := changes_of(audited, "disabled")) and disabled[-1][1]:
        account = replace(account, disabled=True)
    for _, after in changes_of(audited, "roles")[-1:]:
        if not isinstance(after, dict):
            doubts.add(ABRIDGED)
            continue
        roles = {place: lower_role(role, after.get(place)) for place, role in account.roles.items()}
        account = replace(account, roles={place: role for place, role in roles.items() if role})
    if isinstance(account, ServiceAccount):
        removed = [before for before, _ in changes_of(audited, "trusts")]
        if any(isinstance(trusts, str) for trusts in removed):
            doubts.add(ABRIDGED)
        kept = (trust for trust in account.trusts if trust.id not in str(removed))
        account = replace(account, trusts=tuple(kept))
    return account


def _without_old_credentials(
    user: User, audited: Sequence[AuditRecord], directories: set[str], doubts: set[str]
) -> User:
    """Return a user who cannot log in with a replaced password or second factor.

    The audit log has no secrets, so the new ones cannot be restored. The password alone must not
    log in if the backup or the last audited change requires a factor.
    """
    begin, end = "user.begin_second_factor", "user.end_second_factor"
    of_factor = [entry.action for entry in audited if entry.action in (begin, end)]
    lacks_factor = bool(of_factor) and (of_factor[-1] == begin or user.second_factor is not None)
    if user.password and (lacks_factor or changes_of(audited, "password")):
        user = replace(user, password="")
        doubts.add(_NO_PASSWORD)
    if lacks_factor:
        user = replace(user, totp=None)
        doubts.add(_FACTOR_LOST)
        if any(login.provider in directories for login in user.logins):
            user = replace(user, disabled=True)
            doubts.add(_DISABLED)
    return user


def _reduced_peer(peer: Peer, audited: Sequence[AuditRecord], doubts: set[str]) -> Peer:
    """Return a peer with what it may still pull.

    A removed one stays, as if it were unreachable: VMs of the backup may be held for it.
    """
    grant, is_removed = peer.grant, has_action(audited, "peer.delete")
    if is_removed:
        doubts.add(_REMOVE_AGAIN)
    if grant is None:
        return peer
    if is_removed or changes_of(audited, "grant.sha256"):
        doubts.add(_REMOVE_AGAIN if is_removed else _PEER_RENEWED)
        return replace(peer, grant=replace(grant, sha256=""))
    for _, after in changes_of(audited, "grant.tenants")[-1:]:
        if isinstance(after, list):
            grant = replace(grant, tenants=tuple(kept for kept in grant.tenants if kept in after))
        else:
            doubts.add(ABRIDGED)
    return replace(peer, grant=grant)


def _reduced_group(
    group: SecurityGroup, audited: Sequence[AuditRecord], doubts: set[str]
) -> SecurityGroup:
    """Return a group without its closed ports. A deleted one stays: the backup's NICs need it."""
    if has_action(audited, "security_group.delete"):
        doubts.add(_REMOVE_AGAIN)
    inbound = _reduced_rules(
        group.inbound, "inbound", RULES_MAX - len(group.outbound), audited, doubts
    )
    outbound = _reduced_rules(group.outbound, "outbound", RULES_MAX - len(inbound), audited, doubts)
    if len(inbound) + len(outbound) > RULES_MAX:
        inbound = _reduced_rules(
            group.inbound, "inbound", RULES_MAX - len(outbound), audited, doubts
        )
    return replace(group, inbound=inbound, outbound=outbound)


def _reduced_rules(
    old: tuple[FirewallRule, ...],
    direction: str,
    limit: int,
    audited: Sequence[AuditRecord],
    doubts: set[str],
) -> tuple[FirewallRule, ...]:
    """Return what both a backup's rules and the last audited ones allow, at most the latter."""
    later, changes = list(old), changes_of(audited, direction + CHANGED_RULES)
    if len(changes) != len(changes_of(audited, direction)):
        doubts.add(ABRIDGED)  # Release 0.7 has made a change.
    for removed, added in changes:
        assert isinstance(removed, list), "the texts of rules"
        assert isinstance(added, list), "the texts of rules"
        if not set(removed) <= set(map(str, later)):
            later = _common(old, later, limit)  # The change was made after an earlier restore.
        later = [rule for rule in later if str(rule) not in removed]
        later += map(parse_rule, added)
    kept = _common(old, later, limit)
    if not all(_allow(old, rule) for rule in kept):
        doubts.add(_RULES_NEWER)
    if {rule.group for rule in kept} - {"", *(rule.group for rule in old)}:
        doubts.add(_PEERS_NEWER)
    if not all(_allow(kept, rule) for rule in later):
        doubts.add(_RULES_LOST)
    return tuple(kept)


def _common(
    old: Sequence[FirewallRule], later: Sequence[FirewallRule], limit: int
) -> list[FirewallRule]:
    """Return rules for all that both lists allow; ``later`` if that takes more than ``limit``."""
    unchanged = [rule for rule in old if _allow(later, rule)]
    parts: list[FirewallRule] = []
    for rule in old:
        for other in () if rule in unchanged else later:
            part = _intersection(rule, other)
            if part is not None and not _allow((*unchanged, *parts), part):
                parts = [*(earlier for earlier in parts if not part.covers(earlier)), part]
        if len(unchanged) + len(parts) > limit:
            return list(later)
    kept = [*unchanged, *parts]
    return [rule for rule in old if rule in kept] + [rule for rule in kept if rule not in old]


def _intersection(rule: FirewallRule, later: FirewallRule) -> FirewallRule | None:
    """Return a rule for what an old rule and a later one both allow; None if nothing.

    A group's addresses are unknown here, so the later peer applies if either names another group.
    Its members are known from the nodes' record copies, even if the backup lacks them or the group
    (``commands/cluster/found_filters.py``, ``features/ovn/unrecorded_nics.py``).
    """
    ranges = [ports for ports in (rule.ports, later.ports) if ports]
    ports = (max(low for low, _ in ranges), min(high for _, high in ranges)) if ranges else None
    service = _narrower(FirewallRule(protocol=rule.protocol), FirewallRule(protocol=later.protocol))
    if service is None or (ports and ports[0] > ports[1]):
        return None
    ours = replace(rule, protocol=service.protocol, ports=ports)
    theirs = replace(later, protocol=service.protocol, ports=ports)
    if theirs.covers(ours) or not (ours.group or theirs.group):
        return _narrower(ours, theirs)
    return theirs


def _narrower(one: FirewallRule, other: FirewallRule) -> FirewallRule | None:
    return one if other.covers(one) else other if one.covers(other) else None


def _allow(rules: Iterable[FirewallRule], other: FirewallRule) -> bool:
    return any(rule.covers(other) for rule in rules)


def _reduced_provider(
    provider: IdentityProvider, audited: Sequence[AuditRecord], doubts: set[str]
) -> IdentityProvider:
    later: dict[tuple[str, str], object] = {}
    for before, after in changes_of(audited, "rules"):
        for rules, is_granted in ((before, False), (after, True)):
            if not isinstance(rules, list):
                doubts.add(ABRIDGED)
                continue
            for rule in rules:
                place = (provider.group_key(rule["group"]), rule["tenant"])
                later[place] = rule["role"] if is_granted else None
    kept = []
    for old in provider.rules:
        role = lower_role(
            old.role, later.get((provider.group_key(old.group), old.tenant), old.role)
        )
        if role is not None:
            kept.append(replace(old, role=role))
    return replace(provider, rules=tuple(kept))
