"""Compares the helpers that really run, and the vaults, with the records."""

from __future__ import annotations

from collections.abc import Iterator

from agent.browse.orders import _relays
from controlplane.features.backups.reconcilers.backup_retention import DELETE_LIMIT_S
from controlplane.features.backups.simulated_buckets import Archive
from shared.journals.backups import BrowseJournal
from shared.model import NodeState, Operation
from tests.sim.cluster import SimCluster
from tests.sim.observers.events import BackupPruned, Committed, HelperStayed, SimEvent
from tests.sim.observers.replay import Replay

# The leader gives up on an agent after 20 s of its own clock, which may be fast or jump.
GIVEN_UP_S = 15.0


class HelperWitness:
    def __init__(self, cluster: SimCluster, replay: Replay) -> None:
        self._cluster, self._replay = cluster, replay
        self._begun_s: dict[str, float] = {}
        # The operations whose helpers count, each with the time of its last commit.
        self._counted: dict[str, tuple[Operation, float]] = {}
        # The backups that a deletion from before their helper's time can no longer hit.
        self._protected: dict[str, str] = {}

    def archives(self) -> dict[str, Archive]:
        series = (
            stored
            for vault in self._cluster.vaults.at.values()
            for stored in vault.archives.values()
        )
        return {backup: archive for stored in series for backup, archive in stored.items()}

    def running(self, operation_id: str = "") -> list[str]:
        """Return the node of each helper that really runs, or of an operation's."""
        relay = _relays(operation_id, 1)[0] if operation_id else ""
        return [
            node.name
            for node in self._cluster.nodes.values()
            for sockets in node.state.file_helpers.values()
            if sockets[0].endswith(relay)
        ]

    def faults(self, event: SimEvent) -> Iterator[HelperStayed | BackupPruned]:
        """Yield what is wrong after an event that the replay has taken."""
        if not isinstance(event, Committed):
            return
        if self._replay.restoring:
            self._counted.clear()
            self._protected.clear()
        for _, id_, record in event.records:
            if isinstance(record, Operation) and isinstance(record.saga, BrowseJournal):
                self._begun_s.setdefault(id_, event.time_s)
                if record.saga.may_run:
                    self._counted[id_] = record, event.time_s
                    continue
            if last := self._counted.pop(id_, None):
                self._protected.pop(id_, None)
                if (nodes := self.running(id_)) and not self._is_given_up(*last, event):
                    yield HelperStayed(f"the helper of {id_} still runs on {nodes[0]}")
        archives = self.archives() if self._counted else {}
        for id_, (operation, _) in list(self._counted.items()):
            if operation.target not in archives and self._protected.pop(id_, None):
                yield BackupPruned(f"{operation.target} is deleted under {id_}")
            elif (
                operation.target in archives and event.time_s > self._begun_s[id_] + DELETE_LIMIT_S
            ):
                self._protected[id_] = operation.target

    def complaints(self) -> Iterator[str]:
        """I50, at rest: No helper and no offer is left."""
        yield from (f"a helper still runs on {name}" for name in self.running())
        for vault in self._cluster.vaults.at.values():
            yield from (
                f"the offer of {id_} is left" for id_ in vault.offers if id_ in self._begun_s
            )

    def _is_given_up(self, operation: Operation, written_s: float, commit: Committed) -> bool:
        assert isinstance(operation.saga, BrowseJournal), "it was selected for that"
        node = self._replay.nodes.get(operation.saga.node)
        waited_s = max(commit.time_s - written_s, commit.date_s - operation.updated_at.timestamp())
        return node is None or node.state is not NodeState.READY or waited_s > GIVEN_UP_S
