"""Gives the nodes of a lab without OVN a migration network, on the bridge for tunnels."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from controlplane.cli.core.client import path_of
from sdk.views.node import NodeView
from shared.text.units import MIB
from tests.lab import network
from tests.lab.cluster import Lab
from tests.lab.commands import run
from tests.lab.layout import NODE_CONFIG_DIR, SLOT, TUNNEL_LAN, VETH_PREFIX, tunnel_address
from tests.lab.link import wait_until
from tests.lab.nodes import LightNode
from tests.lab.runtime import Release
from tests.lab.state import anchor_program

MTU = 9000


class MigrationNetwork:
    """It ends with the lab. The machine itself has the first address in it."""

    def __init__(self, lab: Lab, *, ipv6: bool = False) -> None:
        self._lab, self._ipv6 = lab, ipv6
        network.create_tunnel_bridge()
        self._add_address((), lab.replicas[0].address, TUNNEL_LAN)
        for node in lab.nodes:
            network.plug_tunnels(node.name, lab.link.pid_of(anchor_program(node.name)))
            self.set_port(node, "mtu", str(MTU))
            device = network.TUNNEL_UPLINK
            run(*self.inside(node), "ip", "link", "set", device, "arp", "on", "mtu", MTU)
            self._add_address(self.inside(node), node.address, device)
            config = node.inside(NODE_CONFIG_DIR) / "agent.toml"
            config.write_text(f'migration_address = "{self.address(node)}"\n{config.read_text()}')
            lab.replace_agent(node.name, Release.PRESENT)
        wait_until(self._is_reported, "the migration addresses", limit_s=120.0)

    def address(self, node: LightNode) -> str:
        return self._address_for(node.address)

    def inside(self, node: LightNode) -> tuple[str, ...]:
        pid = self._lab.link.pid_of(anchor_program(node.name))
        return ("nsenter", f"--target={pid}", "--net", "--")

    def set_port(self, node: LightNode, *words: str) -> None:
        """Change the switch port of a node, with words of ``ip link set``."""
        run("ip", "link", "set", f"{VETH_PREFIX}{node.name}-tun", *words)

    @contextlib.contextmanager
    def cut(self, node: LightNode) -> Iterator[None]:
        """Drop all packets of a node, whose link stays up."""
        self.set_port(node, "nomaster")
        try:
            yield
        finally:
            self.set_port(node, "master", TUNNEL_LAN)
            for other in self._lab.nodes:
                run(*self.inside(other), "ip", "neighbour", "flush", "dev", network.TUNNEL_UPLINK)

    def sent_mib(self) -> tuple[float, float]:
        """Return what all nodes have sent so far, on the ordinary network and on this one."""

        def total(suffix: str) -> float:
            ports = (Path(f"/sys/class/net/{VETH_PREFIX}{n.name}{suffix}") for n in self._lab.nodes)
            return sum(int((port / "statistics/rx_bytes").read_text()) for port in ports) / MIB

        return total(""), total("-tun")

    def _address_for(self, ordinary: str) -> str:
        return f"fd90:{SLOT}::{ordinary.split('.')[-1]}" if self._ipv6 else tunnel_address(ordinary)

    def _add_address(self, inside: tuple[str, ...], ordinary: str, device: str) -> None:
        address = self._address_for(ordinary)
        words = (f"{address}/64", "nodad") if self._ipv6 else (f"{address}/24",)
        run(*inside, "ip", "address", "add", *words, "dev", device)

    def _is_reported(self) -> bool:
        with contextlib.closing(self._lab.api()) as api:
            views = [api.client.get_as(NodeView, path_of("nodes", n.name)) for n in self._lab.nodes]
        return all(v.state == "ready" and v.inventory.migration.network_address for v in views)
