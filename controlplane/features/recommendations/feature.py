"""Registers recommendations for the sizes of VMs, and for idle VMs and volumes."""

from __future__ import annotations

from controlplane.feature import Feature, ReplicaSetup
from controlplane.features.recommendations.routes import ROUTES
from controlplane.features.recommendations.services.recommendations import (
    RESULT_PREFIXES,
    answer_to,
)
from controlplane.ports.registry import Ports
from controlplane.services.extensions import RepeatedResult
from controlplane.sessions.peer_vm_days import ClusterVmDays
from shared.messages.vm_day_rows import GatherRows, no_rows


def _defaults(ports: Ports) -> None:
    ports[GatherRows] = no_rows


def _on_replica(setup: ReplicaSetup) -> None:
    resources = setup.resources
    setup.ports[GatherRows] = ClusterVmDays(
        setup.settings.name,
        resources.metrics_history,
        setup.cpu_week,
        setup.replicas,
        resources.peers,
    )


FEATURE = Feature(
    name="recommendations",
    requires=("costs",),
    routes=ROUTES,
    results=(RepeatedResult(RESULT_PREFIXES, answer_to),),
    defaults=_defaults,
    on_replica=_on_replica,
)
