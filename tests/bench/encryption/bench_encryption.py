"""Compares creating, snapshotting and starting an encrypted VM with the same for one in clear."""

from __future__ import annotations

import contextlib
import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from controlplane.cli.core.client import path_of
from sdk.views.operation import OperationView
from shared.model import DiskSpec
from shared.parts.spec_parts import DiskSource
from shared.text.units import MIB
from tests.bench.result import BenchResult, at_most, figure
from tests.lab.api import LabApi
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.obeying_guest import obeying_vm
from tests.lab.scenarios.backup_cell import succeeded

ROUNDS = 15
# docs/performance.md explains that of the snapshot.
FACTORS_MAX = {"creation": 1.3, "snapshot": 2.0, "start": 1.3}
TENANTS = ("clear", "encrypted")


def run() -> list[BenchResult]:
    """The two tenants take turns. Their node has no other VM, so it gets the key in each round."""
    times: dict[tuple[str, str], list[float]] = defaultdict(list)
    with Lab(LabPlan(nodes=1)) as lab, contextlib.ExitStack() as stack:
        admin = stack.enter_context(contextlib.closing(lab.api()))
        content = stack.enter_context(tempfile.NamedTemporaryFile())
        content.write(os.urandom(8 * MIB))
        content.flush()
        apis = {}
        for tenant in TENANTS:
            admin.client.post(path_of("tenants"), {"name": tenant})
            apis[tenant] = stack.enter_context(contextlib.closing(LabApi.of(lab.state(), tenant)))
            apis[tenant].add_image("base", Path(content.name))
        admin.client.post(path_of("tenants", "encrypted", "key"), {"without_backup": True})
        for _ in range(1 + ROUNDS):
            for tenant, api in apis.items():
                for step, took_s in _round(api).items():
                    times[step, tenant].append(took_s)
    results = []
    for step, factor_max in FACTORS_MAX.items():
        # The first round also copies the image to the node.
        clear_s, encrypted_s = (statistics.median(times[step, name][1:]) for name in TENANTS)
        results += (
            figure(f"{step} of a VM in clear", clear_s, "s"),
            at_most(f"{step} of an encrypted VM, of that", encrypted_s / clear_s, "x", factor_max),
        )
    return results


def _round(api: LabApi) -> dict[str, float]:
    def timed(ask: Callable[[], OperationView]) -> float:
        began_s = time.monotonic()
        succeeded(api.wait(ask()))
        return time.monotonic() - began_s

    def snapshot() -> OperationView:
        return api.client.post(path_of("vms", "db", "snapshots"), {"name": "s"}).decode(
            OperationView
        )

    disk = DiskSpec(name="root", size_gib=10, source=DiskSource(image="base"))
    times = {"creation": timed(lambda: api.create_vm(obeying_vm("db", disk)))}
    times["snapshot"] = timed(snapshot)
    timed(lambda: api.act("db", "stop"))
    times["start"] = timed(lambda: api.act("db", "start"))
    timed(lambda: api.delete_vm("db", purge=True))
    return times
