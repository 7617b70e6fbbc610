"""Random faults, one at a time. Each is undone before the next begins."""

from __future__ import annotations

import contextlib
import math
import os
import random
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from sdk.errors import ClientError
from tests.lab import network, state
from tests.lab.layout import LabError
from tests.lab.nodes import POOLS, LightNode
from tests.soak.cell import SHARED, Cell

# Longer than the 30 s after which a node is fenced, and the time that fencing takes.
LONG_S = 60.0
# `doctor` must name a stalled guest by then.
NOTICE_S = 45.0
STALL_CODES = frozenset({"pool_unusable", "pool_access_lost", "vm_io_paused"})


class Faults:
    def __init__(self, cell: Cell) -> None:
        self._cell, self._lab, self._history = cell, cell.lab, cell.history
        self._weights = {
            self.kill: 6,
            self.freeze: 4,
            self.cut_node: 3,
            self.cut_link: 2,
            self.lose_power: 2,
            self.fill_shared_pool: 1,
            self.stall_ceph: 1,
        }

    def work(self, rng: random.Random, ended: threading.Event) -> None:
        while not ended.wait(rng.uniform(5, 20)):
            (fault,) = rng.choices(list(self._weights), list(self._weights.values()))
            self._history.counts[f"fault {fault.__name__}"] += 1
            fault(rng.choice(self._lab.nodes), random.Random(rng.random()))

    def _some_program(self, node: LightNode, rng: random.Random) -> str:
        lab = self._lab
        of_node = (state.agent_program, state.agent_program, state.libvirtd_program)
        return rng.choice(
            (
                *(program(node.name) for program in of_node),
                state.ovn_program(node.name, "ovn-controller"),
                *(replica.name for replica in lab.replicas),
                rng.choice(lab.members).name,
                lab.vault.name,
            )
        )

    @contextlib.contextmanager
    def _lasting(self, what: str, seconds: float, node: str = "") -> Iterator[None]:
        """Announce a fault that may stall guests, and have a node fenced."""
        self._history.note(f"fault: {what} for {seconds:.0f} s")
        # With time to notice its end.
        self._cell.ledger.may_stall(time.time(), time.time() + seconds + 10)
        self._lab.disturbed_until[node] = math.inf
        try:
            yield
        finally:
            self._lab.disturbed_until[node] = time.time()

    def kill(self, node: LightNode, rng: random.Random) -> None:
        program = self._some_program(node, rng)
        self._history.note(f"fault: {program} is killed")
        with contextlib.suppress(LabError, ProcessLookupError):  # Its node is off.
            os.kill(self._lab.link.pid_of(program), signal.SIGKILL)

    def freeze(self, node: LightNode, rng: random.Random) -> None:
        program, seconds = self._some_program(node, rng), rng.uniform(3, 25)
        with (
            self._lasting(f"{program} is frozen", seconds),
            contextlib.suppress(LabError, ProcessLookupError),
            self._lab.link.stopped(program),
        ):
            self._history.sleep(seconds)

    def cut_node(self, node: LightNode, rng: random.Random) -> None:
        seconds = rng.choice((rng.uniform(3, 25), LONG_S))
        # A node that is off, or is fenced meanwhile, has no cables.
        with self._lasting(f"{node.name} is cut off", seconds, node.name):
            with contextlib.suppress(LabError):
                network.set_cable(node.name, up=False)
            self._history.sleep(seconds)
            with contextlib.suppress(LabError):
                network.set_cable(node.name, up=True)

    def cut_link(self, node: LightNode, rng: random.Random) -> None:
        others = (*self._lab.nodes, *self._lab.replicas, self._lab.vault)
        other, seconds = rng.choice([it for it in others if it is not node]), rng.uniform(3, 25)
        what = f"{node.name} cannot reach {other.name}"
        with self._lasting(what, seconds), contextlib.suppress(LabError):
            anchor = self._lab.link.pid_of(state.anchor_program(node.name))
            network.drop_between(anchor, other.address)
            self._history.sleep(seconds)
            network.heal(anchor)

    def lose_power(self, node: LightNode, rng: random.Random) -> None:
        controller, seconds = self._cell.controllers[node.name], rng.choice((5.0, LONG_S))
        with self._lasting(f"{node.name} has no power", seconds, node.name):
            controller.press(on=False)
            self._history.sleep(seconds)
            controller.press(on=True)
            # Until it is back, the leader may still fence it.
            self._cell.require(lambda: self._away(node))

    def _away(self, node: LightNode) -> list[str]:
        view = self._cell.api.nodes.get(node.name)
        is_back = view.state == "ready" and self._lab.link.lives(state.agent_program(node.name))
        return [] if is_back else [f"{node.name} is {view.state}"]

    def fill_shared_pool(self, node: LightNode, rng: random.Random) -> None:
        with contextlib.ExitStack() as stack:
            try:
                anchor = self._lab.link.pid_of(state.anchor_program(node.name))
                pool = Path(f"/proc/{anchor}/root{POOLS[SHARED]}")
                # Without a name, so that it is no file of the pool, and ends with its descriptor.
                filler = os.open(pool, os.O_TMPFILE | os.O_WRONLY)
            except (LabError, FileNotFoundError):
                return
            stack.callback(os.close, filler)
            with contextlib.suppress(OSError):
                free = os.fstatvfs(filler)
                os.posix_fallocate(filler, 0, free.f_blocks * free.f_frsize)
            self._stall("the shared pool is full", rng)

    def stall_ceph(self, node: LightNode, rng: random.Random) -> None:
        ceph, is_full, began = self._cell.ceph, rng.random() < 0.5, time.time()
        # Both take seconds to begin and to end.
        self._cell.ledger.may_stall(began, began + 2 * LONG_S)
        with ceph.full() if is_full else ceph.killed("osd"):
            self._stall("Ceph is full" if is_full else "Ceph's OSD is dead", rng)

    def _stall(self, what: str, rng: random.Random) -> None:
        cell, seconds, began = self._cell, rng.choice((15.0, LONG_S)), time.time()
        with self._lasting(what, seconds):
            self._history.sleep(seconds)
            stalled = [
                guest.name
                for vm_id, guest in list(cell.ledger.guests.items())
                if began - 1 < guest.active_at < time.time() - NOTICE_S
                if vm_id in cell.kept and not (guest.is_asked or self._lab.has_migrated(vm_id))
            ]
            with contextlib.suppress(ClientError):
                if stalled and STALL_CODES.isdisjoint(cell.findings("failed")):
                    self._history.fail(f"doctor is content although {what}, and {stalled} wait")
