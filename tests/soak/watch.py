"""Watches the guests throughout a run: their consoles, their processes and their failovers."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from sdk.errors import ClientError
from tests.lab.observers.witness import Witness
from tests.soak.cell import Cell
from tests.soak.consoles import Consoles
from tests.soak.users import SLACK_S

CONSOLE_PERIOD_S, FAILOVER_PERIOD_S = 0.2, 3.0
# At its usual rate the witness takes a fifth of a core. No guest boots in less than this.
WITNESS_PERIOD_S = 0.5


class Watch:
    def __init__(self, cell: Cell, witness: Witness) -> None:
        self._cell, self._witness = cell, witness
        self.ended = threading.Event()

    def follow_consoles(self) -> None:
        consoles = Consoles(self._cell.lab.nodes, self._cell.ledger)
        while not self.ended.wait(CONSOLE_PERIOD_S):
            consoles.read()

    def follow_failovers(self) -> None:
        """Compare the blocks that a start from a standby copy has lost with what the API says."""
        cell = self._cell
        while not self.ended.wait(FAILOVER_PERIOD_S):
            for vm_id, guest in list(cell.ledger.guests.items()):
                # A guest may fail over twice before it prints a line. The API has only the last.
                is_down = guest.lost_node and time.time() - guest.wrote_at > FAILOVER_PERIOD_S
                is_doubted = guest.doubted is not None
                if not (is_down or is_doubted):
                    continue
                with contextlib.suppress(ClientError):
                    start = cell.api.vms.get(vm_id, latest=True).status.standby_start
                    since = start and start.missing_from
                    if start:
                        until = start.missing_until
                        guest.losses.add((since.timestamp() - SLACK_S, until.timestamp()))
                    if is_doubted:
                        text = f"{guest.name} has lost the changes since {since}"
                        cell.history.note(text, "starts from a standby copy")
                        cell.ledger.explain_loss(vm_id)

    def check_processes(self) -> None:
        """Fail if a VM had two QEMUs, and the newer one was no destination of a migration."""
        guests = self._cell.ledger.guests
        for _, processes in self._witness.account().doubles(set(guests)):
            for new in (process for process in processes if not process.is_incoming):
                if any(old.name == new.name and old.started < new.started for old in processes):
                    name = guests[new.name].name
                    self._cell.history.fail(f"{name} was started twice: {processes}", name)
                    return


@contextlib.contextmanager
def watching(cell: Cell, directory: Path) -> Iterator[Watch]:
    with Witness(directory / "witness", WITNESS_PERIOD_S) as witness:
        watch = Watch(cell, witness)
        threads = [*map(cell.history.start, (watch.follow_consoles, watch.follow_failovers))]
        try:
            yield watch
        finally:
            watch.ended.set()
            threads[0].join()
