"""Renders the API's responses as Structs for the SDK and the command line.

They read the answers of older and newer releases: each field has a default, and there are no limits
and no enums.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import cache

import msgspec
from msgspec import Struct, inspect

from controlplane.api.stream import Place
from controlplane.features.backups.services.copies import BucketCopyPlan, BucketRecoveryPlan
from controlplane.features.cloud_moves.schemas import CloudMovePlan, CloudReturnPlan
from controlplane.features.clouds.schemas import CloudPlan
from controlplane.features.encryption.schemas import DestructionPlan
from controlplane.features.exports.schemas import CapturePlan, ExportPlan
from controlplane.features.federation.services.global_vms import CellPlanView
from controlplane.features.federation.services.joining import JoinPlan
from controlplane.features.maintenance.schemas import (
    ClusterShutdownPlan,
    ClusterStartPlan,
    MaintenancePlanView,
)
from controlplane.features.peers.services.migrations import PeerMigrationPlan
from controlplane.features.rebalance.schemas import RebalancePlanView, RebalanceView
from controlplane.features.recovery.services.failovers import RecoveryOutlook
from controlplane.features.schedules.schemas import SchedulePlan
from controlplane.features.security_groups.schemas import FirewallPlan
from controlplane.features.selftest.schemas import SelftestPlanView
from controlplane.features.vm_groups.schemas import VmGroupPlan
from controlplane.services.schemas.plan_views import PlanView
from controlplane.services.schemas.pools import PoolPlan
from shared.model import Problem
from tests.reference.client_routes import CLIENT_ROUTES

# The types that clients read, by module. What they contain lies in the first module that needs
# it, and no module needs a later one. A command loads only some of them.
MODULES: dict[str, tuple[str, ...]] = {
    "problem": ("ReasonView",),
    "event": ("EventView", "Place"),
    "operation": ("OperationView",),
    "migration": ("MigrationView",),
    "vm": (
        "VmView",
        "VmRow",
        "ConsoleTicketView",
        "ForeignDomainList",
        "SnapshotList",
        "NicList",
        "TpmView",
        "UpcomingList",
        "VmRelations",
    ),
    "plan": ("PlanView", "CloudPriceView"),
    "node": (
        "NodeView",
        "NodeRow",
        "KsmView",
        "WatchdogsChanged",
        "AdmissionView",
        "JoinTokenView",
        "NewJoinTokenView",
    ),
    "node_hardware": ("NodeHardwareView",),
    "cluster": (
        *("ClusterShutdownPlan", "ClusterStartPlan", "ClusterView"),
        *("FindingList", "RestoreReview", "SettingsView"),
    ),
    "vm_recovery": ("RecoveryView", "UnrecordedFiles"),
    "certificate": ("CertificateView",),
    "capacity": ("CapacityView", "FitView", "SummaryView"),
    "loss": ("LossPreview",),
    "forecast": ("ForecastsView",),
    "rebalance": ("RebalancePlanView", "RebalanceView"),
    "maintenance": ("MaintenanceRunView", "MaintenancePlanView"),
    "selftest": ("SelftestPlanView", "SelftestView"),
    "cost": ("CostsView",),
    "recommendation": ("AppliedView", "DismissedView", "RecommendationList"),
    "usage": ("SeriesView", "UsageTotalView", "UsageView"),
    "alert": ("AlertRouteView", "AlertView", "SilenceView"),
    "webhook": ("DeadLetterList", "EventSinkView", "WebhookView"),
    "backup": (
        *("BackupPlanView", "BackupTargetView", "BackupView", "VaultView"),
        *("BackupSummary", "LastBackups", "BucketCopyPlan", "BucketRecoveryPlan"),
    ),
    "backup_files": ("BackupFilesView",),
    "encryption": ("TenantKeyView", "DestructionPlan"),
    "standby": ("StandbySummary", "StandbyView", "VmCopiesView", "VmNodeLossView"),
    "imports": ("HostKeyView", "ImportPlanView", "ImportSourceView", "ImportView"),
    "login": (
        *("LoginLinkView", "MeView", "SessionTokens", "SessionView"),
        *("RecoveryCodes", "SecondFactorSecret", "SignOnView", "ProviderLogOutView"),
        *("LoginOptions", "TerminalCodeView"),
    ),
    "account": (
        *("ApiKeyView", "NewApiKeyView", "ServiceAccountView", "UserView"),
        *("ShareView", "TenantMemberView", "TenantView"),
    ),
    "provider": ("IdentityProviderView", "ProviderTestView"),
    "audit": ("AuditVerification", "AuditView"),
    "resource": (
        *("FlavorView", "ImageView", "NetworkView", "SshKeyView", "TemplateView", "VolumeView"),
        *("PlacementRuleAnswers", "PlacementRuleView", "PriceListView", "ImageCatalogView"),
        "CapturePlan",
    ),
    "deleted": ("DeletedView", "VolumeDeletionView"),
    "security_group": ("SecurityGroupView", "FirewallPlan"),
    "vm_group": ("VmGroupView", "VmGroupPlan", "GroupLoadView", "MemberAddress"),
    "schedule": ("ScheduleView", "SchedulePlan"),
    "pool": ("PoolView", "PoolPlan", "PoolContents"),
    "cloud": ("CloudView", "CloudPlan", "CloudResourceList", "CloudMovePlan", "CloudReturnPlan"),
    "policy": ("AdmissionRuleView", "ViolationList", "EventRuleView"),
    "router": ("RouterView", "FloatingIpView", "LoadBalancerView"),
    "cell": (
        *("CellView", "CellTenantView", "JoinPlan", "CellTokenView", "MembershipView"),
        *("TenantMap", "Offer", "JoinResult", "BatchResult", "CellLabels", "StrandedVms"),
    ),
    "peer": ("PeerView", "PeerTokenView", "Continuation"),
    "cell_choice": ("CellPlanView", "CellCreationView"),
    "all_cells": (
        *("GlobalVmRow", "GlobalNodeRow", "GlobalAlertView", "IndexView"),
        *("GlobalOperationList", "GlobalEventList", "GlobalSummaryView"),
    ),
    "peer_migration": ("PeerMigrationPlan",),
    "recovery": ("RecoveryPlanView", "RecoveryStatus", "RecoveryOutlook"),
    "batch": ("BatchItem",),
    "export": ("ExportPlan",),
    "guest": ("GuestFacts",),
    "replica": ("PublicKeys", "Readiness", "TargetGroup"),
    "enrolment": ("EnrolmentView", "VaultEnrolmentView"),
}
# The transport needs these, so ``sdk/errors.py`` defines them.
ERROR_TYPES = frozenset({"FieldError", "Problem"})
# A type with one of these fields stays out of logs and tracebacks.
SECRET_FIELDS = frozenset({"client_secret", "password", "secret", "token", "user_data"})
# Shown field by field, also those of a newer release.
MAPPINGS = frozenset({"NodeCounts", "Quota", "VersionFacts"})
NAMES: dict[type[inspect.Type], str] = {
    inspect.AnyType: "Any",
    inspect.BoolType: "bool",
    inspect.DateTimeType: "datetime",
    inspect.DateType: "date",
    inspect.FloatType: "float",
    inspect.IntType: "int",
    inspect.NoneType: "None",
    inspect.StrType: "str",
}
EMPTY = {"str": '""', "int": "0", "float": "0.0", "bool": "False", "tuple": "()", "dict": "{}"}
# Flags that hold for a release that does not send them.
TRUE_IF_ABSENT = frozenset({"rebalance"})
COLUMNS = 100
HEAD = '''\
"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations
'''


def render(module: str) -> str:
    """Return a whole module."""
    kinds = [kind for kind, place in places().items() if place == module]
    body = "".join(f"\n\n{_struct(kind)}" for kind in kinds)
    return f"{HEAD}\n{''.join(_imports(module, kinds, body))}{body}"


@cache
def places() -> dict[type[Struct], str]:
    """Return all types that clients read, each after its parts, with its module."""
    known = {kind.__name__: kind for kind in _parts_of(_answers())}
    found: dict[type[Struct], str] = {}
    for module, names in MODULES.items():
        for kind in _parts_of([known[name] for name in names]):
            found.setdefault(kind, "errors" if kind.__name__ in ERROR_TYPES else module)
    return found


def _answers() -> list[type[Struct]]:
    views = [
        view for route in CLIENT_ROUTES for view in (route.view, route.rows) if view is not None
    ]
    return [
        *views,
        ClusterShutdownPlan,
        ClusterStartPlan,
        PlanView,
        RecoveryOutlook,
        RebalancePlanView,
        RebalanceView,
        MaintenancePlanView,
        SelftestPlanView,
        FirewallPlan,
        VmGroupPlan,
        SchedulePlan,
        PoolPlan,
        CloudPlan,
        CloudMovePlan,
        CloudReturnPlan,
        CapturePlan,
        BucketCopyPlan,
        BucketRecoveryPlan,
        ExportPlan,
        DestructionPlan,
        CellPlanView,
        JoinPlan,
        PeerMigrationPlan,
        Place,
        Problem,
    ]


def _parts_of(kinds: list[type[Struct]]) -> dict[type[Struct], None]:
    """Return types with all that they contain, each after its parts."""
    found: dict[type[Struct], None] = {}
    for kind in kinds:
        if kind not in found:
            inner = [part for field in fields(kind) for part in _structs(field.type)]
            found |= _parts_of(inner) | {kind: None}
    return found


@cache
def fields(kind: type[Struct]) -> tuple[inspect.Field, ...]:
    found = inspect.type_info(kind)
    assert isinstance(found, inspect.StructType)
    return found.fields


def _structs(kind: inspect.Type) -> Iterator[type[Struct]]:
    """Yield the Structs that an annotation names."""
    match kind:
        case inspect.StructType(cls=cls) if not _is_mapping(kind):
            yield cls
        case inspect.UnionType() if not _is_mapping(kind):
            for each in kind.types:
                yield from _structs(each)
        case inspect.VarTupleType():
            yield from _structs(kind.item_type)


def _is_mapping(kind: inspect.Type) -> bool:
    """Return whether an object is read as it is sent: any of several kinds, or a patch."""
    if isinstance(kind, inspect.UnionType):
        return sum(isinstance(each, inspect.StructType) for each in kind.types) > 1
    return isinstance(kind, inspect.StructType) and (
        kind.cls.__name__ in MAPPINGS or any(map(_may_be_unset, kind.fields))
    )


def _may_be_unset(field: inspect.Field) -> bool:
    return not field.required and field.default is field.default_factory is msgspec.NODEFAULT


def has_secret(kind: type[Struct]) -> bool:
    return "__repr__" in vars(kind) or not SECRET_FIELDS.isdisjoint(kind.__struct_fields__)


def _struct(kind: type[Struct]) -> str:
    lines = [f"class {kind.__name__}({'Secret' if has_secret(kind) else 'Struct'}, frozen=True):"]
    for field in fields(kind):
        default = _default(field)
        if field.name != field.encode_name:
            default = f'field(default={default}, name="{field.encode_name}")'
        lines.append(f"    {field.name}: {_annotation(field.type)} = {default}")
    return "\n".join(lines) + "\n"


def _annotation(kind: inspect.Type) -> str:
    """Return the type of a field. A number that is not finite is sent as null."""
    if isinstance(kind, inspect.FloatType | inspect.DateTimeType | inspect.DateType):
        return f"{_inner(kind)} | None"
    return _inner(kind)


def _inner(kind: inspect.Type) -> str:
    if _is_mapping(kind):
        optional = isinstance(kind, inspect.UnionType) and kind.includes_none
        return "dict[str, Any] | None" if optional else "dict[str, Any]"
    match kind:
        case inspect.Metadata():
            return _inner(kind.type)
        case inspect.StructType():
            return kind.cls.__name__
        case inspect.UnionType():
            return " | ".join(map(_inner, kind.types))
        case inspect.VarTupleType():
            return f"tuple[{_inner(kind.item_type)}, ...]"
        case inspect.DictType():
            return f"dict[{_inner(kind.key_type)}, {_inner(kind.value_type)}]"
        case inspect.EnumType():
            return "str"
        case inspect.LiteralType():
            return type(kind.values[0]).__name__
    return NAMES[type(kind)]


def _default(field: inspect.Field) -> str:
    annotation = _annotation(field.type)
    if annotation.endswith("None") or annotation == "Any":
        return "None"
    if annotation == "bool" and field.name in TRUE_IF_ABSENT:
        return "True"
    plain = re.split(r"\W", annotation)[0]
    return EMPTY.get(plain, f"{plain}()")


def _imports(module: str, kinds: list[type[Struct]], body: str) -> Iterator[str]:
    if times := [name for name in ("date", "datetime") if re.search(rf"[ \[]{name}\b(?!:)", body)]:
        yield f"from datetime import {', '.join(times)}\n"
    if "Any" in body:
        yield "from typing import Any\n"
    if times or "Any" in body:
        yield "\n"
    names = [name for name, use in (("Struct", "(Struct,"), ("field", "= field(")) if use in body]
    yield f"from msgspec import {', '.join(names)}\n" if names else ""
    found: dict[str, set[str]] = {"..secret": {"Secret"}} if "(Secret," in body else {}
    for kind in kinds:
        for part in (part for field in fields(kind) for part in _structs(field.type)):
            if (place := places()[part]) != module:
                source = "..errors" if place == "errors" else f".{place}"
                found.setdefault(source, set()).add(part.__name__)
    yield "\n" if found and names else ""
    for source in sorted(found):
        line = f"from {source} import {', '.join(sorted(found[source]))}"
        assert len(line) <= COLUMNS
        yield f"{line}\n"
