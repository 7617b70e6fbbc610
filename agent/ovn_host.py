"""Reads the state of Open vSwitch and OVN on this node, without their sockets, which are root's.

Every function blocks, for less than a millisecond unless it says otherwise. A check that cannot be
made finds no fault.
"""

from __future__ import annotations

import fcntl
import ipaddress
import logging
import os
import re
import socket
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

from agent.config import OvnConfig
from agent.hypervisor.ovn_faults import OvnFault
from shared.ovn import INTEGRATION_BRIDGE

log = logging.getLogger(__name__)

# The outer IP and UDP headers, Geneve's with OVN's option, and the guest's Ethernet header.
_TUNNEL_BYTES = {4: 58, 6: 78}
_VERSION_LIMIT_S = 5.0

# Linux's struct flock, and the parts of rtnetlink(7) that list addresses.
_FLOCK = struct.Struct("hhqqi4x")
_MESSAGE, _ADDRESS, _ATTRIBUTE = (struct.Struct(each) for each in ("IHHII", "BBBBI", "HH"))
_RTM_NEWADDR, _RTM_GETADDR = 20, 22
_DUMP_REQUEST = 0x301
_DONE = 3
_DUMP_INTERRUPTED = 0x10
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_NETLINK_LIMIT_S = 1.0


class OvnHost:
    """Remembers the release, and the last MTU for a time in which no device has the address."""

    def __init__(self, config: OvnConfig, network_dir: Path = Path("/sys/class/net")) -> None:
        self._config = config
        self._network_dir = network_dir
        self._address = ipaddress.ip_address(config.address)
        self._release: tuple[tuple[int, int] | None, str] = (None, "")
        self.address = str(self._address)
        self.mtu = 0

    def pid_files(self) -> dict[OvnFault, Path]:
        """Return the daemons' pid files, by the fault that it is if one does not run."""
        config = self._config
        return {
            OvnFault.NO_DATABASE: config.switch_run_dir / "ovsdb-server.pid",
            OvnFault.NO_SWITCH: config.switch_run_dir / "ovs-vswitchd.pid",
            OvnFault.NO_CONTROLLER: config.controller_run_dir / "ovn-controller.pid",
        }

    def faults(self) -> frozenset[OvnFault]:
        """Return the present faults, and update ``mtu``. A daemon that hangs counts as running."""
        found = {fault for fault, file in self.pid_files().items() if daemon_runs(file) is False}
        bridge = self._network_dir / INTEGRATION_BRIDGE
        # The bridge of a switch that was stopped may be gone with it.
        if not found & {OvnFault.NO_DATABASE, OvnFault.NO_SWITCH} and _is_missing(bridge):
            found.add(OvnFault.NO_BRIDGE)
        try:
            device = _device_with(self._address)
            if device is None:
                found.add(OvnFault.NO_ADDRESS)
            else:
                whole = int((self._network_dir / device / "mtu").read_text())
                self.mtu = whole - _TUNNEL_BYTES[self._address.version]
        except OSError as error:
            log.debug("the device of the tunnels cannot be looked at: %s", error)
        return frozenset(found)

    def release(self) -> str:
        """Return the release of ovn-controller, or the last one known while it is being replaced.

        Runs the program whenever its file has changed.
        """
        program = self._config.controller_program
        try:
            status = program.stat()
            file = (status.st_ino, status.st_mtime_ns)
            if file != self._release[0]:
                self._release = file, _release_of(program)
        except (OSError, subprocess.SubprocessError) as error:
            log.warning("the release of OVN cannot be read: %s", error)
        return self._release[1]


def daemon_runs(pid_file: Path) -> bool | None:
    """Return whether a daemon holds the lock on its pid file; None if the file cannot be read.

    The agent's unit hides other users' processes, and a daemon that was killed leaves its file.
    """
    try:
        descriptor = os.open(pid_file, os.O_RDONLY | os.O_NONBLOCK)
    except FileNotFoundError:
        return False
    except OSError:
        return None
    try:
        lock = fcntl.fcntl(descriptor, fcntl.F_GETLK, _FLOCK.pack(fcntl.F_RDLCK, 0, 0, 0, 0))
    except OSError:
        return None
    finally:
        os.close(descriptor)
    return bool(_FLOCK.unpack(lock)[0] != fcntl.F_UNLCK)


def _is_missing(device: Path) -> bool:
    try:
        return device.parent.is_dir() and not device.exists()
    except OSError:
        return False


def _release_of(program: Path) -> str:
    answer = subprocess.run(
        [program, "--version"],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=_VERSION_LIMIT_S,
        check=True,
    )
    found = re.search(rb"\d+\.\d+(\.\d+)?", answer.stdout.partition(b"\n")[0])
    return "" if found is None else found.group().decode()


def _device_with(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> str | None:
    """Return the name of the network device that has an address. Raises OSError."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    for message in _list_addresses(family):
        attributes = dict(_attributes(message[_ADDRESS.size :]))
        # On a point-to-point link, IFA_ADDRESS is that of the other end.
        if attributes.get(_IFA_LOCAL, attributes.get(_IFA_ADDRESS)) == address.packed:
            return socket.if_indextoname(_ADDRESS.unpack_from(message)[-1])
    return None


def _list_addresses(family: int) -> Iterator[bytes]:
    """Yield the kernel's message about each address. Raises OSError if some may be missing."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.settimeout(_NETLINK_LIMIT_S)
        head = _MESSAGE.pack(_MESSAGE.size + _ADDRESS.size, _RTM_GETADDR, _DUMP_REQUEST, 1, 0)
        kernel.send(head + _ADDRESS.pack(family, 0, 0, 0, 0))
        while True:
            data = kernel.recv(65536)
            while data:
                size, kind, flags, _, _ = _MESSAGE.unpack_from(data)
                if flags & _DUMP_INTERRUPTED or kind not in (_RTM_NEWADDR, _DONE):
                    raise OSError("the kernel has not listed all addresses")
                if kind == _DONE:
                    return
                yield data[_MESSAGE.size : size]
                data = data[_aligned(size) :]


def _attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while data:
        size, kind = _ATTRIBUTE.unpack_from(data)
        yield kind, data[_ATTRIBUTE.size : size]
        data = data[_aligned(size) :]


def _aligned(size: int) -> int:
    return (size + 3) & ~3
