"""Reads the state of this node's uplinks from sysfs. Every function blocks.

The root unit ``novacron-ovn-uplinks`` connects each uplink's bridge to Open vSwitch. Beside it,
``novacron-ovn-gateway`` serves the routers, and writes a status file after each pass.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path

from agent.hypervisor.network_names import UPLINK_PORT, uplink_port
from shared.parts.ovn import UplinkFacts

GATEWAY_STATUS = Path("/run/novacron-ovn-gateway/status")
# A pass begins every 2 s, and gives up on Open vSwitch after 30 s.
_STATUS_AGE_MAX_S = 60.0
_FORWARDING = "3"


def read_uplink(name: str, bridge: str, network_dir: Path) -> UplinkFacts:
    """Return the facts of an uplink. Raises OSError if they cannot be read."""
    network_dir.stat()
    device = network_dir / bridge
    if not (device / "bridge").is_dir():
        return UplinkFacts(name=name, bridge=bridge, fault=f"there is no Linux bridge {bridge}")
    fault = _fault(device, network_dir / uplink_port(name))
    return UplinkFacts(name=name, bridge=bridge, mtu=int(_read(device / "mtu") or 0), fault=fault)


def read_gateway_service(unix_time_s: float) -> str:
    """Return what is wrong with ``novacron-ovn-gateway``; empty if its last pass has succeeded."""
    try:
        status = GATEWAY_STATUS.stat()
    except FileNotFoundError:
        return "is not running"
    except OSError as error:
        return f"cannot be checked ({error.strerror})"
    if unix_time_s - status.st_mtime > _STATUS_AGE_MAX_S:
        return "hangs"
    return "is failing" if status.st_size else ""


def _fault(bridge: Path, port: Path) -> str:
    if _read(bridge / "carrier") is None:
        return f"bridge {bridge.name} is down"
    # A bridge has a carrier as soon as any guest runs on it, so its cables are checked.
    cables = dict(_cables(bridge))
    # Beside a real card, other devices lead to containers.
    cables = {cable: up for cable, up in cables.items() if (cable / "device").exists()} or cables
    if not cables:
        return f"bridge {bridge.name} has no port that leads out of the node"
    if not any(cables.values()):
        names = ", ".join(sorted(cable.name for cable in cables))
        return f"bridge {bridge.name} has no link on {names}"
    if not ((bridge / "brif" / port.name).exists() and _passes(port)):
        return f"bridge {bridge.name} is not connected to Open vSwitch"
    return ""


def _cables(device: Path) -> Iterator[tuple[Path, bool]]:
    """Yield the lowest devices below a bridge, bond or VLAN device, and whether packets get there.

    Guests' taps and the ports of uplinks are left out.
    """
    for link in device.glob("lower_*"):
        lower = device.parent / link.name.removeprefix("lower_")
        if lower.name.startswith(UPLINK_PORT) or (lower / "tun_flags").exists():
            continue
        passes = _passes(lower)
        for cable, is_up in list(_cables(lower)) or [(lower, True)]:
            yield cable, passes and is_up


def _passes(device: Path) -> bool:
    """Return whether a device has a carrier, and is not blocked by a bridge's spanning tree."""
    state = _read(device / "brport/state")
    return _read(device / "carrier") == "1" and state in (None, _FORWARDING)


def _read(attribute: Path) -> str | None:
    """Return an attribute; None if the device lacks it, is down or is being deleted."""
    try:
        return attribute.read_text().strip()
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EINVAL, errno.ENODEV):
            return None
        raise
