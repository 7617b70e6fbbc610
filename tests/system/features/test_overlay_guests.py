"""Tests what guests get in overlay networks: addresses, routes, the guard, and a way in."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing

import pytest
from msgspec.structs import replace

from controlplane.cli.vm.state import node_of
from controlplane.features.ovn.reconcilers.service import LOCK_OUT_S
from controlplane.features.ovn.reconcilers.status import LOOSE_AFTER_S
from tests.lab import ovn_node
from tests.lab.cluster import Lab
from tests.lab.guests.talking_guest import FALSE_MAC, POLL_S, Lease, talking
from tests.lab.layout import LabError, tunnel_address
from tests.lab.scenarios.ovn_cell import (
    ADDRESSES,
    NETWORK,
    PLAN,
    STAYER,
    SUBNET,
    OvnCell,
    guest,
    resident,
)

pytestmark = [pytest.mark.lab, pytest.mark.long]

# The lab's cables carry 1,500 bytes.
MTU = 1442
DNS = "10.0.0.53"
LOOKS = 50


@pytest.fixture(scope="module")
def cell() -> Iterator[OvnCell]:
    with Lab(replace(PLAN, replicas=1)) as lab, closing(OvnCell(lab)) as cell:
        cell.novacron("network", "create", NETWORK, "--overlay", "--subnet", SUBNET, "--dns", DNS)
        cell.create(resident(STAYER, "a"))
        yield cell


def test_dhcp_gives_the_recorded_address_an_mtu_that_fits_and_the_only_nic_a_route(
    cell: OvnCell,
) -> None:
    cell.create(guest("alone", "b", talking(dhcp="eth0", large=ADDRESSES[STAYER]), NETWORK))

    said = cell.report("alone", lambda said: said.large_bytes)

    assert said.lease == Lease(recorded_address(cell, "alone"), MTU, "10.0.0.1", (DNS,))
    assert (said.card_mtu, said.large_bytes) == (MTU, MTU)
    cell.delete("alone")


@pytest.mark.parametrize(("card", "nics"), [("eth0", (NETWORK, "lan")), ("eth1", ("lan", NETWORK))])
def test_dhcp_leaves_the_default_route_to_another_nic(
    cell: OvnCell, card: str, nics: tuple[str, ...]
) -> None:
    cell.create(guest(card, "b", talking(dhcp=card, peers=[ADDRESSES[STAYER]]), *nics))

    cell.talk(card, STAYER).mark()

    lease = cell.report(card).lease
    assert lease is not None
    assert (lease.address, lease.mtu, lease.router) == (recorded_address(cell, card), MTU, "")
    cell.delete(card)


@pytest.mark.parametrize("is_guarded", [True, False], ids=["guarded", "unguarded"])
def test_false_sender_is_heard_only_in_an_unguarded_network(
    cell: OvnCell, is_guarded: bool
) -> None:
    network = "guarded" if is_guarded else "unguarded"
    hearer, poser, false = "10.0.1.11", "10.0.1.12", "10.0.1.99"
    options = ("--overlay", "--subnet", "10.0.1.0/24", *(() if is_guarded else ("--unguarded",)))
    cell.novacron("network", "create", network, *options)
    names = (f"{network}-hearer", f"{network}-poser")
    cell.create(
        guest(names[0], "a", talking(dhcp="eth0", neighbours=True), f"{network}={hearer}"),
        guest(names[1], "b", talking(dhcp="eth0", pose=(hearer, false)), f"{network}={poser}"),
    )
    mac = cell.vm(names[1]).status.nics[0].mac

    cell.report(names[1], lambda said: said.has_posed)
    heard = cell.report(names[0], lambda said: (poser, mac) in said.neighbours).neighbours

    assert (false in {address for address, _ in heard}) != is_guarded, heard
    assert (FALSE_MAC in {sender for _, sender in heard}) != is_guarded, heard
    cell.delete(*names)
    cell.novacron("network", "rm", network)


def test_existing_vm_joins_and_leaves_a_network(cell: OvnCell) -> None:
    cell.create(guest("old", "b", talking(dhcp="eth1", peers=[ADDRESSES[STAYER]]), "lan"))
    cell.act("old", "stop")
    cell.novacron("vm", "nic", "add", "old", NETWORK)
    cell.act("old", "start")
    cell.talk("old", STAYER).mark()
    lease = cell.report("old").lease
    assert lease is not None
    assert (lease.address, lease.router) == (recorded_address(cell, "old"), "")
    node, mac = cell.lab.node("n2"), cell.vm("old").status.nics[1].mac
    assert mac in ovn_node.installed_macs(node)

    cell.novacron("vm", "nic", "rm", "old", NETWORK)
    assert [nic.network for nic in cell.vm("old").status.nics] == ["lan"]
    cell.eventually(lambda: mac not in ovn_node.installed_macs(node), "its flows to go")

    cell.novacron("vm", "nic", "add", "old", NETWORK)
    mac = cell.vm("old").status.nics[1].mac
    cell.eventually(lambda: mac in ovn_node.installed_macs(node), "the flows of the plugged NIC")
    time.sleep(LOOSE_AFTER_S + 2)
    assert cell.unconnected("old") is None
    cell.novacron("vm", "reset", "old")
    cell.eventually(lambda: cell.report("old").lease is None, "its next boot")
    cell.talk("old", STAYER).mark()
    cell.delete("old")


def test_guest_talks_again_after_a_power_failure_of_its_node(cell: OvnCell) -> None:
    cell.create(guest("caller", "b", talking(dhcp="eth0", peers=[ADDRESSES[STAYER]]), NETWORK))
    talk = cell.talk("caller", STAYER)
    talk.mark()

    cell.lab.restart_node(node_of(cell.vm(STAYER)))

    talk.mark()
    cell.delete("caller")


def test_revoked_and_removed_nodes_lose_their_nics_and_in_the_end_tunnels(cell: OvnCell) -> None:
    """The last test of this lab. OVN keeps running on both nodes."""
    first, revoked, removed = cell.lab.nodes
    cell.create(guest("outcast", "b", talking(dhcp="eth0", peers=[ADDRESSES[STAYER]]), NETWORK))
    talk, mac = cell.talk("outcast", STAYER), cell.vm("outcast").status.nics[0].mac
    talk.mark()
    assert ovn_node.tunnel_ends(first) == {tunnel_address(n.address) for n in (revoked, removed)}

    cell.novacron("node", "revoke", revoked.name, "--yes")
    cell.novacron("node", "rm", removed.name, "--yes")

    cell.eventually(lambda: mac not in ovn_node.installed_macs(revoked), "its NIC to be let go")
    with pytest.raises(LabError, match="has not answered"):
        talk.mark(limit_s=10.0)
    time.sleep(LOCK_OUT_S)
    cell.eventually(lambda: not ovn_node.tunnel_ends(first), "their tunnels to be removed")
    for _ in range(LOOKS):
        assert ovn_node.tunnel_ends(first) == set()
        time.sleep(POLL_S)


def recorded_address(cell: OvnCell, name: str) -> str:
    """Return a VM's address in the overlay network, with the length of its prefix."""
    address = next(nic.address for nic in cell.vm(name).status.nics if nic.network == NETWORK)
    return f"{str(address).partition('/')[0]}/24"
