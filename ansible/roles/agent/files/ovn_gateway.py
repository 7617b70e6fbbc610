"""Corrects what OVN's routers have cached, on the node that is their active gateway.

    ovn_gateway.py DATAPATH_TYPE

OVN never removes the tracked connections of a floating IP, so open flows would stay with a VM that
has lost the address. It also never asks again for the MAC of an outside host. This program reads
the routers from the flows of Open vSwitch, flushes such connections, and repeats the ARP requests.
docs/decisions/0063-routers.md says why OVN's own options are not used.
"""

from __future__ import annotations

import re
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

BRIDGE = "br-int"
RUN_DIRS = {"ovn-controller": Path("/run/ovn"), "ovs-vswitchd": Path("/run/openvswitch")}
# Has the error of the last pass, or nothing. The agent reads it, and its age.
STATUS = Path("/run/novacron-ovn-gateway/status")
PERIOD_S = 2.0
PROBE_PERIOD_S = 10.0
# ARP requests are broadcasts. With more neighbours, each is probed less often.
PROBES_PER_PERIOD_MAX = 100
ANSWER_LIMIT_S = 30
# The control plane gives a router's outside port this key, and a MAC that ends with its address.
OUTSIDE_PORT = 2
_PORT = rf"reg14={OUTSIDE_PORT:#x},metadata=(0x\w+)"
# OVN's tables for a packet's admission, its output, and the lookup of a learned MAC.
_ADMISSION = re.compile(rf"table=8, .*{_PORT},dl_dst=(06:6e:[\w:]+) ")
_OUTPUT_TABLE = 65
_NEIGHBOUR = re.compile(rf"table=67, .*arp,reg0=(0x\w+),{_PORT},")
_DNAT = re.compile(rf"{_PORT},nw_dst=([\d.]+) actions=ct\(commit,.*nat\(dst=([\d.]+)\)")
_BALANCER = re.compile(r"metadata=(0x\w+),nw_dst=([\d.]+),tp_dst=(\d+) .*group:(\d+)")
_GROUP = re.compile(r"group_id=(\d+),(.*)")
_BACKEND = re.compile(r"nat\(dst=([\d.]+):(\d+)\)")
# A router tracks connections in two zones, which are set where a packet enters it.
_ZONES = re.compile(r"(0x\w+)->reg11,set_field:(0x\w+)->reg12,[^()\n]*?(0x\w+)->metadata")
_ADDRESSES = r"\(src=([\d.]+),dst=([\d.]+)[^)]*\)"
_CONNECTION = re.compile(rf"orig={_ADDRESSES},reply={_ADDRESSES}.*?,zone=(\d+)")
_UDP = f"ct_nw_proto={socket.IPPROTO_UDP}"

# The fields of a connection's original direction, and of its replies.
ConnectionFilter = tuple[str, str]


class Router(NamedTuple):
    """``floating`` has each floating IP with its VM's address.

    ``balancers`` has the backends of each UDP load balancer, all as filters for connections.
    """

    mac: bytes
    floating: set[tuple[str, str]]
    neighbours: set[bytes]
    balancers: dict[str, set[str]]


def parse_routers(flows: str) -> dict[str, Router]:
    """Return the routers that this node is the active gateway of, by their keys."""
    routers = {
        key: Router(bytes.fromhex(mac.replace(":", "")), set(), set(), {})
        for key, mac in _ADMISSION.findall(flows)
    }
    for key, floating_ip, vm in _DNAT.findall(flows):
        if key in routers:
            routers[key].floating.add((floating_ip, vm))
    for address, key in _NEIGHBOUR.findall(flows):
        if key in routers:
            routers[key].neighbours.add(int(address, 16).to_bytes(4))
    return routers


def add_balancers(routers: dict[str, Router]) -> None:
    """Read the backends of the routers' UDP load balancers. Raises OSError."""
    flows = _ofctl("--no-stats", "dump-flows", BRIDGE, "udp,ct_state=+new+trk") if routers else ""
    balancers = [found for found in _BALANCER.findall(flows) if found[0] in routers]
    groups = dict(_GROUP.findall(_ofctl("dump-groups", BRIDGE))) if balancers else {}
    for key, address, port, group in balancers:
        if group not in groups:
            raise OSError("a load balancer has changed while it was read")
        routers[key].balancers[f"ct_nw_dst={address},ct_tp_dst={port},{_UDP}"] = {
            f"ct_nw_src={backend},ct_tp_src={target_port}"
            for backend, target_port in _BACKEND.findall(groups[group])
        }


def stale_connections(before: Router, after: Router) -> set[ConnectionFilter]:
    """Return the connections whose address translation a change of a router has outdated."""
    stale = set()
    for floating_ip, vm in before.floating - after.floating:
        stale.add((f"ct_nw_dst={floating_ip}", f"ct_nw_src={vm}"))
        stale.add((f"ct_nw_src={vm}", f"ct_nw_dst={floating_ip}"))
    # UDP flows from the router's address would collide with those that peers send to the new one.
    source = socket.inet_ntoa(after.mac[2:])
    for _, vm in after.floating - before.floating:
        stale.add((f"ct_nw_src={vm},{_UDP}", f"ct_nw_dst={source}"))
    # OVN flushes these, too, but before the datapath's cache has stopped choosing the backend.
    for frontend, backends in before.balancers.items():
        stale |= {(frontend, gone) for gone in backends - after.balancers.get(frontend, set())}
    # A new load balancer may have lost a backend before it was first read.
    stale |= {(frontend, _UDP) for frontend in after.balancers.keys() - before.balancers.keys()}
    return stale


def tracked_routers(routers: dict[str, Router], datapath: str) -> dict[str, Router]:
    """Return the routers with the floating IPs that their connections use. Raises OSError."""
    entries = _ofctl("--no-stats", "dump-flows", BRIDGE, f"table={_OUTPUT_TABLE}")
    keys = {int(zone, 16): key for *zones, key in _ZONES.findall(entries) for zone in zones}
    present = {key: dict(router.floating) for key, router in routers.items()}
    used = {key: set(router.floating) for key, router in routers.items()}
    connections = _run("ovs-appctl", _target("ovs-vswitchd"), "dpctl/dump-conntrack", datapath)
    for found in _CONNECTION.finditer(connections):
        source, destination, replier, replied_to, zone = found.groups()
        if (key := keys.get(int(zone), "")) in routers:
            if source != replied_to:
                used[key].add((replied_to, source))
            # Other translated destinations belong to load balancers.
            if destination != replier and destination in present[key]:
                used[key].add((destination, replier))
    tracked = {}
    for key, router in routers.items():
        own = socket.inet_ntoa(router.mac[2:])
        # A VM that still uses the router's address counts as not having its floating IP yet.
        gained = {(ip, vm) for ip, vm in router.floating if (own, vm) in used[key]}
        floating = {(ip, vm) for ip, vm in used[key] - gained if ip != own}
        tracked[key] = router._replace(floating=floating)
    return tracked


class ConnectionFlusher:
    def __init__(self) -> None:
        # A router that has left stays here: its connections are still tracked when it returns.
        self._known: dict[str, Router] = {}
        self._flushed_once: set[ConnectionFilter] = set()
        self._caught_up: set[str] = set()

    def flush(self, routers: dict[str, Router]) -> None:
        """Flush stale connections. Raises OSError; the next call then tries again.

        Each is flushed in two calls, since the datapath's cache can track it again for a moment.
        """
        stale: set[ConnectionFilter] = set()
        for key, router in routers.items():
            stale |= stale_connections(self._known.get(key, router), router)
        for original, reply in sorted(stale | self._flushed_once):
            _ofctl("ct-flush", BRIDGE, original, reply)
        self._known |= routers
        self._flushed_once = stale

    def catch_up(self, routers: dict[str, Router], datapath: str) -> None:
        """Flush what has become stale before a router was first read. Raises OSError."""
        new = {key: router for key, router in routers.items() if key not in self._caught_up}
        for key, before in (tracked_routers(new, datapath) if new else {}).items():
            for stale in sorted(stale_connections(before, new[key])):
                _ofctl("ct-flush", BRIDGE, *stale)
                self._flushed_once.add(stale)
            self._caught_up.add(key)


class NeighbourProber:
    def __init__(self) -> None:
        self._queue: list[tuple[str, bytes]] = []
        self._due_s = 0.0

    def probe(self, routers: dict[str, Router]) -> None:
        """Send the ARP requests that are due; OVN learns from the replies. Raises OSError."""
        if not self._queue and time.monotonic() >= self._due_s:
            self._due_s = time.monotonic() + PROBE_PERIOD_S
            self._queue = [(key, host) for key in routers for host in routers[key].neighbours]
        batch = self._queue[:PROBES_PER_PERIOD_MAX]
        del self._queue[:PROBES_PER_PERIOD_MAX]
        lines = [_arp_request(key, routers[key].mac, host) for key, host in batch if key in routers]
        # Outdated flows may have a router that has moved, whose traffic a request would draw here.
        if lines and _has_current_flows():
            _ofctl("bundle", BRIDGE, "-", stdin="".join(lines))


def main(datapath_type: str) -> None:
    flusher, prober = ConnectionFlusher(), NeighbourProber()
    logged = ""
    while True:
        error = ""
        try:
            flows = _ofctl("--no-stats", "dump-flows", BRIDGE, f"reg14={OUTSIDE_PORT}")
            routers = parse_routers(flows)
            add_balancers(routers)
            flusher.flush(routers)
            prober.probe(routers)
            flusher.catch_up(routers, f"{datapath_type}@ovs-{datapath_type}")
        except OSError as failure:
            error = f"the routers cannot be updated: {failure}"
        try:
            STATUS.with_suffix(".new").write_text(error)
            STATUS.with_suffix(".new").replace(STATUS)
        except OSError as failure:
            error = error or f"the status cannot be written: {failure}"
        if error != logged:
            sys.stderr.write(f"{error or 'the routers are updated again'}\n")
        logged = error
        time.sleep(PERIOD_S)


def _arp_request(key: str, mac: bytes, host: bytes) -> str:
    """Return the line of a bundle that sends an ARP request from a router's outside port."""
    header = b"\xff" * 6 + mac + struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, 1)
    frame = header + mac + mac[2:] + bytes(6) + host
    actions = f"set_field:{key}->metadata,set_field:{OUTSIDE_PORT}->reg15"
    return (
        f"packet-out in_port=controller packet={frame.hex()} "
        f"actions={actions},resubmit(,{_OUTPUT_TABLE})\n"
    )


def _has_current_flows() -> bool:
    """Return whether ovn-controller is connected to the leader. Raises OSError."""
    return _run("ovs-appctl", _target("ovn-controller"), "connection-status").strip() == "connected"


def _target(daemon: str) -> str:
    """Return the option of ovs-appctl that names a daemon's socket. Raises OSError."""
    # ovs-appctl would open the pid file for writing, which the unit does not allow.
    pid = (RUN_DIRS[daemon] / f"{daemon}.pid").read_text().strip()
    return f"--target={RUN_DIRS[daemon]}/{daemon}.{pid}.ctl"


def _ofctl(*arguments: str, stdin: str = "") -> str:
    return _run("ovs-ofctl", "--protocols=OpenFlow15", "--no-names", *arguments, stdin=stdin)


def _run(program: str, *arguments: str, stdin: str = "") -> str:
    """Return the output of one of Open vSwitch's tools. Raises OSError."""
    command = (program, f"--timeout={ANSWER_LIMIT_S}", "-vsyslog:off", *arguments)
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(done.stderr.strip() or f"{program} has failed")
    return done.stdout


if __name__ == "__main__":
    main(sys.argv[1])
