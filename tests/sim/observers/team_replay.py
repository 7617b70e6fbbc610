"""Records tenants independently of the product: who owns what, its amounts, and users' rights."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator

from msgspec import Struct

from shared.derived.vm_properties import fallback_size, is_deleted
from shared.model import Record, Vm
from shared.parts.quota_limits import Quota
from shared.records.cluster import Cluster
from shared.records.identity import WHOLE_CLUSTER, ApiKey, Role, Tenant, User
from shared.records.network.routers import FloatingIp, LoadBalancer, Router
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume
from tests.sim.observers.sign_on_replay import SignOnReplay

_ONE_OF: dict[type[Record], str] = {
    Router: "routers",
    FloatingIp: "floating_ips",
    LoadBalancer: "load_balancers",
}
COUNTED = (
    *(Vm, Volume, ApiKey, StandbySeries, Network),
    *(SecurityGroup, Router, FloatingIp, LoadBalancer),
)
# The roles with which an account changes its tenant's objects; all others only show them.
_CHANGING = frozenset({Role.OPERATOR, Role.TENANT_ADMIN, Role.CLUSTER_ADMIN})
NO_LIMITS = Quota()

Change = tuple[type[Record], str, Record | None]
Amounts = Counter[str]


class Right(Struct, frozen=True):
    """What a user may do in a tenant, or in all of them (WHOLE_CLUSTER)."""

    user: str
    tenant: str
    changes: bool


class TeamReplay:
    """The replayed tenants; ``owners`` has the tenant of every VM that there ever was."""

    def __init__(self) -> None:
        self.tenants: dict[str, Tenant] = {}
        self.owners: dict[str, str] = {}
        self.used: dict[str, Amounts] = {}
        self.sign_ons = SignOnReplay()
        self.schema_level = 0
        self._counted: dict[str, Record] = {}
        # Until when each right held; infinity while it does.
        self._held_until_s: dict[Right, float] = {}

    def take(self, records: Iterable[Change], time_s: float) -> None:
        """Take the changes of one commit, which came at ``time_s``."""
        records = tuple(records)
        for tenant, change in self.changes(records).items():
            total = self.used.setdefault(tenant, Counter())
            total.update(change)
        for kind, record_id, record in records:
            if isinstance(record, COUNTED):
                self._counted[record_id] = record
            elif kind in COUNTED:
                self._counted.pop(record_id, None)
            if isinstance(record, Vm):
                self.owners[record_id] = record.tenant
            elif isinstance(record, Tenant):
                self.tenants[record_id] = record
            elif isinstance(record, Cluster):
                self.schema_level = record.schema_level
            elif kind is Tenant:
                self.tenants.pop(record_id, None)
            elif kind is User:
                self._note_rights(record_id, record, time_s)

    def changes(self, records: Iterable[Change]) -> dict[str, Amounts]:
        """Return by how much a commit changes the use of each tenant that it concerns."""
        found: dict[str, Amounts] = {}
        for kind, record_id, record in records:
            if kind in COUNTED:
                before = self._counted.get(record_id)
                for each, sign in ((before, -1), (record, 1)):
                    if each is not None:
                        total = found.setdefault(owner_of(each), Counter())
                        for measure, amount in amounts_of(each):
                            total[measure] += sign * amount
        return found

    def quota(self, tenant_id: str) -> Quota:
        tenant = self.tenants.get(tenant_id)
        return NO_LIMITS if tenant is None else tenant.quota

    def held_until_s(self, right: Right) -> float:
        """Return when a user lost a right; infinity while they have it, -infinity if never."""
        everywhere = Right(right.user, WHOLE_CLUSTER, right.changes)
        known = (self._held_until_s.get(each, -math.inf) for each in (right, everywhere))
        return max(known)

    def _note_rights(self, user_id: str, user: Record | None, time_s: float) -> None:
        now = _rights(user) if isinstance(user, User) else {}
        for right, until_s in self._held_until_s.items():
            if right.user == user_id and right not in now and until_s == math.inf:
                self._held_until_s[right] = time_s
        self._held_until_s.update(dict.fromkeys(now, math.inf))


def amounts_of(record: Record) -> Iterator[tuple[str, int]]:
    """Count what one record uses of each measure of a quota."""
    if isinstance(record, Vm) and not is_deleted(record) and record.cloud is None:
        yield "vms", 1
        # A size that waits counts, and so does the one that a failed start would go back to.
        shapes = [each for each in (record.spec, record.next_size, fallback_size(record)) if each]
        yield "vcpus", max(each.vcpus for each in shapes)
        yield "memory_mib", max(each.memory_mib for each in shapes)
        # While a node may still refuse a change of the disks, the larger of both states counts.
        states = [(record.spec.disks, record.disks)]
        if record.disks_before is not None:
            states.append((record.disks_before.disks, record.disks_before.state))
        sizes = (
            sum(d.size_gib for d in disks if d.volume is None)
            + sum(math.ceil(s.memory.size_mib / 1024) for s in state.snapshots if s.memory)
            for disks, state in states
        )
        yield "disk_gib", max(sizes)
        kept = ([each for each in state.snapshots if not each.temporary] for _, state in states)
        yield "snapshots", max(map(len, kept))
        yield "addresses", len([port for port in record.ports if port.address and not port.ovn])
        yield "addresses", sum(len(port.virtual_ips + port.leaving_ips) for port in record.ports)
    elif isinstance(record, StandbySeries) and not (record.superseded or record.deleting):
        yield "disk_gib", sum(disk.size_gib for disk in record.disks)
    elif isinstance(record, Volume):
        yield "volumes", 1
        yield "disk_gib", record.size_gib
    elif isinstance(record, ApiKey) and record.tenant:
        yield "api_keys", 1
    elif isinstance(record, Network) and record.ovn is not None:
        yield "networks", 1
    elif isinstance(record, SecurityGroup) and record.name != "default":
        yield "security_groups", 1
    elif type(record) in _ONE_OF:
        yield _ONE_OF[type(record)], 1


def owner_of(record: Record) -> str:
    """Return the tenant that a record counts for."""
    assert isinstance(record, COUNTED), "only these count"
    return record.tenant


def _rights(user: User) -> dict[Right, None]:
    if user.disabled:
        return {}
    found: dict[Right, None] = {}
    for tenant, role in user.roles.items():
        found[Right(user.id, tenant, changes=False)] = None
        if role in _CHANGING:
            found[Right(user.id, tenant, changes=True)] = None
    return found
