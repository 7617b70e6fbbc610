"""Tells a loop whether it may delete a VM's standby copies, because the VM still has its disks.

The loops serve all tenants, so they never wait for a node: pools are listed in the background.
"""

from __future__ import annotations

import asyncio

from msgspec import Struct

from controlplane.ports.stored_disks import PoolFiles, list_files, missing_file, unseen_files
from controlplane.reconcilers.term_parts import TermParts

# How long a listing of a whole pool serves all VMs in it, or a failed one is not repeated.
FRESH_S = 30.0
# Longer than an agent keeps a late listing for the next query.
FORGET_S = 180.0
ASKING = "its node is being asked for its disks"

Place = tuple[str, str]  # node and pool


class _Listing(Struct, frozen=True):
    """``files`` are None without an answer, and newer than the records up to ``revision``."""

    files: PoolFiles | None
    revision: int
    ended_s: float


class DiskChecks:
    def __init__(self, term: TermParts, tasks: asyncio.TaskGroup) -> None:
        self._term = term
        self._tasks = tasks
        self._listings: dict[Place, _Listing] = {}
        self._asking: set[Place] = set()

    def obstacle(self, vm_id: str) -> str:
        """Return why a VM's copies must stay, or ``ASKING`` until that is known.

        Empty if the VM has no copies, its guest has its disks open, or its node has found them.
        """
        state = self._term.state
        if (stored := state.vms.get(vm_id)) is None:
            return ""
        vm = stored.record
        reasons = [
            self._check((vm.status.node or "", pool), names, stored.revision)
            for pool, names in unseen_files(vm, state.standby_series_of(vm_id)).items()
        ]
        known = (why for why in reasons if why not in ("", ASKING))
        return next(known, ASKING if ASKING in reasons else "")

    def _check(self, place: Place, names: set[str], revision: int) -> str:
        last = self._listings.get(place)
        if last is None or (last.files is not None and last.revision < revision):
            self._ask(place)
            return ASKING
        why = missing_file(names, place[1], last.files)
        if _now_s() - last.ended_s < FRESH_S:
            return why
        self._ask(place)
        return why or ASKING

    def _ask(self, place: Place) -> None:
        if place not in self._asking:
            self._asking.add(place)
            self._tasks.create_task(self._list(place))

    async def _list(self, place: Place) -> None:
        await self._read(place)
        self._asking.remove(place)
        ended_s = self._listings[place].ended_s
        await asyncio.sleep(FORGET_S)
        if place in self._listings and self._listings[place].ended_s == ended_s:
            del self._listings[place]

    async def _read(self, place: Place) -> None:
        term, last = self._term, self._listings.get(place)
        # An agent answers with the listing that it began for a query that has timed out.
        revision = last.revision if last and last.files is None else term.state.revision
        files = await list_files(term.sessions.ask, term.ids.new("query"), *place)
        self._listings[place] = _Listing(files, revision, _now_s())


def _now_s() -> float:
    return asyncio.get_running_loop().time()
