"""A node with real Open vSwitch and ovn-controller, whose datapath is a dummy: it needs no root.

The switch itself says where it would send a packet. DHCP and RARP go through it as real frames.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
import struct
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path

from controlplane.features.ovn import ovsdb
from controlplane.features.ovn.ovsdb import Connection
from controlplane.features.ovn.programs import Programs
from controlplane.features.ovn.simulated_nodes import BROADCAST, Lease
from shared.parts.ovn import INTEGRATION_BRIDGE
from shared.relay.credentials import TlsFiles
from tests.lab.ovn_node import ROLE_SETTINGS

_SCHEMA = "/usr/share/openvswitch/vswitch.ovsschema"
_DATABASE = "unix:db.sock"
_LIMIT_S = 60
_POLL_S = 0.02
_DHCP_LIMIT_S = 1.0
_DHCP_COOKIE = bytes((99, 130, 83, 99))
_UNDERLAY = "br-phy"
_NO_ROUTE = re.compile("native tunnel routing failed|neighbor cache miss")
_TUNNEL = re.compile(r"ipv4\(src=[\d.]+,dst=([\d.]+),.*?vni=(\w+),.*?len=4,(\w+)\}")


class DummyNode:
    """``address`` is that of its tunnels, which carry nothing."""

    def __init__(self, folder: Path, name: str, address: str, tls: TlsFiles) -> None:
        self.name = name
        self.address = address
        self.folder = folder
        self._tls = tls
        self._environment = {"OVS_RUNDIR": str(folder), "OVN_RUNDIR": str(folder)}
        self._stack = contextlib.AsyncExitStack()
        self._taps: dict[str, str] = {}  # by the UUIDs of their ports

    async def start(self, remotes: Sequence[str], hostname: str, peers: Iterable[str]) -> None:
        self.folder.mkdir()
        await self._run("ovsdb-tool", "create", "conf.db", _SCHEMA)
        self._spawn("ovsdb-server", "conf.db", f"--remote=p{_DATABASE}", "--unixctl=db.ctl")
        self._database = await self._connect("db.sock")
        settings = {
            "system-id": self.name,
            "hostname": hostname,
            **ROLE_SETTINGS,
            "ovn-encap-ip": self.address,
            "ovn-remote": ",".join(remotes),
        }
        ids = (f'external-ids:{key}="{value}"' for key, value in settings.items())
        await self._vsctl("init", "--", "set", "open_vswitch", ".", *ids)
        dummy = ("--enable-dummy=system", "--disable-system", "--disable-system-route")
        self._spawn("ovs-vswitchd", _DATABASE, "--unixctl=switch.ctl", *dummy)
        self._switch = await self._connect("switch.ctl")
        await self._vsctl("add-br", _UNDERLAY, "--", "add-port", _UNDERLAY, "cable", wait=True)
        self._peers = tuple(peers)
        await self._add_routes()
        self._start_controller()
        await self._vsctl("wait-until", "bridge", INTEGRATION_BRIDGE)

    async def restart_controller(self, remotes: Sequence[str]) -> None:
        self._controller.kill()
        await self.set_remotes(remotes)
        self._start_controller()

    async def close(self) -> None:
        await self._stack.aclose()

    async def set_remotes(self, remotes: Sequence[str]) -> None:
        value = ",".join(remotes) or "unix:nowhere"
        await self._vsctl("set", "open_vswitch", ".", f'external-ids:ovn-remote="{value}"')

    async def plug(self, port: str) -> None:
        tap = self._taps.setdefault(port, f"tap{len(self._taps)}")
        await self._vsctl(
            *("add-port", INTEGRATION_BRIDGE, tap, "--", "set", "interface", tap),
            *(f"external-ids:iface-id={port}", f"options:tx_pcap={self.folder / tap}.pcap"),
            wait=True,
        )

    async def unplug(self, port: str) -> None:
        await self._vsctl("del-port", self._taps[port], wait=True)

    async def announce(self, port: str, mac: str) -> None:
        """Send the RARP with which QEMU announces a guest that has arrived."""
        body = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 3) + (_bytes_of(mac) + bytes(4)) * 2
        await self._receive(port, _bytes_of(BROADCAST) + _bytes_of(mac) + b"\x80\x35" + body)

    async def from_tap(self, port: str, packet: str) -> tuple[set[str], list[tuple[str, str]]]:
        """Return the local ports that get a packet, and each tunnel's end with its header."""
        return await self._trace(f"in_port={self._taps[port]},{packet}")

    async def from_tunnel(self, sender: str, header: str, packet: str) -> set[str]:
        """Return the local ports that get a packet from the node with an address."""
        select = ovsdb.select("Interface", "ofport", "options")
        (found,) = await self._database.transact("Open_vSwitch", [select])
        for row in found["rows"]:
            if ["remote_ip", sender] in row["options"][1] and type(row["ofport"]) is int:
                ends = f"tun_src={sender},tun_dst={self.address}"
                return (await self._trace(f"in_port={row['ofport']},{ends},{header},{packet}"))[0]
        return set()

    async def dhcp(self, port: str, mac: str) -> Lease | None:
        capture = self.folder / f"{self._taps[port]}.pcap"
        before = capture.stat().st_size
        await self._receive(port, _dhcp_discover(mac))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_DHCP_LIMIT_S):
                while True:
                    if lease := _lease_in(capture.read_bytes()[before:]):
                        return lease
                    await asyncio.sleep(_POLL_S)
        return None

    def _start_controller(self) -> None:
        tls = ("-p", self._tls.key, "-c", self._tls.certificate, "-C", self._tls.ca)
        self._controller = self._spawn("ovn-controller", _DATABASE, *tls)

    async def _add_routes(self) -> None:
        await self._switch.call("netdev-dummy/ip4addr", _UNDERLAY, f"{self.address}/24")
        await self._switch.call("ovs/route/add", f"{self.address}/24", _UNDERLAY)
        for peer in self._peers:
            await self._switch.call("tnl/neigh/set", _UNDERLAY, peer, "02:00:00:00:00:01")

    async def _trace(self, flow: str) -> tuple[set[str], list[tuple[str, str]]]:
        command = ("ofproto/trace", "--names", INTEGRATION_BRIDGE, flow)
        async with asyncio.timeout(_LIMIT_S):
            # The switch forgets its dummy's routes whenever those of the machine change.
            while _NO_ROUTE.search(trace := await self._switch.call(*command)):
                await self._add_routes()
        actions = trace.rpartition("Datapath actions:")[2]
        ports = {port for port, tap in self._taps.items() if re.search(rf"\b{tap}\b", actions)}
        return ports, [
            (address, f"tun_id={switch_key},tun_metadata0={port_keys}")
            for address, switch_key, port_keys in _TUNNEL.findall(actions)
        ]

    async def _receive(self, port: str, frame: bytes) -> None:
        await self._switch.call("netdev-dummy/receive", self._taps[port], frame.hex())

    async def _vsctl(self, *arguments: str, wait: bool = False) -> None:
        options = (f"--db={_DATABASE}", f"--timeout={_LIMIT_S}", *(() if wait else ("--no-wait",)))
        await self._run("ovs-vsctl", *options, *arguments)

    async def _run(self, program: str, *arguments: str) -> None:
        command = (Programs().path(program), "-vsyslog:off", *arguments)
        await asyncio.to_thread(
            subprocess.run, command, cwd=self.folder, env=self._environment, check=True
        )

    def _spawn(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        logs = ("-vsyslog:off", "-vconsole:off", f"--log-file={self.folder / program}.log")
        command = ("/usr/bin/setpriv", "--pdeathsig=KILL", Programs().path(program))
        process = subprocess.Popen(
            (*command, *logs, *arguments), cwd=self.folder, env=self._environment
        )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        return process

    async def _connect(self, name: str) -> Connection:
        async with asyncio.timeout(_LIMIT_S):
            while True:
                with contextlib.suppress(FileNotFoundError, ConnectionError):
                    connection = Connection(
                        name, *await asyncio.open_unix_connection(self.folder / name)
                    )
                    self._stack.push_async_callback(connection.close)
                    return connection
                await asyncio.sleep(_POLL_S)


def _bytes_of(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def _dhcp_discover(mac: str) -> bytes:
    request = struct.pack("!BBBBI20x16s192x", 1, 1, 6, 0, 7, _bytes_of(mac))
    request += _DHCP_COOKIE + bytes((53, 1, 1, 255))
    udp = struct.pack("!HHHH", 68, 67, 8 + len(request), 0) + request
    ip = struct.pack("!BBHIBBH4x4s", 0x45, 0, 20 + len(udp), 0, 64, 17, 0, b"\xff" * 4)
    return _bytes_of(BROADCAST) + _bytes_of(mac) + b"\x08\x00" + ip + udp


def _lease_in(captured: bytes) -> Lease | None:
    """Return the first offer among captured frames. Others' requests may be there, too."""
    for cookie in re.finditer(re.escape(_DHCP_COOKIE), captured):
        header, rest = captured[cookie.start() - 236 : cookie.start()], captured[cookie.end() :]
        options = {}
        while header[0] == 2 and len(rest) > 1 and rest[0] != 255:
            options[rest[0]], rest = rest[2 : 2 + rest[1]], rest[2 + rest[1] :]
        if options and rest[:1] == b"\xff":
            address, mask = int.from_bytes(header[16:20]), int.from_bytes(options[1])
            dns = options.get(6, b"")
            return Lease(
                address=socket.inet_ntoa(header[16:20]),
                subnet=f"{socket.inet_ntoa((address & mask).to_bytes(4))}/{mask.bit_count()}",
                router=socket.inet_ntoa(options[3]) if 3 in options else "",
                mtu=int.from_bytes(options[26]),
                dns=tuple(socket.inet_ntoa(dns[at : at + 4]) for at in range(0, len(dns), 4)),
            )
    return None
