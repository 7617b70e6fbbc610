"""Counts the servers that the VMs of a real cluster need under the policies pack and fit.

The trace is ``openb_pod_list_default.csv`` of github.com/alibaba/clusterdata (2023): 8,152
containers with the sizes of VMs, in the order in which they came. Nothing leaves. The real planner
places each on one of many equal, empty servers. Beside it run plain loops over arrays, which open a
new server only when a VM fits on no other. The loop without fragments knows the sizes of all VMs
from the start, and the planner only those of the VMs before.
"""

from __future__ import annotations

import csv
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import numpy as np
import numpy.typing as npt
from msgspec import Struct

from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings, memory_needed_mib, request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.derived.vm_sizes import SIZES_MAX, SizeCounts
from shared.parts.placement_policies import PlacementPolicy
from tests.bench.result import BenchResult, at_most, figure
from tests.worlds.scheduler.cluster_text import make_node, make_vm

TRACE = "openb_pod_list_default.csv"
SERVERS = 1_200
GPU = "gpu"
# VMs are placed without overhead. The planner always adds it, so that memory counts in KiB here: of
# these, a guest gets so many less that both together are what the trace says, but for one KiB.
KIB_PER_MIB = 1024

Amounts = npt.NDArray[np.float64]
# Returns the rank of each server for a VM, from what is taken there and the amounts of a server.
Rank = Callable[[Amounts, Amounts, Amounts], Amounts]


class Size(Struct, frozen=True):
    """What a VM takes, or a server has: vCPUs, MiB, and thousandths of a GPU."""

    vcpus: int
    memory_mib: int
    gpus: int = 0


WITH_GPUS = Size(vcpus=96, memory_mib=384 * 1024, gpus=8_000)
WITHOUT_GPUS = Size(vcpus=128, memory_mib=512 * 1024)


def run(data: Path | None) -> list[BenchResult]:
    """Return the servers in use; without the trace, only that there is none."""
    if data is None or not (data / TRACE).is_file():
        print(f"there is no data: give the folder with {TRACE} (--data DIR)")
        return [figure("packing.vms", 0, "VMs")]
    trace = read_trace(data / TRACE)
    results = [figure("packing.vms", len(trace), "VMs")]
    for name, server in (("cpu_memory", WITHOUT_GPUS), ("gpus", WITH_GPUS)):
        vms = [_at_most(vm, server) for vm in trace]
        loops = {rule: _servers_of_loop(vms, server, rank) for rule, rank in _loops(vms).items()}
        results += [figure(f"packing.{name}.{rule}", n, "servers") for rule, n in loops.items()]
        packed = servers_of_planner(vms, server, PlacementPolicy.PACK)
        best = min(loops.values())
        results.append(at_most(f"packing.{name}.policy_pack", packed, "servers", best))
        if server.gpus:
            fitted = servers_of_planner(vms, server, PlacementPolicy.FIT)
            limit = loops["loop_without_fragments"]
            results.append(at_most(f"packing.{name}.policy_fit", fitted, "servers", limit))
    return results


def read_trace(path: Path) -> list[Size]:
    """Return the VMs in order, each amount rounded up to whole vCPUs, MiB and thousandths."""
    with path.open(newline="") as file:
        return [_size(row) for row in csv.DictReader(file)]


def _size(row: dict[str, str]) -> Size:
    gpus = int(row["num_gpu"])
    part = int(row["gpu_milli"] or 0) if gpus == 1 else 1_000
    # Some ask for no memory, which no VM can.
    memory_mib = max(1, int(row["memory_mib"]))
    return Size(-(-int(row["cpu_milli"]) // 1_000), memory_mib, gpus * part)


def _at_most(vm: Size, server: Size) -> Size:
    """Return a VM as large as a server if it is larger, and without GPUs where there are none."""
    return Size(
        min(vm.vcpus, server.vcpus),
        min(vm.memory_mib, server.memory_mib),
        min(vm.gpus, server.gpus),
    )


def servers_of_planner(vms: list[Size], server: Size, policy: PlacementPolicy) -> int:
    """Return how many servers are in use after the planner has placed all VMs."""
    devices = {"devices": f"{GPU}:{server.gpus // 1_000}"} if server.gpus else {}
    memory = str(server.memory_mib * KIB_PER_MIB)
    nodes = [
        make_node(f"n{number:04}", cpus=str(server.vcpus), memory=memory, **devices)
        for number in range(SERVERS)
    ]
    settings = SchedulerSettings(cpu_overcommit=1.0, memory_reserve_mib=0, policy=policy)
    planner, sizes = Planner(build_snapshot(nodes, [], settings)), SizeCounts()
    used = set()
    for number, size in enumerate(vms):
        options = {"devices": f"{GPU}:{size.gpus}"} if size.gpus else {}
        vm = make_vm(f"v{number}", vcpus=str(size.vcpus), memory=str(_guest_kib(size)), **options)
        sizes.note(None, vm.spec)
        planner.put_sizes(sizes.common())
        request = request_of(vm)
        chosen = planner.place(request).node
        assert chosen is not None, f"{SERVERS} servers are too few"
        planner.add(request, chosen)
        used.add(chosen)
    return len(used)


def _guest_kib(vm: Size) -> int:
    wanted = vm.memory_mib * KIB_PER_MIB
    guest = (wanted - memory_needed_mib(0, vm.vcpus)) * 256 // 257
    assert 0 <= wanted - memory_needed_mib(guest, vm.vcpus) <= 1
    return guest


def _servers_of_loop(vms: list[Size], server: Size, rank: Rank) -> int:
    """Return how many servers a loop opens that takes the best of the open ones for each VM."""
    whole = _amounts(server)
    taken = np.zeros((SERVERS, len(whole)))
    opened = 0
    for vm in vms:
        needs = _amounts(vm)
        able = np.flatnonzero((taken[:opened] + needs <= whole).all(axis=1))
        if able.size:
            row = able[rank(taken[able], needs, whole).argmax()]
        else:
            row, opened = opened, opened + 1
        taken[row] += needs
    return opened


def _loops(vms: list[Size]) -> dict[str, Rank]:
    common = Counter(vms).most_common(SIZES_MAX)
    sizes = np.array([_amounts(size) for size, _ in common])
    shares = np.array([count for _, count in common]) / sum(count for _, count in common)

    def useless(free: Amounts, whole: Amounts) -> Amounts:
        """Return the free part of each server, as far as usual VMs do not fit there."""
        lacks = (free[:, None, :] < sizes).any(axis=2)
        part: Amounts = (lacks @ shares) * _part(free, whole)
        return part

    def without_fragments(taken: Amounts, needs: Amounts, whole: Amounts) -> Amounts:
        before, after = whole - taken, whole - taken - needs
        return useless(before, whole) - useless(after, whole) - 1e-3 * _part(after, whole)

    return {
        "loop_first": lambda taken, needs, whole: -np.arange(len(taken), dtype=np.float64),
        "loop_fullest": lambda taken, needs, whole: _part(taken, whole),
        "loop_without_fragments": without_fragments,
    }


def _part(amounts: Amounts, whole: Amounts) -> Amounts:
    """Return the sum of the parts of each amount; one that servers do not have counts nothing."""
    part: Amounts = (amounts / np.maximum(whole, 1.0)).sum(axis=1)
    return part


def _amounts(size: Size) -> Amounts:
    return np.array([size.vcpus, size.memory_mib, size.gpus], dtype=np.float64)
