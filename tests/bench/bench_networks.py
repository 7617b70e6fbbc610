"""The gates of overlay networks: real guests in one, beside guests on a bridge in the same lab.

Open vSwitch runs in user space here, which costs an overlay network more than a kernel would.

- Silence: a guest on n3 pings one that moves between n1 and n2, and dates the answers. The two
  networks take turns, in an order that alternates. Guests keep speeds of their own for as long as
  they live (see `bench_migrate.py`), so the pairs are spread over several couples. A migration
  that the emulated guest does not survive says nothing about networks: it is counted and repeated.
- Losses: pings between two nodes are counted for some time, and for as long again from the moment
  at which the leader is killed.
- A new VM: from the request until its console shows the first answer of a guest on another node.

`ovn_rows.py` adds the CPU time for writing many NICs, and `rule_changes.py` the time that a
rule of a security group takes.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial

from msgspec import Struct

from tests.bench.result import BenchResult, at_most, figure
from tests.bench.rigs import ovn_rows, rule_changes
from tests.lab.cluster import Lab
from tests.lab.faults import ovn_faults
from tests.lab.guests.talking_guest import Talk, talking
from tests.lab.layout import GUEST_SUBNET
from tests.lab.scenarios.ovn_cell import CHANGES_WAIT_MAX_S, NETWORK, PLAN, SUBNET, OvnCell, guest
from tests.lab.story import NewVm

PERIOD_S = 0.02
COUPLES = 3
MOVES_PER_COUPLE = 5
KILLS = 3
NEW_VMS = 11
SILENCE_RATIO_MAX = 2.0
# By which the longest silence in the overlay network may exceed the longest one on the bridge.
SILENCE_LONGER_MAX_S = 1.0
ANSWER_RATIO_MAX = 1.2
# The last number of each guest's address; later guests count up, so that no ARP table misleads.
_ASKER, _FIRST_MOVER, _FIRST_NEW = 20, 30, 50


class Side(Struct, frozen=True):
    """One of the two networks; ``prefix`` is the first three numbers of its addresses."""

    name: str
    network: str
    prefix: str

    def address(self, number: int) -> str:
        return f"{self.prefix}.{number}"

    def vm(self, role: str, zones: str, number: int, peer: int | None = None) -> NewVm:
        address = self.address(number)
        peers = [] if peer is None else [self.address(peer)]
        cmdline = talking(address=f"{address}/24", peers=peers, period_s=PERIOD_S)
        nic = f"{NETWORK}={address}" if self.network == NETWORK else self.network
        return guest(f"{self.name}-{role}", zones, cmdline, nic)


BRIDGE = Side("bridge", "lan", GUEST_SUBNET)
OVERLAY = Side("overlay", NETWORK, SUBNET.rpartition(".")[0])
SIDES = (BRIDGE, OVERLAY)
Figures = dict[Side, list[float]]


def run() -> list[BenchResult]:
    """Measure, and hold each figure against its baseline."""
    with Lab(PLAN) as lab, closing(OvnCell(lab)) as cell:
        cell.novacron("network", "create", NETWORK, "--overlay", "--subnet", SUBNET)
        cell.settle()
        results = [*_silences(cell), *_losses(cell), *_new_vms(cell)]
    return [*results, *ovn_rows.run(), *rule_changes.run()]


def _silences(cell: OvnCell) -> list[BenchResult]:
    silences: Figures = {side: [] for side in SIDES}
    for number in range(_FIRST_MOVER, _FIRST_MOVER + COUPLES):
        for side in SIDES:
            cell.create(side.vm("mover", "ab", number), side.vm("asker", "c", _ASKER, number))
        talks = {side: cell.talk(f"{side.name}-asker", side.address(number)) for side in SIDES}
        for talk in talks.values():
            talk.mark()
        _alternate(silences, MOVES_PER_COUPLE, partial(_silence_s, cell, talks))
        cell.delete(*(f"{side.name}-{role}" for side in SIDES for role in ("mover", "asker")))
    name, limit_s = "networks.migration_silence", max(silences[BRIDGE]) + SILENCE_LONGER_MAX_S
    return [
        *_compared(name, silences, SILENCE_RATIO_MAX),
        at_most(f"{name}_longest", max(silences[OVERLAY]), "s", round(limit_s, 2)),
        figure("networks.migration_crashed_guests", cell.crashed_guests, "migrations"),
    ]


def _silence_s(cell: OvnCell, talks: dict[Side, Talk], side: Side, _: int) -> float:
    return cell.migrate_heard(f"{side.name}-mover", talks[side]).longest_silence_s


def _losses(cell: OvnCell) -> list[BenchResult]:
    peer = _FIRST_NEW - 1
    cell.create(OVERLAY.vm("peer", "a", peer), OVERLAY.vm("asker", "c", _ASKER, peer))
    talk = cell.talk("overlay-asker", OVERLAY.address(peer))
    sent = before = during = 0
    for _ in range(KILLS):
        leader, mark = cell.settle(), talk.mark()
        time.sleep(CHANGES_WAIT_MAX_S)
        before += talk.since(mark).lost
        mark = talk.mark()
        with ExitStack() as undo:
            ovn_faults.kill(cell.lab, leader, undo)
            time.sleep(CHANGES_WAIT_MAX_S)
            assert cell.are_nodes_connected(), "the time must include the whole takeover"
            heard = talk.since(mark)
        sent, during = sent + heard.sent, during + heard.lost
    cell.settle()
    cell.delete("overlay-peer", "overlay-asker")
    return [
        figure("networks.leader_killed_sent", sent, "pings"),
        figure("networks.lost_before", before, "pings"),
        BenchResult(
            name="networks.lost_leader_killed",
            value=during,
            unit="pings",
            gate="no more than before",
            holds=during <= before,
        ),
    ]


def _new_vms(cell: OvnCell) -> list[BenchResult]:
    peer = _ASKER + 1
    cell.create(*(side.vm("peer", "c", peer) for side in SIDES))
    for side in SIDES:
        cell.report(f"{side.name}-peer", lambda said: said.card_mtu)

    def answer_s(side: Side, round_number: int) -> float:
        vm = side.vm("new", "a", _FIRST_NEW + round_number, peer)
        began = time.monotonic()
        cell.create(vm)
        cell.report(vm.name, lambda said: said.answers(side.address(peer)))
        took_s = time.monotonic() - began
        cell.delete(vm.name)
        return took_s

    times: Figures = {side: [] for side in SIDES}
    _alternate(times, NEW_VMS, answer_s)
    return _compared("networks.new_vm_answers", times, ANSWER_RATIO_MAX)


def _alternate(figures: Figures, rounds: int, measure: Callable[[Side, int], float]) -> None:
    for number in range(rounds):
        for side in SIDES[:: 1 if number % 2 else -1]:
            figures[side].append(measure(side, number))


def _compared(name: str, figures: Figures, ratio_max: float) -> list[BenchResult]:
    medians = {side: statistics.median(figures[side]) for side in SIDES}
    return [
        *(figure(f"{name}_{side.name}_median", medians[side], "s") for side in SIDES),
        *(figure(f"{name}_{side.name}_longest", max(figures[side]), "s") for side in SIDES),
        at_most(name, medians[OVERLAY] / medians[BRIDGE], "× bridge", ratio_max),
    ]
