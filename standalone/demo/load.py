"""Generates a VM's load as a function of time, so that live samples continue its history. Pure."""

from __future__ import annotations

import zlib

import numpy as np
from msgspec import Struct

from controlplane.telemetry.points import FIGURES, Floats
from shared.model import Node, Vm
from shared.records.ledger import DAY_S
from shared.text.units import GIB, KIB, MIB

MEMORY = FIGURES.index("memory_bytes")
AVAILABLE = FIGURES.index("memory_available_bytes")
CPU = FIGURES.index("cpu_percent")
REQUEST_BYTES = 32 * KIB
# Load varies from sample to sample, by the minute, by the hour and from day to day.
NOISE_PERIODS_S = np.array([[7.0], [140.0], [2900.0], [110_000.0]])


class Profile(Struct, frozen=True, kw_only=True):
    """A daily cycle: CPU use rises from ``base`` to ``peak``, as fractions of the VM's vCPUs.

    ``weekend`` scales the rise on weekends. ``memory`` is the fraction in use. Disk and network
    rates are per busy CPU.
    """

    base: float
    peak: float
    peak_hour: float = 13.0
    weekend: float = 0.3
    memory: float = 0.6
    disk_mib: float = 1.0
    network_mib: float = 1.0


OFFICE_HOURS = Profile(base=0.08, peak=0.48)
# By the VM's label `role`.
PROFILES = {
    "web": Profile(base=0.14, peak=0.6, peak_hour=16, weekend=0.8, network_mib=9),
    "db": Profile(base=0.18, peak=0.58, peak_hour=15, weekend=0.7, memory=0.8, disk_mib=12),
    "batch": Profile(base=0.1, peak=0.68, peak_hour=3, weekend=1, disk_mib=20, network_mib=5),
    "ops": Profile(base=0.38, peak=0.46, weekend=1, disk_mib=6),
    "mail": Profile(base=0.1, peak=0.55, peak_hour=8, disk_mib=4),
    "dns": Profile(base=0.03, peak=0.07),
    "vpn": Profile(base=0.03, peak=0.22, network_mib=40),
    # These three lead to recommendations: too small, too large, and idle.
    "ci": Profile(base=0.1, peak=1.4, weekend=0.1, disk_mib=8),
    "wiki": Profile(base=0.02, peak=0.1, memory=0.2),
    "ftp": Profile(base=0.004, peak=0.006, memory=0.15, disk_mib=0.2, network_mib=0.02),
}


def vm_rates(vm: Vm, times: Floats) -> Floats:
    """Return a row of ``FIGURES`` for each time, which is in seconds since 1970."""
    profile = PROFILES.get(vm.labels.get("role", ""), OFFICE_HOURS)
    cpu_noise, disk_noise, network_noise = _noise(vm.name, times)
    # Each cycle runs from trough to trough. Day 0 was a Thursday.
    day, phase = np.divmod(times / DAY_S - profile.peak_hour / 24 + 0.5, 1)
    rise = np.sin(np.pi * phase) ** 4 * np.where((day + 3) % 7 >= 5, profile.weekend, 1)
    busy = np.minimum((profile.base + (profile.peak - profile.base) * rise) * cpu_noise, 0.99)
    cpus, memory = busy * vm.spec.vcpus, vm.spec.memory_mib * MIB
    used = memory * profile.memory * (0.9 + 0.2 * busy)
    disk = cpus * (profile.disk_mib * MIB * bool(vm.spec.disks))
    network = cpus * network_noise * (profile.network_mib * MIB * bool(vm.spec.nics))
    read, written = 0.6 * disk * disk_noise**2, 0.4 * disk * network_noise
    columns = {
        "cpu_percent": 100 * cpus,
        "memory_bytes": used,
        "memory_available_bytes": memory - used,
        "disk_read_bytes_per_s": read,
        "disk_write_bytes_per_s": written,
        "disk_read_requests_per_s": read / REQUEST_BYTES,
        "disk_write_requests_per_s": written / REQUEST_BYTES,
        "network_receive_bytes_per_s": 0.3 * network * disk_noise,
        "network_transmit_bytes_per_s": 0.7 * network,
    }
    rates = np.zeros((len(times), len(FIGURES)))
    for name, column in columns.items():
        rates[:, FIGURES.index(name)] = column
    return rates


def node_rates(node: Node, guests: Floats) -> Floats:
    """Return a node's rates: the sum of those of its ``guests``, plus its own overhead."""
    assert node.inventory is not None, "a node that sends samples has reported its hardware"
    rates, memory, cpus = guests.copy(), node.inventory.memory_mib * MIB, node.inventory.cpus
    busy = np.minimum((guests[:, CPU] + 15) / (100 * cpus), 1)
    rates[:, CPU] = 100 * cpus * busy
    rates[:, MEMORY] = np.minimum(guests[:, MEMORY] + 2 * GIB, memory)
    rates[:, AVAILABLE] = memory - rates[:, MEMORY]
    rates[:, FIGURES.index("cpu_pressure_percent")] = 12 * busy**4
    return rates


def _noise(name: str, times: Floats) -> Floats:
    """Return three series of factors from 0.68 to 1.32, which depend only on name and time."""
    seeds = zlib.crc32(name.encode()) % 9973 + np.arange(3).reshape(3, 1, 1)
    knot, fraction = np.divmod(times / NOISE_PERIODS_S, 1)
    left, right = (np.sin(end % 65521 * 12.9898 + seeds) * 43758.5 % 1 for end in (knot, knot + 1))
    factors: Floats = 0.68 + 0.16 * (left + (right - left) * fraction).sum(axis=1)
    return factors
