"""Deletes the console logs that no VM's record names any more.

A deletion does not wait for a log on an unreachable node. So each node is asked for its logs after
every hour of its connection.
"""

from __future__ import annotations

import asyncio
import itertools
import logging

from controlplane.commands.guard.holds import restore_hold
from controlplane.commands.restored import is_recovering
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.reconcilers.term_parts import TermParts
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import nodes_of
from shared.errors import NovacronError
from shared.messages.queries import Query, QueryKind
from shared.runtime.codec import pack, unpack
from shared.runtime.ids import cell_of_id, looks_like_id

log = logging.getLogger(__name__)

INTERVAL_S = 3600.0
# All nodes connect to a new leader at once.
NODES_PER_PASS = 10


def is_abandoned(state: ClusterState, node_id: str, domain_name: str) -> bool:
    """Return whether no VM of this cluster shows, or will delete, a console log on a node."""
    cluster = state.cluster()
    if cluster is None or is_recovering(cluster) or restore_hold(cluster) is not None:
        return False
    is_id = domain_name.startswith("vm-") and looks_like_id(domain_name)
    if not is_id or cell_of_id(domain_name) != cluster.cell:
        return False
    stored = state.vms.get(domain_name)
    if stored is None:
        return True
    return node_id not in (*nodes_of(stored.record), *stored.record.status.logs_on)


class DeleteAbandonedLogs:
    name = "abandoned console logs"
    period_s = 10.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._numbers = itertools.count(1)
        self._due_s: dict[str, float] = {}
        term.sessions.on_trust_change(self._note_connection)

    def _note_connection(self, node_id: str) -> None:
        if self._term.sessions.greeted(node_id):
            self._due_s[node_id] = asyncio.get_running_loop().time() + INTERVAL_S
        else:
            self._due_s.pop(node_id, None)

    async def reconcile(self) -> None:
        state, now_s = self._term.state, asyncio.get_running_loop().time()
        if not has_level(state, REVIEW_LEVEL) or restore_hold(state.cluster()) is not None:
            return
        due = [node_id for node_id, due_s in self._due_s.items() if due_s <= now_s][:NODES_PER_PASS]
        self._due_s.update(dict.fromkeys(due, now_s + INTERVAL_S))
        await asyncio.gather(*map(self._clear, due))

    async def _clear(self, node_id: str) -> None:
        state = self._term.state
        try:
            found = await self._ask(node_id, ())
            if abandoned := tuple(name for name in found if is_abandoned(state, node_id, name)):
                await self._ask(node_id, abandoned)
        except NovacronError as error:
            log.info("the console logs of %s are checked later: %s", node_id, error)

    async def _ask(self, node_id: str, to_delete: tuple[str, ...]) -> tuple[str, ...]:
        query = Query(
            id=f"console-logs-{next(self._numbers)}",
            kind=QueryKind.STRAY_LOGS,
            vm_id="",
            domain_name="",
            payload=pack(to_delete),
        )
        return unpack(await self._term.sessions.ask(node_id, query), tuple[str, ...])
