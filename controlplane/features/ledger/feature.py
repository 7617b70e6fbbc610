"""Registers the ledger, which costs, forecasts and recommendations read."""

from __future__ import annotations

from controlplane.feature import Feature, ReplicaSetup, TermSetup
from controlplane.features.ledger.capacity_watch import CapacityWatch
from controlplane.features.ledger.checks import check_ledger
from controlplane.features.ledger.files import LedgerMemory, LedgerStorage
from controlplane.features.ledger.ledger import Ledger
from controlplane.features.ledger.reconcilers import CloseDays, OpenLedger
from controlplane.features.ledger.retention import MaintainLedgerFiles
from controlplane.features.ledger.times import LedgerTimes
from controlplane.ports.ledger import LedgerReader, LedgerReplication, NoLedger
from controlplane.ports.registry import Ports
from controlplane.reconcilers import loop
from controlplane.services.extensions import Checks
from shared.runtime.executor import inline


def _defaults(ports: Ports) -> None:
    ports[LedgerReader] = NoLedger()
    ports[LedgerStorage] = LedgerStorage(LedgerMemory(), inline)
    ports[LedgerTimes] = LedgerTimes()


def _on_replica(setup: ReplicaSetup) -> None:
    state, resources, ports = setup.state, setup.resources, setup.ports
    clock, storage = resources.clock, ports[LedgerStorage]
    capacity = CapacityWatch(state, setup.settings.scheduler, clock, resources.offload)
    ledger = Ledger(
        state, storage.files, resources.history, setup.peer_reads, capacity, clock, storage.offload
    )
    retention = MaintainLedgerFiles(state, ledger, clock, ports[LedgerTimes].period_s)
    ports[Ledger] = ports[LedgerReader] = ledger
    ports[LedgerReplication] = LedgerReplication(
        filed_seq=retention.filed_seq, day_file=ledger.encoded
    )
    setup.run_periodically(retention, capacity)


def _on_term(setup: TermSetup) -> None:
    term, latest = setup.term, setup.replica.peer_reads.latest
    opening = OpenLedger(term)
    setup.tasks.create_task(loop.run(opening, term.state.changes))
    setup.run_periodically(
        CloseDays(term, term.ports[Ledger], opening, term.ports[LedgerTimes], latest)
    )


FEATURE = Feature(
    name="ledger",
    checks=Checks(cluster=check_ledger),
    defaults=_defaults,
    on_replica=_on_replica,
    on_term=_on_term,
)
