"""Lists the features of the control plane, and what makes a replica load each of them.

This module imports no feature.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.api.other_cells import OtherCells
from controlplane.feature import Feature
from controlplane.reconcilers.node.lost_vms import StandbyStarts
from controlplane.services.clouds import CloudVms
from controlplane.services.identity.login_methods import ExternalLogins
from controlplane.services.node.off_plans import StandbyPlans
from controlplane.services.operation_starts import MemberStarts, VmBackups
from controlplane.services.pricing import Pricing
from shared.catalog.entries import Figure, Resource
from shared.catalog.index import CATALOG
from shared.journals.exports import ExportJournal
from shared.model import Node, Operation, Record, Vm
from shared.records.backups import BackupSeries
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.federation import CellToken, HubCopy, HubKey, Membership
from shared.records.network.routers import ProtectedHosts
from shared.records.peering.peers import Departure, Peer
from shared.records.peering.recovery import RecoveryMember
from shared.records.public_certificate import PublicCertificate
from shared.records.standbys import StandbySeries
from shared.records.vm_groups import VmGroup
from shared.records.volumes import Volume


class OnFirstUse(Struct, frozen=True, kw_only=True):
    """The uses of a feature. Until the first one, it must have nothing to do and no findings.

    ``records``: a record of these kinds exists. ``some_records``: one exists for which the function
    is true. ``paths``: a request arrives at or below one of them; ``*`` stands for a parameter.
    ``sagas``: such an operation is open. ``ports``: the core asks for one of them. The feature's
    health ``figures`` are empty until then, so that alerts about deleted records are resolved.
    """

    records: tuple[type[Record], ...] = ()
    some_records: Mapping[type[Record], Callable[[Any], bool]] = {}
    paths: tuple[str, ...] = ()
    sagas: tuple[str, ...] = ()
    ports: tuple[type[Any], ...] = ()
    figures: tuple[str, ...] = ()


def _has_replaced_disks(vm: Vm) -> bool:
    snapshots = vm.disks.snapshots
    return bool(snapshots) and any(snapshot.replaced for snapshot in snapshots)


def _has_reclaimable_space(node: Node) -> bool:
    return node.inventory is not None and any(p.reclaimable_gib for p in node.inventory.pools)


def _has_watchdog(node: Node) -> bool:
    return node.watchdog is not None or (node.inventory is not None and node.inventory.has_watchdog)


def _may_lack_a_pool(node: Node) -> bool:
    return node.pool_loss is not None or bool(node.inventory and node.inventory.stalled_pools)


ALWAYS = None

# A feature comes after those that it requires. Its figures, and the records and paths of its
# resource kinds, follow from its module in the catalog.
_LISTED: dict[str, OnFirstUse | None] = {
    "ledger": ALWAYS,
    "alerts": ALWAYS,
    "ovn": ALWAYS,
    "webhooks": OnFirstUse(),
    "backups": OnFirstUse(
        records=(BackupSeries,),
        some_records={Vm: _has_replaced_disks},
        paths=(
            *("backups", "backup-summary", "last-backups", "vault-enrolments"),
            "vms/*/actions/backup",
        ),
        sagas=(
            "vm.backup",
            "vm.restore",
            "volume.restore",
            "backup.verify",
            "backup_target.recover",
        ),
        ports=(VmBackups,),
    ),
    "standbys": OnFirstUse(
        records=(StandbySeries,),
        some_records={Volume: lambda volume: volume.salvage is not None},
        paths=(
            *("standby-summary", "vms/*/standby", "vms/*/node-loss"),
            "vms/*/actions/start-from-standby",
        ),
        sagas=("vm.standby_start",),
        ports=(StandbyStarts, StandbyPlans),
    ),
    "costs": OnFirstUse(paths=("costs",), ports=(Pricing,)),
    "forecast": ALWAYS,
    "loss": OnFirstUse(paths=("capacity/loss",)),
    "rebalance": ALWAYS,
    "recommendations": OnFirstUse(paths=("recommendations",)),
    "relations": OnFirstUse(paths=("vms/*/relations",)),
    "sign_on": OnFirstUse(
        paths=(
            *("login-options", "sign-ons", "me/actions/add-login", "me/provider-logout"),
            *("service-accounts/*/actions/trust", "service-accounts/*/actions/untrust"),
        ),
        ports=(ExternalLogins,),
    ),
    "selftest": OnFirstUse(paths=("selftests",), sagas=("cluster.selftest",)),
    "expiry": ALWAYS,
    "certificate": OnFirstUse(records=(PublicCertificate,), paths=("cluster/certificate",)),
    "security_groups": ALWAYS,
    "routers": OnFirstUse(records=(ProtectedHosts, VmGroup)),
    "vm_groups": OnFirstUse(ports=(MemberStarts,)),
    "schedules": OnFirstUse(),
    "traces": ALWAYS,
    "federation": OnFirstUse(
        records=(CellToken, HubCopy, HubKey, Membership), paths=("federation",), ports=(OtherCells,)
    ),
    "clouds": OnFirstUse(paths=("vms/*/cloud-price",), ports=(CloudVms,)),
    "imports": OnFirstUse(sagas=("import.copy", "vm.import", "import.back")),
    "cloud_moves": OnFirstUse(
        paths=(
            *("vms/*/actions/migrate-to-cloud", "vms/*/actions/migrate-back"),
            "backups/*/actions/restore-to-cloud",
        ),
        sagas=("backup.cloud_restore", "vm.cloud_migrate", "vm.cloud_return"),
    ),
    "policies": OnFirstUse(paths=("violations",)),
    "undelete": OnFirstUse(
        records=(Deleted,),
        some_records={Node: _has_reclaimable_space},
        paths=("deleted-vms", "deleted-volumes"),
    ),
    "exports": OnFirstUse(
        some_records={Operation: lambda operation: isinstance(operation.saga, ExportJournal)},
        paths=(
            *("exports", "vms/*/actions/export", "backups/*/actions/export"),
            *("vms/*/actions/create-image", "vms/*/actions/create-template"),
        ),
        sagas=("vm.export", "backup.export", "image.capture"),
    ),
    "backup_files": OnFirstUse(paths=("backups/*/files",), sagas=("backup.browse",)),
    "peers": OnFirstUse(
        records=(Departure,),
        some_records={Vm: lambda vm: vm.transit is not None},
        paths=("peering", "peer-tokens", "vms/*/actions/reclaim"),
        sagas=("vm.peer_migrate",),
    ),
    "recovery": OnFirstUse(
        records=(RecoveryMember,),
        # A restore may have lost the plans for which a source still has marked VMs.
        some_records={
            Peer: lambda peer: peer.link is not None,
            Vm: lambda vm: bool(vm.replicated_to or (vm.transit and vm.transit.is_standby)),
        },
        paths=("peering/recovery", "peers/*/actions/continue", "vms/*/actions/clone-copy"),
        sagas=(
            "recovery_plan.failover",
            "recovery_plan.migrate",
            "recovery_plan.test",
            "vm.clone_copy",
        ),
    ),
    "watchdog": OnFirstUse(
        some_records={Node: _has_watchdog},
        paths=("watchdogs", "nodes/*/actions/test-watchdog"),
        sagas=("node.watchdog_test",),
    ),
    "pool_loss": OnFirstUse(some_records={Node: _may_lack_a_pool}, sagas=("node.pool_fence",)),
    "encryption": OnFirstUse(
        records=(TenantKey,),
        paths=("tenants/*/key", "vms/*/actions/encrypt"),
        sagas=("vm.encrypt",),
    ),
    "maintenance": OnFirstUse(
        some_records={Cluster: lambda cluster: cluster.shutdown is not None},
        paths=("cluster/actions/shutdown", "cluster/actions/start"),
    ),
}


def with_catalog(name: str, uses: OnFirstUse) -> OnFirstUse:
    kinds = CATALOG.select(Resource, name)
    return replace(
        uses,
        records=(*(kind.record for kind in kinds), *uses.records),
        paths=(*(f"{kind.word}s" for kind in kinds), *uses.paths),
        figures=tuple(figure.name for figure in CATALOG.select(Figure, name)),
    )


INSTALLED = {name: uses and with_catalog(name, uses) for name, uses in _LISTED.items()}


def import_feature(name: str) -> Feature:
    feature: Feature = importlib.import_module(f"{__package__}.{name}.feature").FEATURE
    return feature
