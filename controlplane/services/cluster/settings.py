"""Serves the cluster's settings: its limits, the CPU model of guests, and the nodes without it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, get_args, get_type_hints

from msgspec import UNSET, Meta, Struct
from msgspec.structs import asdict

from controlplane.commands.cluster.settings import ChangeSettings, SettingsPatch, check_new_parts
from controlplane.commands.upgrade import HARDWARE_LEVEL, STORAGE_LEVEL, has_level
from controlplane.commands.vm.cpu import model_here, node_cpu, ungrouped_cpus
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.revisions import cluster_revision
from controlplane.services.scope import authorize, needs
from controlplane.state.cluster_state import ClusterState
from shared.derived.states import RUNNING_POWERS
from shared.errors import Unavailable
from shared.model import Node, Vm
from shared.parts.cluster.rebalance_settings import RebalanceSettings
from shared.parts.cluster.settings import (
    AuditSettings,
    BackupSlots,
    DeletedVmSettings,
    EventRuleSettings,
    ForecastSettings,
    LedgerSettings,
    LimitGroup,
    RequestLimits,
    SignOnSettings,
)
from shared.parts.cpu_models import QEMU64, CpuGroup, CpuSettings, baseline, lowering
from shared.parts.node_power import NodeLossSettings
from shared.parts.virtualization import EMULATION, KVM
from shared.records.cluster import Cluster
from shared.text.open_enum import OpenEnum

# A page shows the first of them and the total.
NAMES_SHOWN_MAX = 100


class RestartView(Struct, frozen=True, kw_only=True):
    """A VM that would get another CPU model, or KVM, if it were stopped and started."""

    vm: str
    name: str
    gains: str


class LimitView(Struct, frozen=True, kw_only=True):
    """One setting: ``name`` is its path in a patch, and ``reason`` describes it.

    ``choices``: the allowed values of an enumeration. ``is_list``: a patch sets it as a list of
    strings, which ``value`` and ``default`` join with commas.
    """

    name: str
    value: float | str
    default: float | str
    reason: str
    choices: tuple[str, ...] = ()
    is_list: bool = False


class SettingsView(Struct, frozen=True, kw_only=True):
    """``cpu_model`` is the CPU model of guests from their next start; empty means qemu64.

    ``cpu_baseline`` is the best model that all nodes currently support. Without the nodes in
    ``cpu_lowered_by`` it would be ``cpu_baseline_without``; ``cpu_lacking`` are the nodes that
    cannot offer ``cpu_model``. ``restarts`` lists the first of ``restart_count`` VMs.
    ``limit_groups``: other limits of ``scheduler`` on some nodes, where the first match applies.
    ``public_url`` is the cluster's public URL, or empty. ``X-Forwarded-For`` is trusted from the
    addresses and subnets in ``trusted_proxies``. Tenants' webhooks may connect to
    ``webhook_hosts``.
    """

    cpu_model: str
    cpu_groups: tuple[CpuGroup, ...]
    cpu_baseline: str
    cpu_baseline_without: str
    cpu_lowered_by: tuple[str, ...]
    cpu_lacking: tuple[str, ...]
    restarts: tuple[RestartView, ...]
    restart_count: int
    limits: tuple[LimitView, ...]
    limit_groups: tuple[LimitGroup, ...]
    public_url: str
    trusted_proxies: tuple[str, ...]
    webhook_hosts: tuple[str, ...]
    revision: str


@needs(Permission.CLUSTER_READ)
async def get_settings(context: Context, principal: Principal) -> SettingsView:
    """Return the cluster's settings. Raises Forbidden, Unavailable."""
    return await _show(context, principal)


@needs(Permission.CLUSTER_WRITE)
async def change_settings(
    context: Context, principal: Principal, patch: SettingsPatch
) -> SettingsView:
    """Change the cluster's settings and return them; running guests do not change.

    Raises Forbidden, UpgradeUnfinished, ValidationFailed, Unavailable, what committing raises.
    """
    # A leader of the previous release would pass over these parts without a word.
    check_new_parts(context.state, patch)
    if _purges(context.state.cluster(), patch):
        authorize(principal, Permission.VMS_PURGE)
    await context.execute(ChangeSettings(patch=patch, by=principal.author))
    return await _show(context, principal)


def _purges(cluster: Cluster | None, patch: SettingsPatch) -> bool:
    """Return whether a patch shortens the retention of deleted VMs."""
    if cluster is None or patch.deleted_vms is UNSET:
        return False
    keep_s = None if patch.deleted_vms is None else patch.deleted_vms.keep_s
    if keep_s is None:
        keep_s = DeletedVmSettings().keep_s
    return keep_s is not UNSET and keep_s < cluster.deleted_vms.keep_s


def request_limits(state: ClusterState) -> RequestLimits | None:
    """Return the limits on requests; None until an upgrade lets admins raise them."""
    cluster = state.cluster()
    if cluster is None or cluster.schema_level < STORAGE_LEVEL:
        return None
    return cluster.requests


async def _show(context: Context, principal: Principal) -> SettingsView:
    state = context.state
    cluster = state.cluster()
    if cluster is None:
        raise Unavailable("this replica has not read the cluster's record yet")
    settings, revision = cluster.cpu, cluster_revision(state)
    limits = _limits(context, cluster)
    nodes = {stored.record.id: stored.record for stored in state.nodes.values()}
    vms = [stored.record for stored in state.vms.values()]
    new_models = has_level(state, HARDWARE_LEVEL)

    def compute() -> SettingsView:
        ours = (vm for vm in vms if principal.scope.shows(vm.tenant))
        restarts = list(_restarts(ours, nodes, settings, new_models=new_models))
        return _view(cluster, nodes.values(), restarts, limits, revision)

    return await context.offload(compute)


def _limits(context: Context, cluster: Cluster) -> tuple[LimitView, ...]:
    """Return every limit; the defaults of some are in this replica's configuration file."""
    defaults = {
        "node_loss": asdict(NodeLossSettings()),
        "scheduler": asdict(context.file_scheduler),
        "migrations": asdict(context.file_migrations) | {"connections": 1},
        "audit": asdict(AuditSettings()),
        "backups": asdict(BackupSlots()),
        "requests": asdict(RequestLimits()),
        "sign_on": asdict(SignOnSettings()),
        "rebalance": asdict(RebalanceSettings()),
        "ledger": asdict(LedgerSettings()),
        "forecast": asdict(ForecastSettings()),
        "event_rules": asdict(EventRuleSettings()),
        "deleted_vms": asdict(DeletedVmSettings()),
    }
    found = []
    for part, of_part in defaults.items():
        settings = getattr(cluster, part)
        reasons = get_type_hints(type(settings), include_extras=True)
        for name, default in of_part.items():
            value = getattr(settings, name)
            found.append(
                LimitView(
                    name=f"{part}.{name}",
                    value=_flat(default if value is None else value),
                    default=_flat(default),
                    reason=_reason(reasons[name]),
                    choices=_choices(default),
                    is_list=isinstance(default, tuple),
                )
            )
    return tuple(found)


def _flat(value: float | str | tuple[str, ...]) -> float | str:
    return ",".join(value) if isinstance(value, tuple) else value


def _choices(value: object) -> tuple[str, ...]:
    """Return the values that a setting can have, if it has one of an enum."""
    if not isinstance(value, OpenEnum):
        return ()
    return tuple(each.value for each in type(value) if each.name != "UNKNOWN")


def _reason(annotation: Any) -> str:
    """Return the description in a field's type, also in that of an optional one."""
    for each in (annotation, *get_args(annotation)):
        for meta in getattr(each, "__metadata__", ()):
            if isinstance(meta, Meta) and meta.description:
                return meta.description
    return ""


def _view(
    cluster: Cluster,
    nodes: Iterable[Node],
    restarts: list[RestartView],
    limits: tuple[LimitView, ...],
    revision: str,
) -> SettingsView:
    settings = cluster.cpu
    cpus = ungrouped_cpus(nodes, settings)
    lowest, without = lowering(cpus)
    lacking = [cpu.name for cpu in cpus if not cpu.offers(settings.model)]
    return SettingsView(
        cpu_model=settings.model,
        cpu_groups=settings.groups,
        cpu_baseline=baseline(cpus),
        cpu_baseline_without=without,
        cpu_lowered_by=tuple(sorted(cpu.name for cpu in lowest))[:NAMES_SHOWN_MAX],
        cpu_lacking=tuple(sorted(lacking))[:NAMES_SHOWN_MAX],
        restarts=tuple(restarts[:NAMES_SHOWN_MAX]),
        restart_count=len(restarts),
        limits=limits,
        limit_groups=cluster.scheduler.groups,
        public_url=cluster.proxy.public_url,
        trusted_proxies=cluster.proxy.trusted_proxies,
        webhook_hosts=cluster.webhooks.hosts,
        revision=revision,
    )


def _restarts(
    vms: Iterable[Vm], nodes: dict[str, Node], settings: CpuSettings, *, new_models: bool
) -> Iterator[RestartView]:
    for vm in vms:
        node = nodes.get(vm.status.node or "")
        if node is None or vm.adoption is not None or vm.status.power_seen not in RUNNING_POWERS:
            continue
        gains = _gains(vm, node, settings if new_models else CpuSettings())
        if gains:
            yield RestartView(vm=vm.id, name=vm.name, gains=gains)


def _gains(vm: Vm, node: Node, settings: CpuSettings) -> str:
    """Return what a VM would gain by a stop and start on its node, such as KVM; or ""."""
    here = node_cpu(node)
    gains = []
    if here is not None and here.virtualization == KVM and vm.status.virtualization == EMULATION:
        gains.append("KVM")
    wanted = model_here(vm, settings, node)
    if wanted and wanted != (vm.status.cpu or QEMU64):
        gains.append(f"the CPU {wanted}")
    return " and ".join(gains)
