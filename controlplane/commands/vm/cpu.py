"""Chooses the CPU model that a guest starts with, by the cluster's settings."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from shared.errors import FieldError, ValidationFailed
from shared.model import Node, Vm
from shared.parts.cpu_models import QEMU64, CpuGroup, CpuSettings, NodeCpu, baseline

# Computes the baseline again.
AUTO = "auto"


def changed_cpu(
    transaction: Transaction,
    settings: CpuSettings,
    model: str | UnsetType,
    groups: tuple[CpuGroup, ...] | UnsetType,
) -> CpuSettings:
    """Return the settings with another model or other groups; ``auto`` computes the model.

    Raises ValidationFailed for a model that no node offers.
    """
    if groups is not UNSET:
        settings = replace(settings, groups=groups)
    if model == AUTO:
        settings = replace(settings, model=baseline(ungrouped_cpus(transaction.nodes(), settings)))
    elif model is not UNSET:
        settings = replace(settings, model=model)
    faults = tuple(_faults(settings, node_cpus(transaction.nodes())))
    if faults:
        raise ValidationFailed(faults)
    return settings


def settle_model(transaction: Transaction, by: Author) -> None:
    """Record the best CPU model that all nodes have, once: when the first VM starts.

    If each start computed it, it would fall when an older node joins, and a restarted guest would
    lose CPU features that its system was installed with.
    """
    cluster = transaction.cluster()
    if cluster is None or cluster.cpu.model or not has_level(transaction, HARDWARE_LEVEL):
        return
    model = baseline(ungrouped_cpus(transaction.nodes(), cluster.cpu))
    if model != QEMU64:
        transaction.event("cluster.settings_changed", cluster.id, by, cpu_model=model)
        transaction.put(replace(cluster, cpu=replace(cluster.cpu, model=model)))


def model_to_start(transaction: Transaction, vm: Vm, node: Node) -> str:
    """Return the CPU model that a VM starts with; empty for every guest's model before 0.5.

    A VM whose node lacks the cluster's model starts with the best that this node has, without
    waiting.
    """
    if vm.adoption is not None or not has_level(transaction, HARDWARE_LEVEL):
        return ""
    cluster = transaction.cluster()
    return model_here(vm, CpuSettings() if cluster is None else cluster.cpu, node)


def model_here(vm: Vm, settings: CpuSettings, node: Node) -> str:
    """Return the CPU model that a VM would start with on a node."""
    if vm.spec.cpu is not None:
        return vm.spec.cpu
    wanted, here = settings.model_on(node.labels), node_cpu(node)
    return wanted if here is None or here.offers(wanted) else here.best()


def node_cpu(node: Node) -> NodeCpu | None:
    """Return the CPU features that a node offers to guests; None before its first report."""
    found = node.inventory
    return None if found is None else NodeCpu(node.name, found.virtualization, found.cpu.models)


def node_cpus(nodes: Iterable[Node]) -> tuple[NodeCpu, ...]:
    """Return the CPU features that each node with a report offers to guests."""
    return tuple(cpu for cpu in map(node_cpu, nodes) if cpu is not None)


def ungrouped_cpus(nodes: Iterable[Node], settings: CpuSettings) -> tuple[NodeCpu, ...]:
    """Return the nodes that the baseline applies to: those outside all CPU groups."""
    return node_cpus(node for node in nodes if settings.group_of(node.labels) is None)


def unknown_model(model: str, nodes: Iterable[NodeCpu], pointer: str) -> FieldError | None:
    """Return a fault for a model that no node offers; None before any node's report."""
    offered: set[str] = set()
    for node in nodes:
        if node.offers(model):
            return None
        offered.update(node.models)
    if not offered:
        return None
    message = (
        f"no node supports the CPU model {model!r}; available models: {', '.join(sorted(offered))}"
    )
    return FieldError(pointer, "unknown_cpu_model", message)


def _faults(settings: CpuSettings, nodes: tuple[NodeCpu, ...]) -> Iterable[FieldError]:
    models = {"/cpu_model": settings.model}
    models |= {f"/cpu_groups/{i}/model": each.model for i, each in enumerate(settings.groups)}
    for pointer, model in models.items():
        fault = unknown_model(model, nodes, pointer)
        if fault is not None:
            yield fault
