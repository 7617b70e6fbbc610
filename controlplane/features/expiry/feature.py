"""Registers the expiry of VMs."""

from __future__ import annotations

from controlplane.feature import Feature, TermSetup
from controlplane.features.expiry.checks import check_expiries, pending_actions, upcoming_of
from controlplane.features.expiry.reconcilers import ExpireVms
from controlplane.services.extensions import Checks


def _on_term(setup: TermSetup) -> None:
    setup.run_periodically(ExpireVms(setup.term, setup.tasks))


FEATURE = Feature(
    name="expiry",
    checks=Checks(tenant=check_expiries),
    upcoming=upcoming_of,
    pending=pending_actions,
    on_term=_on_term,
)
