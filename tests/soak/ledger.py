"""Judges guests by what they print: each runs once, keeps its blocks, and stops only for a cause.

It knows nothing of the product. Whoever stops a guest, or takes its disk back to an earlier state,
announces that here first. Times are Unix times, since the API states what it loses as a date.
"""

from __future__ import annotations

import bisect
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.soak.guest import CLOSED_PORT
from tests.soak.history import History

# Consoles are read one after another, so one migration can look like four turns.
DOUBLE_TURNS, DOUBLE_WITHIN_S = 6, 5.0
# Not counting the time of faults that can stall a guest.
PAUSE_MAX_S = 45.0
# A busy machine may read a guest's last line so long after it was printed.
READ_LAG_S = 20.0


class Block(NamedTuple):
    """The block with this number, as one boot has written it."""

    boot: int
    number: int


EMPTY = Block(0, 0)
# A disk must have one of these blocks, and so all that were written before it.
Floor = tuple[Block, ...]


@dataclass
class Guest:
    """``is_asked``: a request may stop it. ``lost_node``: its node has lost power in this round.

    ``rewinds``: requests may take its disk back to these blocks. ``doubted``: a boot after the loss
    of a node found only this block, which a start from a standby copy may explain.
    ``doubted_last``: the guest's last block before that boot, written at ``doubted_at``.
    ``losses``: the periods whose changes its failovers have lost, as the API states them.
    ``is_suspect``: it has complained after a migration, and only its next boot can tell why.
    """

    name: str
    last: Block = EMPTY
    first_found: Block | None = None
    wrote_at: float = 0.0
    # Its last write, or progress of a scan: on a busy machine, a scan can take a minute.
    active_at: float = 0.0
    heard_at: dict[int, float] = field(default_factory=dict)
    is_asked: bool = False
    lost_node: bool = False
    has_panicked: bool = False
    is_suspect: bool = False
    rewinds: Floor = ()
    doubted: Block | None = None
    doubted_last: Block = EMPTY
    doubted_at: float = 0.0
    losses: set[tuple[float, float]] = field(default_factory=set)
    trail: list[tuple[float, Floor]] = field(default_factory=lambda: [(0.0, (EMPTY,))])
    turns: list[tuple[float, tuple[str, int]]] = field(default_factory=list)

    @property
    def is_known(self) -> bool:
        """Whether its disk is whole. Until that is known, a revert could hide a loss."""
        return self.first_found is not None and self.doubted is None and not self.is_suspect

    def floor_at(self, at: float) -> Floor:
        """Return what a copy of its disk must have that was made at a time, or later."""
        index = bisect.bisect_right(self.trail, at, key=lambda entry: entry[0])
        return self.trail[index - 1][1]


class Ledger:
    """``has_migrated`` says whether a VM's QEMU has received its guest from another one."""

    def __init__(self, history: History, has_migrated: Callable[[str], bool]) -> None:
        self.guests: dict[str, Guest] = {}
        self.has_migrated = has_migrated
        self._history = history
        self._parents: dict[int, Block] = {}
        # By the last block before a failover: the block that it started from. A copy that is made
        # before the new boot's first line has only that one.
        self._fallbacks: dict[Block, Block] = {}
        self._promised: dict[str, Floor] = {}
        self._stalls: list[tuple[float, float]] = []
        self._lock = threading.RLock()

    def guest(self, vm_id: str) -> Guest:
        return self.guests.setdefault(vm_id, Guest(vm_id))

    def descends(self, found: Block, floor: Floor) -> bool:
        floor += tuple(self._fallbacks[old] for old in floor if old in self._fallbacks)
        while not any(found.boot == old.boot and found.number >= old.number for old in floor):
            if found.boot not in self._parents:
                return False
            found = self._parents[found.boot]
        return True

    # What users and faults announce.

    def may_stop(self, vm_id: str, at: float, rewinds: Floor = ()) -> None:
        with self._lock:
            guest = self.guest(vm_id)
            guest.is_asked, guest.rewinds = True, guest.rewinds + rewinds
            guest.trail.append((at, (guest.last, *guest.rewinds)))

    def runs_again(self, vm_id: str) -> None:
        """End what ``may_stop`` has allowed."""
        with self._lock:
            guest = self.guest(vm_id)
            guest.is_asked, guest.rewinds = False, ()

    def may_stall(self, since: float, until: float) -> None:
        self._stalls.append((since, until))

    def promise(self, name: str, floor: Floor) -> None:
        """Say what the first boot of a VM that is yet to be created must find."""
        self._promised[name] = floor

    def identify(self, vm_id: str, name: str) -> None:
        with self._lock:
            guest = self.guest(vm_id)
            guest.name = name
            if guest.first_found is not None and name in self._promised:
                floor = self._promised.pop(name)
                if not self.descends(guest.first_found, floor):
                    self._fail(guest, f"began with {guest.first_found}, and lacks {floor}")

    # What guests print.

    def wrote(self, vm_id: str, node: str, block: Block, parent: Block, at: float) -> None:
        with self._lock:
            guest = self.guest(vm_id)
            self._take_turn(guest, (node, block.boot), at)
            if block.boot not in self._parents:
                self._parents[block.boot] = parent
                self._booted(vm_id, node, parent)
            elif block.boot != guest.last.boot or block.number <= guest.last.number:
                return  # A late line of the previous node.
            else:
                self._check_pause(guest, at)
            guest.last, guest.wrote_at, guest.active_at = block, at, at
            guest.trail.append((at, (block, *guest.rewinds)))

    def read(self, vm_id: str, boot: int, at: float) -> None:
        with self._lock:
            if boot == (guest := self.guest(vm_id)).last.boot:
                self._check_pause(guest, at)
                guest.active_at = at

    def explain_loss(self, vm_id: str) -> None:
        """End a doubt with the losses of all failovers since the guest's last line."""
        guest = self.guest(vm_id)
        recent = (loss for loss in guest.losses if loss[1] > guest.doubted_at - READ_LAG_S)
        missing = min(recent, default=None)
        if not (missing and self.descends(guest.doubted, guest.floor_at(missing[0]))):
            self._fail(guest, f"has lost blocks: it found {guest.doubted}, and may miss {missing}")
        self._fallbacks[guest.doubted_last] = guest.doubted
        guest.doubted = None

    def complained(self, vm_id: str, boot: int, text: str) -> None:
        guest = self.guest(vm_id)
        if boot in self._parents and self.has_migrated(vm_id):
            # Its memory may be spoiled. It is silent now, and its next boot reads the disk again.
            guest.is_suspect = True
            self._history.note(f"{guest.name} {text} after a migration", "complaints")
        else:
            self._fail(guest, text)

    def heard(self, vm_id: str, port: int, at: float) -> None:
        guest = self.guest(vm_id)
        guest.heard_at[port] = at
        if port == CLOSED_PORT:
            self._fail(guest, f"was reached on the closed port {port}")

    def panicked(self, vm_id: str, node: str) -> None:
        """Excuse the next boot of a guest that has migrated. Its QEMU may be gone already."""
        guest = self.guest(vm_id)
        nodes = {node, *(earlier for _, (earlier, boot) in guest.turns if boot == guest.last.boot)}
        guest.has_panicked = len(nodes) > 1

    def _take_turn(self, guest: Guest, speaker: tuple[str, int], at: float) -> None:
        if guest.turns and guest.turns[-1][1] == speaker:
            return
        guest.turns = [*guest.turns[1 - DOUBLE_TURNS :], (at, speaker)]
        if len(guest.turns) == DOUBLE_TURNS and at - guest.turns[0][0] < DOUBLE_WITHIN_S:
            self._fail(guest, f"runs twice: it writes on {guest.turns[-2][1][0]} and {speaker[0]}")

    def _booted(self, vm_id: str, node: str, found: Block) -> None:
        guest = self.guest(vm_id)
        self._history.note(f"{guest.name} has booted on {node}, at block {found.number}", "boots")
        has_panicked, guest.has_panicked, guest.is_suspect = guest.has_panicked, False, False
        if guest.first_found is None:
            guest.first_found = found
            return
        if not (guest.is_asked or guest.lost_node):
            # A guest that resets itself keeps its QEMU. One that panics is restarted in a new one.
            if has_panicked or self.has_migrated(vm_id):
                self._history.note(f"{guest.name} had crashed", "spoiled guests")
            else:
                self._fail(guest, "was restarted without a cause")
        if self.descends(found, (guest.last, *guest.rewinds)):
            return
        if guest.lost_node and guest.doubted is None:
            guest.doubted, guest.doubted_last, guest.doubted_at = found, guest.last, guest.wrote_at
        else:
            self._fail(guest, f"has lost blocks: it found {found}, after it wrote {guest.last}")

    def _check_pause(self, guest: Guest, at: float) -> None:
        if (pause_s := self._unexplained_s(guest.active_at, at)) > PAUSE_MAX_S:
            self._fail(guest, f"stood still for {pause_s:.0f} s without a cause")

    def _unexplained_s(self, since: float, until: float) -> float:
        if until - since <= PAUSE_MAX_S:
            return until - since
        overlaps = (min(end, until) - max(start, since) for start, end in self._stalls)
        return until - since - sum(max(0.0, overlap) for overlap in overlaps)

    def _fail(self, guest: Guest, text: str) -> None:
        self._history.fail(f"{guest.name} {text}", guest.name)
