"""Samples the node's own CPU, memory, disks, network and pressure (PSI).

Each byte is counted once, where it enters or leaves the machine. So stacked block devices (loop,
device mapper, RAID) and the virtual side of the network (bridges, taps, loopback) do not count.
Figures that this kernel does not provide are zero.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Set
from pathlib import Path
from typing import TypeVar

from msgspec import Struct

from shared.messages.samples import Sample
from shared.parts.ovn import INTEGRATION_BRIDGE
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload
from shared.text.units import KIB

T = TypeVar("T")

_OF_OPEN_VSWITCH = (INTEGRATION_BRIDGE, "ovs-system", "genev_sys_")
_NETWORK_DIR = Path("/sys/class/net")
_BLOCK_DIR = Path("/sys/block")
_PRESSURE_DIR = Path("/proc/pressure")
# The kernel counts in sectors of this size, whatever the disk's own are.
_SECTOR_BYTES = 512
# The columns for requests and sectors read, and written; and for bytes received, and sent.
_DISK, _NIC = (3, 5, 7, 9), (0, 8)
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


class _Counted(Struct, frozen=True):
    """The devices that count, chosen again only when there are others to choose ``among``."""

    among: Set[str] = frozenset()
    names: tuple[str, ...] = ()


class NodeSampler:
    """Samples its own machine; ``node_id`` returns an empty string until the node has an id."""

    def __init__(
        self,
        node_id: Callable[[], str],
        offload: Offload,
        clock: Clock,
        *,
        network_dir: Path = _NETWORK_DIR,
        block_dir: Path = _BLOCK_DIR,
        pressure_dir: Path = _PRESSURE_DIR,
    ) -> None:
        self._node_id = node_id
        self._offload = offload
        self._clock = clock
        self._network_dir = network_dir
        self._block_dir = block_dir
        self._pressure_dir = pressure_dir
        self._disks = self._nics = _Counted()

    async def sample(self) -> Sample | None:
        """Return one sample, or None while the node has no id. Raises OSError."""
        node_id = self._node_id()
        if not node_id:
            return None
        at = self._clock.now().timestamp()
        return await self._offload(lambda: self._read(node_id, at))

    def _read(self, node_id: str, at: float) -> Sample:
        total, available = memory_bytes(_read_text("/proc/meminfo"))
        disks = lines_of_disks(_read_text("/proc/diskstats"))
        if self._disks.among != disks.keys():
            self._disks = _Counted(disks.keys(), tuple(physical_disks(disks, self._block_dir)))
        nics = lines_of_nics(_read_text("/proc/net/dev"))
        if self._nics.among != nics.keys():
            self._nics = _Counted(nics.keys(), tuple(uplinks(nics, self._network_dir)))
        reads, sectors_read, writes, sectors_written = _sums(disks, self._disks.names, _DISK)
        received, sent = _sums(nics, self._nics.names, _NIC)
        return Sample(
            object=node_id,
            at=at,
            cpu_s_total=busy_s(_read_text("/proc/stat")),
            memory_bytes=float(total - available),
            memory_available_bytes=float(available),
            disk_read_bytes_total=float(sectors_read * _SECTOR_BYTES),
            disk_write_bytes_total=float(sectors_written * _SECTOR_BYTES),
            disk_read_requests_total=float(reads),
            disk_write_requests_total=float(writes),
            network_receive_bytes_total=float(received),
            network_transmit_bytes_total=float(sent),
            cpu_pressure_percent=self._pressure("cpu"),
            memory_pressure_percent=self._pressure("memory"),
            io_pressure_percent=self._pressure("io"),
        )

    def _pressure(self, resource: str) -> float:
        """Return the percentage of the last ten seconds in which some task waited."""
        try:
            text = _read_text(f"{self._pressure_dir}/{resource}")
        except OSError:
            # A kernel without PSI, or with PSI disabled.
            return 0.0
        return pressure_percent(text)


def _read_text(path: str) -> str:
    """Read with half the system calls of ``Path.read_text``."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.fsdecode(b"".join(iter(lambda: os.read(descriptor, 16 * KIB), b"")))
    finally:
        os.close(descriptor)


def pressure_percent(text: str) -> float:
    """Return ``avg10`` of the ``some`` line of a pressure file, 0 without such a line."""
    for line in text.splitlines():
        kind, *fields = line.split()
        if kind == "some":
            values = dict(field.partition("=")[::2] for field in fields)
            return float(values.get("avg10", 0.0))
    return 0.0


def physical_disks(counters: Mapping[str, T], block_dir: Path) -> dict[str, T]:
    """Return the counters of whole disks, physical or from the node's own hypervisor."""
    return {
        name: counter
        for name, counter in sorted(counters.items())
        # A partition has no directory of its own here; a stacked device has no hardware behind it.
        if (block_dir / name.replace("/", "!") / "device").exists()
    }


def uplinks(counters: Mapping[str, T], network_dir: Path) -> dict[str, T]:
    """Return the counters of the NICs that connect the node to others.

    These are the physical ones; a node without any (a network namespace) has virtual uplinks: all
    NICs except loopback, bridges, tunnels and guests' taps.
    """
    hardware = {n: c for n, c in sorted(counters.items()) if (network_dir / n / "device").exists()}
    if hardware:
        return hardware
    return {n: c for n, c in sorted(counters.items()) if not _is_internal(network_dir / n)}


def _is_internal(directory: Path) -> bool:
    return (
        directory.name == "lo"
        or directory.name.startswith(_OF_OPEN_VSWITCH)
        or (directory / "bridge").exists()
        or (directory / "tun_flags").exists()
    )


def memory_bytes(text: str) -> tuple[int, int]:
    """Return the total and the available memory from /proc/meminfo."""
    total, available = (
        int(text.partition(name)[2].split(None, 1)[0]) for name in ("MemTotal:", "MemAvailable:")
    )
    return total * KIB, available * KIB


def busy_s(text: str) -> float:
    """Return the CPU time in seconds, of all CPUs since the boot, that was not idle.

    ``text`` is /proc/stat. The guests' time is already part of user and nice.
    """
    user, nice, system, _, _, irq, softirq, steal = map(int, text.split(None, 9)[1:9])
    return (user + nice + system + irq + softirq + steal) / _TICKS_PER_S


def lines_of_disks(text: str) -> dict[str, str]:
    """Return the lines of /proc/diskstats by the name of their disk."""
    return {line.split(None, 3)[2]: line for line in text.splitlines()}


def lines_of_nics(text: str) -> dict[str, str]:
    """Return the counters of /proc/net/dev by the name of their NIC."""
    lines = (line.rpartition(":") for line in text.splitlines()[2:])
    return {name.strip(): counters for name, _, counters in lines}


def _sums(
    lines: Mapping[str, str], names: Iterable[str], columns: tuple[int, ...]
) -> tuple[int, ...]:
    """Return the sum of each of these columns over the lines with these names."""
    rows = [lines[name].split() for name in names]
    return tuple(sum(int(row[column]) for row in rows) for column in columns)
