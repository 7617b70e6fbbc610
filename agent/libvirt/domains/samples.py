"""Measures this node's running VMs in one bulk call, which blocks a thread of the driver."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

import libvirt

from agent.libvirt.connection import LibvirtLink
from agent.libvirt.domains.lifecycle import metadata_of
from shared.errors import HypervisorUnavailable
from shared.messages.samples import Sample
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import KIB

_GROUPS = (
    libvirt.VIR_DOMAIN_STATS_CPU_TOTAL
    | libvirt.VIR_DOMAIN_STATS_BALLOON
    | libvirt.VIR_DOMAIN_STATS_INTERFACE
)
# NOWAIT: returns partial data for a domain that is busy with another call, instead of waiting.
_FLAGS = (
    libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_ACTIVE
    | libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT
)
_NANOSECONDS = 1e9
# 200 domains take one second; a call that takes longer is blocked by a hung QEMU.
SAMPLES_TIMEOUT_S = 2.0 * TIMEOUT_FACTOR
# A QEMU that has just hung may block the first call; libvirt leaves it out of later ones.
SAMPLES_ATTEMPTS = 2
# QEMU repeats a guest's last statistics forever; stale values would lead to recommendations to
# reduce its memory.
GUEST_FIGURES_OLD_S = 600

# libvirt numbers each start of a domain.
_Start = tuple[str, int]


class SampleReader:
    """Reads samples, and remembers to which VM each running domain belongs."""

    def __init__(self) -> None:
        self._vm_ids: dict[_Start, str | None] = {}

    def forget(self) -> None:
        """Read the domains' metadata again: it has changed."""
        self._vm_ids = {}

    def read(
        self, connection: libvirt.virConnect, at: float, *, has_ceph: bool = False
    ) -> tuple[Sample, ...]:
        """Return one sample for each running VM, sorted by VM; a hung one is left out.

        With ``has_ceph``, disks are measured in a call of their own. The bulk call also asks for
        their sizes, for which QEMU reads from each RBD image, and hangs while Ceph is down.
        """
        groups = _GROUPS if has_ceph else _GROUPS | libvirt.VIR_DOMAIN_STATS_BLOCK
        # ``forget`` may be called meanwhile, in another thread: then this one is dropped.
        known, seen = self._vm_ids, {}
        samples = []
        for domain, figures in connection.getAllDomainStats(groups, _FLAGS):
            # This value comes from QEMU, not from libvirt: it is only present if QEMU answers.
            if "balloon.rss" not in figures:
                continue
            key = (domain.UUIDString(), domain.ID())
            vm_id = known[key] if key in known else _vm_of(domain)
            seen[key] = vm_id
            disks = _disk_counters(domain) if has_ceph and vm_id is not None else {}
            if vm_id is not None and disks is not None:
                samples.append(_sample(vm_id, at, figures | disks))
        if self._vm_ids is known:
            self._vm_ids = seen
        return tuple(sorted(samples, key=lambda sample: sample.object))


async def read_samples(
    link: LibvirtLink, reader: SampleReader, at: float, *, has_ceph: bool
) -> tuple[Sample, ...]:
    """Run ``reader`` in a thread. Raises HypervisorUnavailable if its last attempt fails."""
    read = functools.partial(reader.read, at=at, has_ceph=has_ceph)
    for _ in range(SAMPLES_ATTEMPTS - 1):
        try:
            return await link.statistics(read, SAMPLES_TIMEOUT_S)
        except HypervisorUnavailable:
            continue
    return await link.statistics(read, SAMPLES_TIMEOUT_S)


def _disk_counters(domain: libvirt.virDomain) -> dict[str, int] | None:
    """Return the sums over a domain's disks, named as in the bulk call; None if it has ended."""
    try:
        sums = domain.blockStats("")
    except libvirt.libvirtError:
        return None
    names = (f"block.0.{name}" for name in ("rd.reqs", "rd.bytes", "wr.reqs", "wr.bytes"))
    return {"block.count": 1, **dict(zip(names, sums, strict=False))}


def _vm_of(domain: libvirt.virDomain) -> str | None:
    metadata = metadata_of(domain)
    return None if metadata is None else metadata.vm_id


def _sample(vm_id: str, at: float, figures: Mapping[str, Any]) -> Sample:
    return Sample(
        object=vm_id,
        at=at,
        cpu_s_total=figures.get("cpu.time", 0) / _NANOSECONDS,
        memory_bytes=float(figures.get("balloon.rss", 0) * KIB),
        memory_available_bytes=_available_bytes(at, figures),
        disk_read_bytes_total=_total(figures, "block", "rd.bytes"),
        disk_write_bytes_total=_total(figures, "block", "wr.bytes"),
        disk_read_requests_total=_total(figures, "block", "rd.reqs"),
        disk_write_requests_total=_total(figures, "block", "wr.reqs"),
        network_receive_bytes_total=_total(figures, "net", "rx.bytes"),
        network_transmit_bytes_total=_total(figures, "net", "tx.bytes"),
    )


def _available_bytes(at: float, figures: Mapping[str, Any]) -> float:
    """Return the memory that a guest has left; 0, for unknown, if its driver does not report."""
    is_stale = at - figures.get("balloon.last-update", at) > GUEST_FIGURES_OLD_S
    return 0.0 if is_stale else float(figures.get("balloon.usable", 0) * KIB)


def _total(figures: Mapping[str, Any], group: str, field: str) -> float:
    devices = range(figures.get(f"{group}.count", 0))
    return float(sum(figures.get(f"{group}.{index}.{field}", 0) for index in devices))
