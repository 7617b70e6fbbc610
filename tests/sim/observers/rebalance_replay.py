"""Records what the invariants of rebalancing need beside the present records."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from controlplane.commands.upgrade import STORAGE_LEVEL
from shared.journals.migration import MigrationJournal
from shared.journals.rebalancing import RebalanceJournal
from shared.model import Node, Operation
from shared.records.cluster import Cluster
from tests.sim.observers.team_replay import Change


class RebalanceReplay:
    """``runs`` has the last journal of every run, and ``migrations`` the VMs of its migrations.

    A migration counts from its slot on: before, a run may take it back and ask again. ``losses``
    are the nodes that were proven off since the upgrade's end, by name and recorded date, each with
    the true time of that: a node's record forgets it when the node returns.
    """

    def __init__(self) -> None:
        self.cluster: Cluster | None = None
        self.runs: dict[str, RebalanceJournal] = {}
        self.migrations: dict[str, dict[str, str]] = {}
        self.losses: dict[tuple[str, datetime], float] = {}
        self._proofs: set[tuple[str, datetime]] = set()

    def take(self, records: Iterable[Change], time_s: float) -> None:
        """Take the changes of one commit, which came at ``time_s``."""
        for _, _, record in records:
            if isinstance(record, Cluster):
                self.cluster = record
            elif isinstance(record, Node) and record.off is not None:
                self._note_loss((record.name, record.off.at), time_s)
            elif isinstance(record, Operation) and isinstance(record.saga, RebalanceJournal):
                self.runs[record.id] = record.saga
            elif isinstance(record, Operation) and record.parent in self.runs and _has_slot(record):
                self.migrations.setdefault(record.parent, {})[record.id] = record.target

    def _note_loss(self, proof: tuple[str, datetime], time_s: float) -> None:
        is_upgraded = self.cluster is not None and self.cluster.schema_level >= STORAGE_LEVEL
        if is_upgraded and proof not in self._proofs:
            self.losses[proof] = time_s
        self._proofs.add(proof)


def _has_slot(operation: Operation) -> bool:
    return isinstance(operation.saga, MigrationJournal) and operation.saga.destination is not None
