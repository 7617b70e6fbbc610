"""Finds the disks and NICs that the node itself uses, which passthrough would take from it.

``root`` contains ``sys`` and ``proc``. Every function blocks, and raises OSError.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from shared.runtime.local_addresses import addressed_devices

# With NVMe multipath, a controller has only a hidden path, nvme0c1n2, to the disk nvme0n2.
_NVME_PATH = re.compile(r"^(nvme\d+)c\d+")
_WRITES_FIELD = 4
# The columns of a route's device and flags.
_ROUTE_FILES = {"proc/net/route": (0, 3), "proc/net/ipv6_route": (9, 8)}
_RTF_GATEWAY = 0x2


class PciUse:
    """Lists the node's disks and NICs once, for any number of PCI devices."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._disks = sorted(link.resolve() for link in root.glob("sys/block/*"))
        self._nics = sorted(link.resolve() for link in root.glob("sys/class/net/*"))

    def disks(self, device: Path) -> list[str]:
        names = (_NVME_PATH.sub(r"\1", disk.name) for disk in _below(device, self._disks))
        disks = (self._root / "sys/block" / name for name in names)
        # The node activates a guest's own LVM or RAID by itself whenever it gets the disk back.
        return list(used_disks(disks, self._root, idle_holders=False))

    def nics(self, device: Path) -> list[str]:
        """Return the NICs with an address, a gateway, or a bridge, bond or VLAN on top."""
        nics = _below(device, self._nics)
        if not nics:
            return []
        addressed, routed = addressed_devices(), set(_gateway_devices(self._root))
        return [
            nic.name
            for nic in nics
            if any(nic.glob("upper_*"))
            or nic.name in routed
            or int(_read(nic / "ifindex")) in addressed
        ]


def used_disks(disks: Iterable[Path], root: Path, *, idle_holders: bool = True) -> Iterator[str]:
    """Yield the disks and partitions that the node would lose in the middle of a write.

    ``idle_holders``: LVM, RAID and LUKS count also if they are unmounted and were never written.
    """
    for disk in disks:
        for block in _with_partitions(disk):
            if (idle_holders and any(block.glob("holders/*"))) or _is_used(block, root):
                yield f"/dev/{block.name}"


def _is_used(block: Path, root: Path) -> bool:
    # Mounts name a device by its number, swap areas and FUSE by its path.
    words = {*_read(root / "proc/self/mountinfo").split()}
    with contextlib.suppress(FileNotFoundError):  # a kernel without swap
        words.update(_read(root / "proc/swaps").split())
    if words & {_read(block / "dev"), f"/dev/{block.name}"}:
        return True
    # File systems register in sysfs also if the agent's sandbox hides their mount point.
    if any(any(root.glob(f"sys/fs/{kind}/{block.name}")) for kind in ("*", "btrfs/*/devices")):
        return True
    if _is_in_zfs_pool(block, root):
        return True
    # Only their writes reveal programs that open a volume directly, such as Ceph's OSDs.
    return any(
        int(_read(holder / "stat").split()[_WRITES_FIELD])
        or any(_is_used(upper, root) for upper in _with_partitions(holder))
        for holder in block.glob("holders/*")
    )


def _is_in_zfs_pool(block: Path, root: Path) -> bool:
    """ZFS names its disks neither in sysfs nor in mounts, but udev has read their labels."""
    try:
        lines = _read(root / f"run/udev/data/b{_read(block / 'dev')}").splitlines()
    except FileNotFoundError:
        return False
    # A guest's pool may have the name of one of the node's, but older ZFS shows no GUID.
    labels = (
        f"E:ID_FS_UUID={_read(guid)}" if guid.exists() else f"E:ID_FS_LABEL={guid.parent.name}"
        for guid in (pool / "guid" for pool in root.glob("proc/spl/kstat/zfs/*/"))
    )
    return "E:ID_FS_TYPE=zfs_member" in lines and any(label in lines for label in labels)


def _with_partitions(disk: Path) -> tuple[Path, ...]:
    return disk, *sorted(file.parent for file in disk.glob("*/partition"))


def _below(device: Path, paths: Iterable[Path]) -> list[Path]:
    """Virtual functions count for their physical function, with whose driver they vanish."""
    prefixes = tuple(f"{function.resolve()}/" for function in (device, *device.glob("virtfn*")))
    return [path for path in paths if str(path).startswith(prefixes)]


def _gateway_devices(root: Path) -> Iterator[str]:
    """Links of a routed fabric carry traffic without an address of their own."""
    for file, (device, flags) in _ROUTE_FILES.items():
        with contextlib.suppress(FileNotFoundError):  # a kernel without IPv6
            for route in map(str.split, _read(root / file).splitlines()):
                if route[flags] != "Flags" and int(route[flags], 16) & _RTF_GATEWAY:
                    yield from route[device : device + 1]


def _read(file: Path) -> str:
    return file.read_text(encoding="ascii", errors="replace").strip()
