"""Compares disks in a Ceph pool with raw RBD images, and with disks in a directory.

`qemu-img bench` writes to disks that NovaCron has created: an emulated guest would be the
bottleneck, and hide any difference.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections import defaultdict
from statistics import median

from shared.model import DiskSpec
from shared.parts.spec_parts import DiskSource
from shared.text.units import MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.lab import commands
from tests.lab.ceph import POOL, Ceph
from tests.lab.guests.obeying_guest import obeying_vm
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.ceph_lab import RBD, CephLab, ceph_lab

ROUNDS = 5
IMAGE, IMAGE_MIB = "large", 256
# Each write goes to a qcow2 cluster of its own.
WRITES = ("-w", "-c", "2000", "-d", "16", "-s", "4k", "-S", "64k", "-t", "none")
WRITE_RATIOS_MAX = {"first": 2.0, "later": 1.5}
START_RATIO_MAX = 3.0
# Offsets in MiB. The guest has written to the first.
AREAS = {"unused space": 512, "the base image's data": 1}


def run() -> list[BenchResult]:
    """Return the medians of several rounds; each round measures both sides."""
    seconds: defaultdict[str, list[float]] = defaultdict(list)
    with ceph_lab(nodes=1) as cluster:
        file = cluster.scratch / IMAGE
        file.write_bytes(bytes(MIB) + os.urandom((IMAGE_MIB - 1) * MIB))
        cluster.api.add_image(IMAGE, file)
        first_s = {pool: _create(cluster, pool) for pool in (RBD, "default")}
        for _ in range(ROUNDS):
            cluster.delete_vms()
            for pool in first_s:
                seconds[pool].append(_create(cluster, pool))
            for name, taken_s in _write_round(cluster).items():
                seconds[name].append(taken_s)

    def ratio(name: str, baseline: str) -> float:
        return median(a / b for a, b in zip(seconds[name], seconds[baseline], strict=True))

    results = [
        figure(f"first VM from an image of {IMAGE_MIB} MiB on RBD", first_s[RBD], "s"),
        figure("VM from an image on a directory", median(seconds["default"]), "s"),
        at_most("VM from an image on RBD", ratio(RBD, "default"), "x", START_RATIO_MAX),
    ]
    for which, limit in WRITE_RATIOS_MAX.items():
        raw = f"{which} writes to a raw image"
        results.append(figure(raw, median(seconds[raw]), "s"))
        names = (f"{which} writes to {area}" for area in AREAS)
        results += (at_most(name, ratio(name, raw), "x raw", limit) for name in names)
    return results


def _create(cluster: CephLab, pool: str) -> float:
    """Return the seconds until a new VM runs, and stop it."""
    api, disk = (
        cluster.api,
        DiskSpec(name="root", size_gib=1, pool=pool, source=DiskSource(image=IMAGE)),
    )
    began_s = time.monotonic()
    succeeded(api.wait(api.create_vm(obeying_vm(pool, disk))))
    taken_s = time.monotonic() - began_s
    succeeded(api.wait(api.act(pool, "stop")))
    return taken_s


def _write_round(cluster: CephLab) -> dict[str, float]:
    ceph, (disk,), (base,) = cluster.ceph, cluster.disk_images(), cluster.base_images()

    def layer(driver: str, image: str) -> dict[str, object]:
        file = {"driver": "rbd", "pool": POOL, "image": image, "conf": str(ceph.config)}
        return {"driver": driver, "file": file}

    ceph.admin("rbd", "create", "--size", "1G", f"{POOL}/raw")
    overlay = layer("qcow2", disk) | {"backing": layer("raw", base)}
    seconds = {}
    for which in WRITE_RATIOS_MAX:
        seconds[f"{which} writes to a raw image"] = _write(ceph, layer("raw", "raw"), 0)
        for area, offset_mib in AREAS.items():
            seconds[f"{which} writes to {area}"] = _write(ceph, overlay, offset_mib)
    ceph.admin("rbd", "rm", f"{POOL}/raw")
    return seconds


def _write(ceph: Ceph, image: dict[str, object], offset_mib: int) -> float:
    options = (*WRITES, "--pattern", "1", "-o", offset_mib * MIB)
    output = commands.run(*ceph.inside, "qemu-img", "bench", *options, f"json:{json.dumps(image)}")
    return float(re.findall(r"completed in ([\d.]+) seconds", output)[0])
