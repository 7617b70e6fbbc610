"""Real guests talk in overlay networks over three nodes: the story of every test run."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing

import pytest

from controlplane.cli.vm.state import node_of
from tests.lab import ovn_faults
from tests.lab.cluster import Lab
from tests.lab.ovn_cell import (
    ADDRESSES,
    ASKER,
    CHANGES_WAIT_MAX_S,
    MOVER,
    NETWORK,
    PLAN,
    SUBNET,
    OvnCell,
    guest,
    resident,
)
from tests.lab.talking_guest import Heard, Talk, talking

pytestmark = pytest.mark.lab

# A guest itself stands still for up to a second on a busy machine. Without OVN's preparation for
# the move, it is three to four.
MOVE_LOSES_MAX = 25
TRIES_MAX = 3


def test_guests_talk_across_nodes_apart_from_other_tenants_through_a_move_and_a_failover() -> None:
    with Lab(PLAN) as lab, closing(OvnCell(lab)) as cell, closing(OvnCell(lab, "other")) as other:
        assert [ovn_faults.programs_of(lab, each.name) for each in lab.replicas] == [[], [], []]
        cell.novacron("tenant", "create", "other")
        for tenant in (cell, other):
            tenant.novacron("network", "create", NETWORK, "--overlay", "--subnet", SUBNET)
        cell.create(resident(ASKER, "c", MOVER), resident(MOVER, "ab"))
        # It calls the asker's address, which no VM of its own tenant has.
        calling = talking(dhcp="eth0", peers=[ADDRESSES[ASKER]])
        other.create(guest("stranger", "c", calling, f"{NETWORK}={ADDRESSES[MOVER]}"))
        talk = cell.talk(ASKER, MOVER)
        talk.mark()
        # DHCP's answer proves that its NIC is connected.
        other.report("stranger", lambda said: said.lease)

        moved = migrated(cell, talk)
        print(f"\nmigration: {moved}")
        assert moved.lost <= MOVE_LOSES_MAX

        leader = cell.settle()
        mark = talk.mark()
        with ExitStack() as undo:
            ovn_faults.kill(lab, leader, undo)
            took_s = cell.change_works_after_s(time.monotonic())
            heard = talk.since(mark)
        print(f"leader killed: {heard}; a change worked after {took_s:.1f} s")
        assert heard.lost == 0
        assert took_s <= CHANGES_WAIT_MAX_S

        assert other.report("stranger").answers(ADDRESSES[ASKER]) == []
        stranger = other.vm("stranger").status.nics[0].mac
        heard_of = {mac for _, mac in cell.report(ASKER).neighbours}
        assert cell.vm(MOVER).status.nics[0].mac in heard_of
        assert stranger not in heard_of


def migrated(cell: OvnCell, talk: Talk) -> Heard:
    """Move the mover to another node, and return what was heard of it meanwhile."""
    for _ in range(TRIES_MAX):
        before, mark = node_of(cell.vm(MOVER)), talk.mark()
        cell.act(MOVER, "migrate")
        assert node_of(cell.vm(MOVER)) != before
        if not cell.revive_if_spoilt(MOVER):
            return talk.since(mark)
    raise AssertionError("QEMU spoilt the guest in every try")
