"""Reads the state of Open vSwitch and OVN on this node, without their sockets, which are root's.

Every function blocks, for less than a millisecond unless it says otherwise. A check that cannot be
made finds no fault in the daemons or the uplinks.
"""

from __future__ import annotations

import fcntl
import ipaddress
import logging
import os
import re
import struct
import subprocess
import time
from pathlib import Path

from agent.config import OvnConfig
from agent.hypervisor.ovn_faults import OvnFault, is_switch_down
from agent.uplink_host import read_gateway_service, read_uplink
from shared.parts.ovn import INTEGRATION_BRIDGE, OvnFacts, UplinkFacts
from shared.runtime.local_addresses import device_with
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# The outer IP and UDP headers, Geneve's with OVN's option, and the guest's Ethernet header.
_TUNNEL_BYTES = {4: 58, 6: 78}
_VERSION_LIMIT_S = 5.0 * TIMEOUT_FACTOR
# Without any work, ovsdb-server wakes up every 2.5 s, and ovs-vswitchd at least every 5 s.
HANGS_AFTER_S = 6.0
_GAP_MAX_S = 2.0
_WATCH_PERIOD_S = 0.2
# ovn-controller may sleep for long. The leader sees whether it follows the databases.
_HANGS = {OvnFault.NO_DATABASE: OvnFault.DATABASE_HANGS, OvnFault.NO_SWITCH: OvnFault.SWITCH_HANGS}
CONNTRACK_DIR = Path("/proc/sys/net/netfilter")
# The gap keeps a table that hovers around the mark from causing a stream of reports.
_CONNTRACK_HIGH, _CONNTRACK_LOW = 0.8, 0.7
# A boot, or a restart of the gateway service or of Open vSwitch, is over by then.
GATEWAY_GRACE_S = 20.0

# Linux's struct flock.
_FLOCK = struct.Struct("hhqqi4x")


class OvnHost:
    """Remembers the release, and the last MTU for a time in which no device has the address."""

    def __init__(self, config: OvnConfig, network_dir: Path = Path("/sys/class/net")) -> None:
        self._config = config
        self._network_dir = network_dir
        self._address = ipaddress.ip_address(config.address)
        self._release: tuple[tuple[int, int] | None, str] = (None, "")
        self._progress = {fault: _Progress() for fault in _HANGS}
        self.address = str(self._address)
        self.mtu = 0
        self._conntrack_high = False
        self._uplinks: dict[str, UplinkFacts] = {}
        self._gateway_well_s = time.monotonic()

    def read(self) -> tuple[OvnFacts, frozenset[OvnFault]]:
        """Return the facts, and the faults that are yet to be named in them."""
        release, faults = self.release(), self.faults()
        gateway_fault, now_s = self.gateway_service_fault(), time.monotonic()
        if not gateway_fault:
            self._gateway_well_s = now_s
        has_lasted = now_s - self._gateway_well_s >= GATEWAY_GRACE_S
        facts = OvnFacts(
            release=release,
            address=self.address,
            mtu=self.mtu,
            uplinks=self.uplinks(),
            conntrack_high=self.is_conntrack_high(),
            gateway_service_fault=gateway_fault if has_lasted else "",
        )
        return facts, faults

    def pid_files(self) -> dict[OvnFault, Path]:
        """Return the daemons' pid files, by the fault that it is if one does not run."""
        config = self._config
        return {
            OvnFault.NO_DATABASE: config.switch_run_dir / "ovsdb-server.pid",
            OvnFault.NO_SWITCH: config.switch_run_dir / "ovs-vswitchd.pid",
            OvnFault.NO_CONTROLLER: config.controller_run_dir / "ovn-controller.pid",
        }

    def faults(self) -> frozenset[OvnFault]:
        """Return the present faults, and update ``mtu``.

        A daemon is found to hang only if this is called about every second.
        """
        found = set()
        for fault, file in self.pid_files().items():
            try:
                pid = daemon_pid(file)
            except OSError as error:
                log.debug("%s cannot be inspected: %s", file, error)
                pid = 0
            if pid is None:
                found.add(fault)
            if fault in _HANGS and self._progress[fault].has_stopped(pid or 0):
                found.add(_HANGS[fault])
        # The bridge of a switch that was stopped may be gone with it.
        if not is_switch_down(found) and _is_missing(self._network_dir / INTEGRATION_BRIDGE):
            found.add(OvnFault.NO_BRIDGE)
        try:
            device = device_with(self._address)
            if device is None:
                found.add(OvnFault.NO_ADDRESS)
            else:
                whole = int((self._network_dir / device / "mtu").read_text())
                self.mtu = whole - _TUNNEL_BYTES[self._address.version]
        except OSError as error:
            log.debug("the tunnel device cannot be inspected: %s", error)
        return frozenset(found)

    def uplinks(self) -> tuple[UplinkFacts, ...]:
        """Return the uplinks by name. One that cannot be inspected keeps its last known state."""
        for name, bridge in sorted(self._config.uplinks.items()):
            try:
                self._uplinks[name] = read_uplink(name, bridge, self._network_dir)
            except OSError as error:
                log.debug("uplink %s cannot be inspected: %s", name, error)
        return tuple(facts for _, facts in sorted(self._uplinks.items()))

    def gateway_service_fault(self) -> str:
        """Return the present fault of the gateway service, which only nodes with uplinks have."""
        return read_gateway_service(time.time()) if self._config.uplinks else ""

    def is_conntrack_high(self) -> bool:
        """Return whether the connection tracking table is nearly full, or last was."""
        try:
            count, size = (
                int((CONNTRACK_DIR / f"nf_conntrack_{name}").read_text())
                for name in ("count", "max")
            )
        except OSError as error:
            log.debug("the connection tracking table cannot be inspected: %s", error)
        else:
            mark = _CONNTRACK_LOW if self._conntrack_high else _CONNTRACK_HIGH
            self._conntrack_high = count > mark * size > 0
        return self._conntrack_high

    def settled_faults(self) -> frozenset[OvnFault]:
        """Return the faults once it is known whether a daemon hangs, after up to HANGS_AFTER_S."""
        undecided = set(self._progress.values())
        faults = self.faults()
        while undecided := {each for each in undecided if each.is_undecided}:
            time.sleep(_WATCH_PERIOD_S)
            faults = self.faults()
        return faults

    def release(self) -> str:
        """Return the release of ovn-controller, or the last one known while it is being replaced.

        Runs the program whenever its file has changed, once no daemon from before is left.
        """
        program = self._config.controller_program
        try:
            status = program.stat()
            file = (status.st_ino, status.st_mtime_ns)
            if file != self._release[0] and not self._has_run_since(status.st_ctime_ns):
                self._release = file, _release_of(program)
        except (OSError, subprocess.SubprocessError) as error:
            log.warning("the OVN version cannot be read: %s", error)
        return self._release[1]

    def _has_run_since(self, moment_ns: int) -> bool:
        """Return whether ovn-controller is seen to run, and began before a moment."""
        file = self.pid_files()[OvnFault.NO_CONTROLLER]
        try:
            return file.stat().st_mtime_ns < moment_ns and daemon_pid(file) is not None
        except OSError:
            return False


class _Progress:
    """Finds that a process has stopped using the CPU, as one does that is frozen or blocked."""

    def __init__(self) -> None:
        self._used: tuple[int, int] | None = None
        self._checked_s = 0.0
        self._idle_s = 0.0
        # The last check showed neither that the process runs nor that it hangs.
        self.is_undecided = False

    def has_stopped(self, pid: int) -> bool:
        now_s, used = time.monotonic(), _cpu_time(pid)
        is_idle = used is not None and used == self._used
        # The gap between two checks is capped: the whole machine may have been frozen.
        self._idle_s = self._idle_s + min(now_s - self._checked_s, _GAP_MAX_S) if is_idle else 0.0
        hangs, is_first = self._idle_s >= HANGS_AFTER_S, used is not None and self._used is None
        self.is_undecided = (is_idle or is_first) and not hangs
        self._used, self._checked_s = used, now_s
        return hangs


def _cpu_time(pid: int) -> tuple[int, int] | None:
    """Return a pid with the nanoseconds that its process has run; None if they are unknown."""
    try:
        # The clock that clock_getcpuclockid(3) returns, which every user may read.
        return (pid, time.clock_gettime_ns(~pid << 3 | 2)) if pid > 0 else None
    except OSError:
        return None


def daemon_pid(pid_file: Path) -> int | None:
    """Return the process that holds the lock on a pid file: 0 if it is in another namespace, None
    if none does. Raises OSError.

    The agent's unit hides other users' processes, and a daemon that was killed leaves its file.
    """
    try:
        descriptor = os.open(pid_file, os.O_RDONLY | os.O_NONBLOCK)
    except FileNotFoundError:
        return None
    try:
        lock = fcntl.fcntl(descriptor, fcntl.F_GETLK, _FLOCK.pack(fcntl.F_RDLCK, 0, 0, 0, 0))
    finally:
        os.close(descriptor)
    kind, *_, pid = _FLOCK.unpack(lock)
    return None if kind == fcntl.F_UNLCK else int(pid)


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
