"""Makes guests that talk in a site with OVN, and looks at the daemons of its nodes."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from tests.lab.containers.full_node import FullNode
from tests.lab.containers.site import BOOT, REST_LIMIT_S, Site
from tests.lab.guests.talking_guest import Talk
from tests.lab.layout import tunnel_address
from tests.lab.link import wait_until


def describe_tunnels(site: Site) -> None:
    """Write into the inventory how the lab's nodes make tunnels, if they get OVN."""
    for node in site.nodes:
        address = tunnel_address(node.address)
        site.set_for(node, agent_ovn_address=address, agent_ovn_datapath="netdev")


def create(site: Site, name: str, nic: str, cmdline: str) -> None:
    """Create a VM on the node with the number that its name ends in."""
    place = f"--node-label name=n{name[-1]}"
    site.novacron(f"vm create {name} {place} --nic {nic} --cmdline '{cmdline}' {BOOT}")


def talk(site: Site, name: str, peer: str) -> Talk:
    """Return a guest's pings, which are read from its node's disk and need no API."""
    node = site.nodes[int(name[-1]) - 1]
    vm = site.asked(f"vm show {name}")["id"]
    log = node.directory / "upper" / "var/lib/novacron/console" / f"{vm}.log"
    return Talk(lambda: log.read_text(errors="replace") if log.exists() else "", peer)


@contextlib.contextmanager
def losing_nothing(*talks: Talk) -> Iterator[None]:
    marks = [each.mark() for each in talks]
    yield
    for each, mark in zip(talks, marks, strict=True):
        heard = each.since(mark)
        assert heard.lost == 0, f"{each.peer}: {heard}"


def wait_for_ovn(site: Site, node: FullNode) -> None:
    def is_offered() -> bool:
        facts = site.asked(f"node show {node.name}")["inventory"].get("ovn")
        return bool(facts and facts["mtu"] and not facts.get("fault"))

    wait_until(is_offered, f"{node.name} to offer OVN", limit_s=REST_LIMIT_S)


def is_connected(node: FullNode) -> bool:
    asked = node.attempt("ovn-appctl --timeout=5 -t ovn-controller connection-status")
    return asked.stdout == "connected\n"


def main_pids(node: FullNode, *units: str) -> list[str]:
    return node.run(f"systemctl show --property=MainPID --value {' '.join(units)}").split()
