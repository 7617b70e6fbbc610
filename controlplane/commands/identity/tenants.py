"""Creates, changes and deletes tenants."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from controlplane.commands.identity.held_roles import grant_epoch
from controlplane.commands.resources.disk_keys import schedule_destruction
from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    HARDWARE_LEVEL,
    REVIEW_LEVEL,
    STORAGE_LEVEL,
    TOPOLOGY_LEVEL,
    KnowsCluster,
    has_level,
    require_level,
)
from controlplane.state.cluster_state import name_of
from controlplane.state.record_kinds import RESOURCES
from shared.derived.problems import NAMED_MAX
from shared.derived.vm_properties import is_deleted
from shared.errors import InUse, StateConflict
from shared.model import DEFAULT_TENANT, Vm
from shared.parts.firewall import DEFAULT_GROUP
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.quota_limits import Quota
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.federation import Cell
from shared.records.identity import Tenant
from shared.records.ledger import DELETED_TENANTS_MAX, LEDGER, LedgerHead
from shared.records.network.security_groups import SecurityGroup

_WHAT = "tenants"
_NEW_IN_0_7 = ("security_groups", "routers", "floating_ips", "load_balancers")


class CreateTenant(Struct, frozen=True, kw_only=True, tag="create_tenant"):
    """Returns the tenant's id. Raises NameTaken, UpgradeUnfinished.

    ``tenant`` is complete except for its id and its times.
    """

    tenant: Tenant
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, _WHAT)
        check_quota_level(transaction, self.tenant.quota)
        return make_named(transaction, self.tenant, self.by)


class ChangeTenant(Struct, frozen=True, kw_only=True, tag="change_tenant"):
    """Returns the tenant's id; None keeps a value. Raises NotFound, UpgradeUnfinished.

    A quota below the present usage is allowed: it only refuses more. For ``placement_policy``, None
    removes it, so that the cluster's counts; it also removes the ``budget``. ``cells`` are ids.
    """

    tenant_id: str
    description: str | None = None
    quota: Quota | None = None
    placement_policy: PlacementPolicy | UnsetType | None = UNSET
    budget: str | UnsetType | None = UNSET
    cells: tuple[str, ...] | None = None
    share_memory: bool | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, _WHAT)
        check_quota_level(transaction, self.quota)
        check_budget_level(transaction, self.budget)
        check_sharing_level(transaction, self.share_memory)
        tenant = transaction.resource(Tenant, self.tenant_id)
        policy = self.placement_policy
        if self.share_memory is not None:
            tenant = replace(tenant, share_memory=self.share_memory)
        if self.cells is not None:
            require_level(transaction, TOPOLOGY_LEVEL, "federation")
            tenant = replace(tenant, cells=dict.fromkeys(self.cells, grant_epoch(transaction)))
        transaction.put(
            replace(
                tenant,
                description=tenant.description if self.description is None else self.description,
                quota=tenant.quota if self.quota is None else self.quota,
                placement_policy=tenant.placement_policy if policy is UNSET else policy,
                budget=tenant.budget if self.budget is UNSET else self.budget,
                updated_at=transaction.now,
            )
        )
        transaction.audit("tenant.change", tenant.id, self.by, tenant.id)
        transaction.event("tenant.changed", tenant.id, self.by, tenant=tenant.id, name=tenant.name)
        return tenant.id


class DeleteTenant(Struct, frozen=True, kw_only=True, tag="delete_tenant"):
    """Returns the tenant's id. Raises NotFound, StateConflict; InUse while it owns something.

    Also while it has other cells, where it may own VMs. Its members lose their roles there, since
    no other tenant ever gets its id. Its key is destroyed later, once its deleted VMs are purged.
    """

    tenant_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        tenant = transaction.resource(Tenant, self.tenant_id)
        if tenant.id == DEFAULT_TENANT:
            raise StateConflict("the tenant 'default' cannot be deleted")
        cells = filter(None, (transaction.find(Cell, cell_id) for cell_id in tenant.cells))
        if names := sorted(cell.name for cell in cells):
            raise InUse(
                f"tenant {tenant.name!r} is also in {', '.join(names)}: delete its VMs there, then "
                f"take it out of every cell (novacron tenant set {tenant.name} --cells '')"
            )
        # Nobody has created this one, and only VMs, which keep the tenant, can use it.
        if (group := transaction.by_name(SecurityGroup, DEFAULT_GROUP, tenant.id)) is not None:
            transaction.delete(SecurityGroup, group.id)
        owned = list(islice(_owned(transaction, tenant.id), NAMED_MAX + 1))
        if owned:
            more = ", …" if len(owned) > NAMED_MAX else ""
            raise InUse(
                f"tenant {tenant.name!r} still has {', '.join(owned[:NAMED_MAX])}{more}: delete "
                "them first"
            )
        keep_tenant_name(transaction, tenant)
        for key in [key for key in transaction.all_of(TenantKey) if key.tenant == tenant.id]:
            schedule_destruction(transaction, key, self.by)
        return delete_named(transaction, tenant, self.by)


def check_quota_level(records: KnowsCluster, quota: Quota | None) -> None:
    """Raise UpgradeUnfinished for a limit that the previous release would drop."""
    if quota is not None and quota.networks is not None:
        require_level(records, STORAGE_LEVEL, "a network quota")
    if quota is not None and any(getattr(quota, name) is not None for name in _NEW_IN_0_7):
        require_level(records, TOPOLOGY_LEVEL, f"a quota of {', '.join(_NEW_IN_0_7)}")


def check_budget_level(records: KnowsCluster, budget: str | UnsetType | None) -> None:
    """Raise UpgradeUnfinished for a budget, which the previous release would drop."""
    if isinstance(budget, str):
        require_level(records, STORAGE_LEVEL, "a budget")


def check_sharing_level(records: KnowsCluster, share_memory: bool | None) -> None:
    """Raise UpgradeUnfinished for shared memory, which the previous release would drop."""
    if share_memory:
        require_level(records, REVIEW_LEVEL, "sharing memory")


def _owned(transaction: Transaction, tenant_id: str) -> Iterator[str]:
    """Yield what a tenant owns, such as ``VM web``."""
    for vm in transaction.all_of(Vm):
        if vm.tenant == tenant_id and not is_deleted(vm):
            yield f"VM {vm.name}"
    for kind, word in RESOURCES.items():
        for record in transaction.all_of(kind):
            _, owner, name = name_of(record)
            if owner == tenant_id:
                yield f"{word} {name}"


def keep_tenant_name(transaction: Transaction, tenant: Tenant) -> None:
    """Record the name of a tenant that is being deleted: the ledger's days have only its id."""
    head = transaction.find(LedgerHead, LEDGER)
    if head is not None and has_level(transaction, TOPOLOGY_LEVEL):
        names = [*head.deleted_tenants.items(), (tenant.id, tenant.name)]
        transaction.put(replace(head, deleted_tenants=dict(names[-DELETED_TENANTS_MAX:])))
