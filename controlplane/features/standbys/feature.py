"""Registers standbys: replication of VMs' disks to another node, and starts from the copies."""

from __future__ import annotations

from collections.abc import Iterable

from controlplane.commands.transaction import Author
from controlplane.feature import Feature, TermSetup
from controlplane.features.standbys.checks import check_reserved_nodes, check_standbys
from controlplane.features.standbys.commands.starts import RequestStandbyStart
from controlplane.features.standbys.reconcilers.placement import PlaceStandbys
from controlplane.features.standbys.reconcilers.salvage import SalvageVolumes
from controlplane.features.standbys.reconcilers.transfers import TransferCopies
from controlplane.features.standbys.routes import ROUTES
from controlplane.features.standbys.sagas.start import STARTING_FROM_STANDBY
from controlplane.features.standbys.services.copies import relations_of
from controlplane.features.standbys.services.node_loss import copy_outlooks
from controlplane.features.standbys.services.node_off import plan_vms_with_copies
from controlplane.features.standbys.services.pending import pending_actions
from controlplane.features.standbys.services.standbys import STANDBYS
from controlplane.ports.registry import Ports
from controlplane.reconcilers.node.lost_vms import StandbyStarts
from controlplane.services.context import Context, Principal
from controlplane.services.extensions import Checks
from controlplane.services.issue import Issue
from controlplane.services.node.off_plans import StandbyPlans
from shared.model import Vm
from shared.records.standbys import Standby, StandbySeries
from shared.records.volumes import Volume


async def _check(context: Context, principal: Principal, sees_nodes: bool) -> Iterable[Issue]:
    return await check_standbys(context, principal.scope, sees_nodes=sees_nodes)


def _automatic_start(vm: Vm) -> RequestStandbyStart:
    return RequestStandbyStart(
        vm_id=vm.id,
        steps=STARTING_FROM_STANDBY.names,
        no_return=STARTING_FROM_STANDBY.no_return,
        by=Author("leader"),
        asked=False,
    )


def _defaults(ports: Ports) -> None:
    ports[StandbyStarts] = StandbyStarts(_automatic_start)
    ports[StandbyPlans] = StandbyPlans(plan_vms_with_copies, copy_outlooks)


def _on_term(setup: TermSetup) -> None:
    term = setup.term
    setup.run_once_used(
        (Standby, StandbySeries),
        TransferCopies(term).run,
        PlaceStandbys(term, setup.capacity, setup.tasks),
    )
    setup.run_once_used((Volume,), SalvageVolumes(term))


FEATURE = Feature(
    name="standbys",
    kinds=(STANDBYS,),
    routes=ROUTES,
    sagas=(STARTING_FROM_STANDBY,),
    checks=Checks(cluster=lambda context, _: check_reserved_nodes(context.state), tenant=_check),
    defaults=_defaults,
    relations=relations_of,
    pending=pending_actions,
    on_term=_on_term,
)
