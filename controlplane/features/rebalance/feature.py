"""Registers rebalancing, on request and automatic."""

from __future__ import annotations

from controlplane.feature import Feature, TermSetup
from controlplane.features.rebalance.checks import check_balance, check_last_run
from controlplane.features.rebalance.reconcilers.advice import AdviseRebalancing
from controlplane.features.rebalance.reconcilers.automatic import RebalanceAutomatically
from controlplane.features.rebalance.routes import ROUTES
from controlplane.features.rebalance.sagas.rebalance import REBALANCING
from controlplane.services.extensions import Checks


def _on_term(setup: TermSetup) -> None:
    term, capacity = setup.term, setup.capacity
    setup.run_periodically(
        AdviseRebalancing(term, capacity), RebalanceAutomatically(term, capacity)
    )


FEATURE = Feature(
    name="rebalance",
    routes=ROUTES,
    sagas=(REBALANCING,),
    checks=Checks(
        cluster=lambda context, _: check_balance(context.state.cluster()),
        failures=lambda context, failed: check_last_run(context.state.cluster(), failed),
    ),
    on_term=_on_term,
)
