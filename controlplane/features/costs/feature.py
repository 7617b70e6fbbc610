"""Registers price lists, cost reports and budgets."""

from __future__ import annotations

from controlplane.feature import Feature, ReplicaSetup
from controlplane.features.costs.budget_watch import BudgetWatch, budget_figures
from controlplane.features.costs.budgets import Budgets
from controlplane.features.costs.checks import check_budgets
from controlplane.features.costs.routes import ROUTES
from controlplane.features.costs.services.price_lists import PRICE_LISTS, month_price, tariff_in
from controlplane.ports.ledger import LedgerReader
from controlplane.ports.registry import Ports
from controlplane.services.extensions import Checks
from controlplane.services.pricing import Pricing
from controlplane.services.report_limiter import ReportLimiter


def _defaults(ports: Ports) -> None:
    ports[Pricing] = Pricing(
        month_price=month_price, decimals=lambda state, day: tariff_in(state, day).decimals
    )
    ports[Budgets] = Budgets()
    ports[ReportLimiter] = ReportLimiter()


def _on_replica(setup: ReplicaSetup) -> None:
    watch = BudgetWatch(setup.state, setup.ports[LedgerReader], setup.resources.clock)
    setup.ports[Budgets] = Budgets(watch.uses)
    setup.figures.append(lambda _: budget_figures(watch.uses()))
    setup.run_periodically(watch)


FEATURE = Feature(
    name="costs",
    kinds=(PRICE_LISTS,),
    routes=ROUTES,
    checks=Checks(caller=check_budgets),
    defaults=_defaults,
    on_replica=_on_replica,
)
