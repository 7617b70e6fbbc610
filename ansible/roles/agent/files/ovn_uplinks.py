"""Connects existing Linux bridges to Open vSwitch, as uplinks for OVN's routers.

    ovn_uplinks.py [--once] [UPLINK=BRIDGE ...]

Each uplink gets a veth pair, and an Open vSwitch bridge that ``ovn-bridge-mappings`` names:

    Linux bridge -- ncupHASH == ncdnHASH -- ncbrHASH -- br-int

The Linux bridge only gains a port, so the node and its guests never depend on Open vSwitch. The
program repairs the connection when a bridge is created again, and removes uplinks that are no
longer named. When it ends, everything stays in place.
"""

from __future__ import annotations

import array
import contextlib
import fcntl
import hashlib
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

DEVICES = Path("/sys/class/net")
SETTINGS = Path("/proc/sys/net")
# The agent finds the first of these by the same name.
PORT, PEER, SWITCH = "ncup", "ncdn", "ncbr"
# Unless they were set, a bridge takes the lowest MAC and the smallest MTU of its ports. These are
# the highest unicast MAC, and about the largest MTU that Open vSwitch can give its own bridge.
PORT_MAC, PORT_MTU = "fe:ff:ff:ff:ff:ff", "65000"
PERIOD_S = 0.5
# Changes of Open vSwitch's database do not show in sysfs.
RECHECK_S = 30.0
RETRY_S = 2.0
ANSWER_LIMIT_S = 15
VLAN_MAX = 4094
_MAPPINGS = "ovn-bridge-mappings"
_SIOCETHTOOL, _ETHTOOL_STXCSUM = 0x8946, 0x17


class Uplink:
    def __init__(self, argument: str) -> None:
        self.name, self.bridge = argument.split("=", 1)
        digest = hashlib.sha256(self.name.encode()).hexdigest()[:8]
        self.port, self.peer, self.switch = PORT + digest, PEER + digest, SWITCH + digest

    def observe(self) -> tuple[object, ...]:
        """Return what calls for ``connect`` when it changes, without starting a process."""
        return (
            self._may_join(),
            *(_read(self.bridge, f"bridge/{name}") for name in ("vlan_filtering", "default_pvid")),
            *(_read(self.port, name) for name in ("master/ifindex", "carrier")),
            _read(self.switch, "ifindex"),
        )

    def connect(self, datapath: str) -> None:
        """Create what is missing. The pair comes up last, so its carrier means that it works."""
        if not (DEVICES / self.port).exists():
            _run(
                *("ip", "link", "add", self.port, "address", PORT_MAC, "mtu", PORT_MTU),
                *("type", "veth", "peer", "name", self.peer, "mtu", PORT_MTU),
            )
        _vsctl(
            *("--may-exist", "add-br", self.switch),
            *("--", "set", "Bridge", self.switch, f'datapath_type="{datapath}"'),
            *("--", "--may-exist", "add-port", self.switch, self.peer),
        )
        for device in (self.port, self.peer, self.switch):
            _isolate(device, f"NovaCron uplink {self.name}")
        if datapath == "netdev":
            _complete_checksums(self.port)
        if not self._may_join():
            _run("ip", "link", "set", self.port, "down", "nomaster")
            return
        _run("ip", "link", "set", "dev", self.port, "master", self.bridge)
        self._allow_vlans()
        for device in (self.peer, self.port):
            _run("ip", "link", "set", device, "up")

    def _may_join(self) -> bool:
        """Return whether the bridge has another port; an empty one would take our MAC and MTU."""
        return any(port.name[:4] != PORT for port in (DEVICES / self.bridge).glob("brif/*"))

    def _allow_vlans(self) -> None:
        """Let a VLAN-aware bridge pass every tag. Its default VLAN stays untagged."""
        if _read(self.bridge, "bridge/vlan_filtering") != "1":
            return
        default = int(_read(self.bridge, "bridge/default_pvid") or 0)
        for first, last in ((1, default - 1), (default + 1, VLAN_MAX)):
            if first <= last:
                vlans = f"{first}-{last}" if first < last else str(first)
                _run("bridge", "vlan", "add", "dev", self.port, "vid", vlans)


def keep_connected(uplinks: list[Uplink]) -> None:
    observed, due_s = None, 0.0
    logged: list[str] = []
    while True:
        # Observed first, so that a change during the repair causes another.
        present = [uplink.observe() for uplink in uplinks]
        if present != observed or time.monotonic() >= due_s:
            errors = reconcile(uplinks)
            if errors != logged:
                sys.stderr.write("\n".join(errors or ["the uplinks are set up again"]) + "\n")
            observed, logged = present, errors
            due_s = time.monotonic() + (RETRY_S if errors else RECHECK_S)
        time.sleep(PERIOD_S)


def reconcile(uplinks: list[Uplink]) -> list[str]:
    """Make these the node's only uplinks, and return the errors. One does not stop the others."""
    try:
        _remove_others(uplinks)
        _set_mappings(uplinks)
        datapath = _external_id("ovn-bridge-datapath-type")
    except OSError as error:
        return [str(error)]
    errors = []
    for uplink in uplinks:
        try:
            uplink.connect(datapath)
        except OSError as error:
            errors.append(f"uplink {uplink.name}: {error}")
    return errors


def _remove_others(uplinks: list[Uplink]) -> None:
    wanted = {device for uplink in uplinks for device in (uplink.port, uplink.switch)}
    for device in DEVICES.glob(f"{PORT}*"):
        if _is_ours(device.name, PORT) and device.name not in wanted:
            _run("ip", "link", "delete", device.name)
    for switch in _vsctl("list-br").split():
        if _is_ours(switch, SWITCH) and switch not in wanted:
            _vsctl("del-br", switch)


def _set_mappings(uplinks: list[Uplink]) -> None:
    """Tell ovn-controller which bridge leads to each uplink; other tools' entries stay."""
    present = _external_id(_MAPPINGS)
    entries = [
        entry
        for entry in present.split(",")
        if entry and not _is_ours(entry.partition(":")[2], SWITCH)
    ]
    wanted = ",".join([*entries, *(f"{uplink.name}:{uplink.switch}" for uplink in uplinks)])
    if wanted and wanted != present:
        _vsctl("set", "Open_vSwitch", ".", f'external_ids:{_MAPPINGS}="{wanted}"')
    elif wanted != present:
        _vsctl("remove", "Open_vSwitch", ".", "external_ids", _MAPPINGS)


def _is_ours(device: str, prefix: str) -> bool:
    return len(device) == len(prefix) + 8 and device.rstrip("0123456789abcdef") == prefix


def _isolate(device: str, alias: str) -> None:
    """Keep the node's own IP stack off a device, which would be a way around its bridge."""
    _run("ip", "link", "set", device, "arp", "off")
    # Setting the same alias again is a link event too. At each one, Open vSwitch reads its routes
    # and tunnel addresses again, and its userspace datapath can lose a packet meanwhile.
    if _read(device, "ifalias") != alias:
        _run("ip", "link", "set", device, "alias", alias)
    # A device without an address fails this check for every packet.
    (SETTINGS / "ipv4/conf" / device / "rp_filter").write_text("1")
    with contextlib.suppress(FileNotFoundError):  # a kernel without IPv6
        (SETTINGS / "ipv6/conf" / device / "disable_ipv6").write_text("1")


def _complete_checksums(device: str) -> None:
    """Do `ethtool -K DEVICE tx off`: the userspace datapath completes no offloaded checksum."""
    command = array.array("I", (_ETHTOOL_STXCSUM, 0))
    request = struct.pack("16sP16x", device.encode(), command.buffer_info()[0])
    with socket.socket(socket.AF_UNIX) as kernel:
        fcntl.ioctl(kernel, _SIOCETHTOOL, request)


def _read(device: str, attribute: str) -> str | None:
    try:
        return (DEVICES / device / attribute).read_text().strip()
    except OSError:
        return None


def _external_id(key: str) -> str:
    return _vsctl("--if-exists", "get", "Open_vSwitch", ".", f"external_ids:{key}").strip('"\n')


def _vsctl(*words: str) -> str:
    return _run("ovs-vsctl", "--no-syslog", f"--timeout={ANSWER_LIMIT_S}", *words)


def _run(*command: str) -> str:
    """Return a command's output. Raises OSError with its message."""
    outcome = subprocess.run(command, check=False, capture_output=True, text=True)
    if outcome.returncode != 0:
        raise OSError(f"`{' '.join(command)}` failed: {outcome.stderr.strip()}")
    return outcome.stdout


if __name__ == "__main__":
    named = [Uplink(argument) for argument in sys.argv[1:] if argument != "--once"]
    if "--once" in sys.argv:
        sys.exit("\n".join(reconcile(named)) or 0)
    keep_connected(named)
