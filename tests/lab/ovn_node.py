"""Runs Open vSwitch and ovn-controller in a light node, as the role `agent` sets them up.

The data path is in user space, so the lab needs no module of the kernel. There, packets between
guests pass through ovs-vswitchd itself, and the tunnels' address has to sit on one of its bridges.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from agent.hypervisor.network_names import uplink_port
from agent.uplink_host import GATEWAY_STATUS
from shared.parts.ovn import INTEGRATION_BRIDGE
from tests.lab import network, runtime
from tests.lab.commands import attempt, run
from tests.lab.configs import Replica
from tests.lab.layout import (
    GUEST_BRIDGE,
    LOG_DIR,
    NODE_CONFIG_DIR,
    PREFIX_LENGTH,
    REPOSITORY,
    UPLINK,
    tunnel_address,
)
from tests.lab.link import SupervisorLink
from tests.lab.nodes import LightNode, entering
from tests.lab.state import (
    OVN_CONNTRACK,
    OVN_DAEMONS,
    OVN_GATEWAY,
    OVN_RECONNECT,
    OVN_UPLINKS,
    anchor_program,
    ovn_program,
)
from tests.lab.supervisor import Program

COMMANDS = (*OVN_DAEMONS, "ovsdb-tool", "ovs-vsctl", "ovn-northd")
NODES_PORT = 6642
TUNNEL_BRIDGE = "br-phy"
ROLE_PROGRAMS = REPOSITORY / "ansible/roles/agent/files"

# As in the role's module `ovn_node_info`.
ROLE_SETTINGS = {
    "ovn-remote-probe-interval": "4000",
    "ovn-ofctrl-wait-before-clear": "2000",
    "ovn-monitor-all": "true",
    "ovn-encap-type": "geneve",
}
_DATABASE = Path("/var/lib/openvswitch/conf.db")
_RECORD = NODE_CONFIG_DIR / "ovn.json"
_SOCKET = "/run/openvswitch/db.sock"
_ARGUMENTS = {
    "ovsdb-server": (str(_DATABASE), f"--remote=punix:{_SOCKET}"),
    "ovs-vswitchd": (f"unix:{_SOCKET}",),
    "ovn-controller": (
        f"unix:{_SOCKET}",
        f"--private-key={NODE_CONFIG_DIR}/agent.key",
        f"--certificate={NODE_CONFIG_DIR}/agent.crt",
        f"--ca-cert={NODE_CONFIG_DIR}/ca.crt",
    ),
}


def start(node: LightNode, replicas: Sequence[Replica], link: SupervisorLink) -> None:
    """Start the daemons in a node that has just booted, with a new database."""
    anchor = link.pid_of(anchor_program(node.name))
    network.plug_tunnels(node.name, anchor)
    database = node.inside(_DATABASE)
    shutil.rmtree(database.parent, ignore_errors=True)
    status = node.directory / GATEWAY_STATUS.relative_to("/")
    for directory in (
        database.parent,
        _socket(node).parent,
        node.directory / "run" / "ovn",
        status.parent,
    ):
        directory.mkdir(mode=0o755)
    run("ovsdb-tool", "create", str(database))
    _start_daemon(node, "ovsdb-server", link)
    link.wait_for(
        ovn_program(node.name, "ovsdb-server"), _socket(node).exists, f"{node.name}'s ovsdb-server"
    )
    _start_daemon(node, "ovs-vswitchd", link)
    address, settings = tunnel_address(node.address), _settings(node, replicas)
    vsctl(
        node,
        *("--retry", "init", "--", "set", "open_vswitch", "."),
        *(f'external-ids:{key}="{value}"' for key, value in settings.items()),
        *("--", "add-br", TUNNEL_BRIDGE, "--", "add-port", TUNNEL_BRIDGE, network.TUNNEL_UPLINK),
        *("--", "set", "bridge", TUNNEL_BRIDGE, "datapath_type=netdev"),
        # The same after each boot, as a real card's: others still have it in their ARP tables.
        f"other-config:hwaddr={network.mac_of(address)}",
    )
    inside = entering(anchor)
    run(*inside, "ip", "address", "add", f"{address}/{PREFIX_LENGTH}", "dev", TUNNEL_BRIDGE)
    run(*inside, "ip", "link", "set", TUNNEL_BRIDGE, "up")
    _start_daemon(node, "ovn-controller", link)
    link.wait_for(
        ovn_program(node.name, "ovn-controller"),
        lambda: attempt(*inside, "ip", "link", "show", INTEGRATION_BRIDGE).returncode == 0,
        f"ovn-controller to make {node.name}'s {INTEGRATION_BRIDGE}",
    )
    node.inside(_RECORD).write_text(json.dumps({"settings": settings}))
    _start_role_program(node, OVN_RECONNECT, link, str(_RECORD))
    _start_role_program(node, OVN_CONNTRACK, link, "netdev")
    _start_role_program(node, OVN_UPLINKS, link, f"{UPLINK}={GUEST_BRIDGE}")
    _start_role_program(node, OVN_GATEWAY, link, "netdev")
    link.wait_for(
        ovn_program(node.name, OVN_UPLINKS),
        lambda: "LOWER_UP" in attempt(*inside, "ip", "link", "show", uplink_port(UPLINK)).stdout,
        f"{node.name}'s uplink",
    )


def vsctl(node: LightNode, *arguments: str) -> str:
    """Run ovs-vsctl on a node's database. Raises LabError."""
    return run("ovs-vsctl", f"--db=unix:{_socket(node)}", "--timeout=30", *arguments)


def tunnel_ends(node: LightNode) -> set[str]:
    """Return the addresses to which a node has tunnels."""
    options = vsctl(node, "--bare", "--columns=options", "find", "interface", "type=geneve")
    return {word.partition("=")[2] for word in options.split() if word.startswith("remote_ip=")}


def installed_macs(node: LightNode) -> set[str]:
    """Return the MACs of the guests' NICs whose flows ovn-controller has installed."""
    installed = ("find", "interface", "external_ids:ovn-installed=true")
    ids = vsctl(node, "--bare", "--columns=external_ids", *installed)
    return {word.partition("=")[2] for word in ids.split() if word.startswith("attached-mac=")}


def has_awaited_a_guest(node: LightNode) -> bool:
    """Return whether a node's ovn-controller has ever connected a NIC ahead of its guest."""
    log = LOG_DIR / f"{ovn_program(node.name, 'ovn-controller')}.log"
    return "for this additional chassis" in log.read_text()


def is_connected(node: LightNode, link: SupervisorLink) -> bool:
    """Return whether a node's ovn-controller runs, and is connected to the south database."""
    record = link.program(ovn_program(node.name, "ovn-controller"))
    if record is None:
        return False
    control = node.directory / "run" / "ovn" / f"ovn-controller.{record.key.pid}.ctl"
    asked = attempt("ovs-appctl", "--timeout=5", f"--target={control}", "connection-status")
    return asked.stdout.strip() == "connected"


def _start_daemon(node: LightNode, daemon: str, link: SupervisorLink) -> None:
    """Start one of Debian's daemons; its pid file is where Debian has it."""
    options = ("--pidfile", "-vconsole:info", "-vsyslog:off")
    _start(node, daemon, (daemon, *_ARGUMENTS[daemon], *options), link)


def _start_role_program(node: LightNode, name: str, link: SupervisorLink, *arguments: str) -> None:
    program = NODE_CONFIG_DIR / f"{name.replace('-', '_')}.py"
    shutil.copyfile(ROLE_PROGRAMS / program.name, node.inside(program))
    _start(node, name, (runtime.python(), "-I", "-S", str(program), *arguments), link)


def _start(node: LightNode, name: str, command: Sequence[str], link: SupervisorLink) -> None:
    link.start(
        Program(
            name=ovn_program(node.name, name),
            arguments=(*entering(link.pid_of(anchor_program(node.name))), *command),
            environment=runtime.environment(Path("/")),
        )
    )


def _socket(node: LightNode) -> Path:
    return node.directory / _SOCKET.removeprefix("/")


def _settings(node: LightNode, replicas: Sequence[Replica]) -> dict[str, str]:
    return {
        "system-id": node.name,
        "hostname": node.name,
        "ovn-remote": ",".join(f"ssl:{replica.address}:{NODES_PORT}" for replica in replicas),
        **ROLE_SETTINGS,
        "ovn-encap-ip": tunnel_address(node.address),
        "ovn-bridge-datapath-type": "netdev",
    }
