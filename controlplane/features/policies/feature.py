"""Registers admission rules, the compliance report and event rules."""

from __future__ import annotations

from controlplane.feature import Feature, ReplicaSetup, TermSetup
from controlplane.features.policies.checks import check_event_rules, rule_figures
from controlplane.features.policies.reconcilers import EventRules, precompile
from controlplane.features.policies.routes import ROUTES
from controlplane.features.policies.services.admission_rules import ADMISSION_RULES
from controlplane.features.policies.services.event_rules import EVENT_RULES
from controlplane.services.extensions import Checks
from controlplane.store.history_reader import HistoryReader


def _on_replica(setup: ReplicaSetup) -> None:
    setup.figures.append(lambda _: rule_figures(setup.state))
    setup.jobs.append(lambda: precompile(setup.state, setup.resources.offload))


def _on_term(setup: TermSetup) -> None:
    replica = setup.replica
    reader = HistoryReader(replica.state, replica.resources.history, replica.peer_reads)
    setup.tasks.create_task(EventRules(setup.term, reader, replica.context).run())


FEATURE = Feature(
    name="policies",
    requires=("alerts", "backups"),
    kinds=(ADMISSION_RULES, EVENT_RULES),
    routes=ROUTES,
    checks=Checks(cluster=check_event_rules),
    on_replica=_on_replica,
    on_term=_on_term,
)
