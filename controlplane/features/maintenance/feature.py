"""Registers rolling node updates, and the shutdown of the whole cluster."""

from __future__ import annotations

from functools import partial

from controlplane.feature import Feature, TermSetup
from controlplane.features.maintenance.checks import check_runs, run_figures
from controlplane.features.maintenance.reconcilers.rolls import AdvanceRuns
from controlplane.features.maintenance.reconcilers.shutdown import ShutDown
from controlplane.features.maintenance.routes import ROUTES
from controlplane.features.maintenance.services import RUNS
from controlplane.services.extensions import Checks


def _on_term(setup: TermSetup) -> None:
    replica = setup.replica
    store, name = replica.resources.store, replica.settings.name
    setup.run_periodically(AdvanceRuns(setup.term, setup.capacity, store, name, replica.replicas))
    setup.run_periodically(ShutDown(setup.term))


FEATURE = Feature(
    name="maintenance",
    kinds=(RUNS,),
    routes=ROUTES,
    checks=Checks(cluster=lambda context, now: check_runs(context.state, now)),
    on_replica=lambda setup: setup.figures.append(partial(run_figures, setup.state)),
    on_term=_on_term,
)
