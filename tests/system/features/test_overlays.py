"""Real guests talk in overlay networks over three nodes: the story of every test run."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing

import pytest

from controlplane.cli.vm.state import node_of
from tests.lab import ovn_node
from tests.lab.cluster import Lab
from tests.lab.faults import ovn_faults
from tests.lab.guests.talking_guest import talking
from tests.lab.scenarios.ovn_cell import (
    ADDRESSES,
    ASKER,
    MOVER,
    NETWORK,
    PLAN,
    SUBNET,
    OvnCell,
    guest,
    resident,
)

pytestmark = pytest.mark.lab

# A node computes its flows again once it has connected to another database.
RECOMPUTE_S = 3.0


def is_taken_over(cell: OvnCell, leader: str) -> bool:
    ovn = cell.cluster()["ovn"]
    return ovn["state"] == "serving" and ovn["replica"] != leader and cell.are_nodes_connected()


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

        print(f"\nmigration: {cell.migrate_heard(MOVER, talk)}")
        # How long it is silent depends on the machine's load: `./dev bench networks` bounds that.
        assert ovn_node.has_awaited_a_guest(lab.node(node_of(cell.vm(MOVER))))

        leader = cell.settle()
        mark = talk.mark()
        with ExitStack() as undo:
            ovn_faults.kill(lab, leader, undo)
            cell.eventually(lambda: is_taken_over(cell, leader), "another replica to serve OVN")
            time.sleep(RECOMPUTE_S)
            # In user space, Open vSwitch may drop a packet whenever its node gets or loses a tap.
            # So the pings are counted before a VM is added.
            heard = talk.since(mark)
            cell.change_works_after_s(time.monotonic())
        print(f"leader killed: {heard}")
        assert heard.lost == 0

        assert other.report("stranger").answers(ADDRESSES[ASKER]) == []
        stranger = other.vm("stranger").status.nics[0].mac
        heard_of = {mac for _, mac in cell.report(ASKER).neighbours}
        assert cell.vm(MOVER).status.nics[0].mac in heard_of
        assert stranger not in heard_of
