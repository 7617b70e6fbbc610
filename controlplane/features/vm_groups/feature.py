"""Registers VM groups."""

from __future__ import annotations

from controlplane.feature import Feature, ReplicaSetup, TermSetup
from controlplane.features.vm_groups.checks import check_groups, group_figures
from controlplane.features.vm_groups.reconcilers.members import MaintainGroups
from controlplane.features.vm_groups.reconcilers.scaling import AutoscaleGroups
from controlplane.features.vm_groups.routes import ROUTES
from controlplane.features.vm_groups.services.groups import VM_GROUP_KIND
from controlplane.features.vm_groups.services.views import (
    pending_actions,
    relations_of,
    start_warnings,
    upcoming_of,
)
from controlplane.ports.registry import Ports
from controlplane.services.extensions import Checks
from controlplane.services.operation_starts import MemberStarts
from shared.records.vm_groups import VmGroup


def _defaults(ports: Ports) -> None:
    ports[MemberStarts] = MemberStarts(start_warnings)


def _on_replica(setup: ReplicaSetup) -> None:
    setup.figures.append(lambda _: group_figures(setup.state))


def _on_term(setup: TermSetup) -> None:
    term, context = setup.term, setup.replica.context
    setup.run_once_used(
        (VmGroup,), MaintainGroups(term, context, setup.tasks), AutoscaleGroups(term, context)
    )


FEATURE = Feature(
    name="vm_groups",
    kinds=(VM_GROUP_KIND,),
    routes=ROUTES,
    checks=Checks(caller=check_groups),
    upcoming=upcoming_of,
    relations=relations_of,
    pending=pending_actions,
    defaults=_defaults,
    on_replica=_on_replica,
    on_term=_on_term,
)
