"""Records what the invariants of rebalancing need beside the present records."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from shared.model import Cluster, Node, Operation
from shared.rebalancing import RebalanceJournal
from tests.sim.team_ledger import Change


class RebalanceLedger:
    """``runs`` has the last journal of every run, and ``migrations`` the VM of each of theirs.

    ``losses`` are the nodes that were proven off, by name and recorded date, each with the true
    time of that: a node's record forgets it when the node returns.
    """

    def __init__(self) -> None:
        self.cluster: Cluster | None = None
        self.runs: dict[str, RebalanceJournal] = {}
        self.migrations: dict[str, dict[str, str]] = {}
        self.losses: dict[tuple[str, datetime], float] = {}

    def take(self, records: Iterable[Change], time_s: float) -> None:
        """Take the changes of one commit, which came at ``time_s``."""
        for _, _, record in records:
            if isinstance(record, Cluster):
                self.cluster = record
            elif isinstance(record, Node) and record.off is not None:
                self.losses.setdefault((record.name, record.off.at), time_s)
            elif isinstance(record, Operation) and isinstance(record.saga, RebalanceJournal):
                self.runs[record.id] = record.saga
            elif isinstance(record, Operation) and record.parent in self.runs:
                self.migrations.setdefault(record.parent, {})[record.id] = record.target
