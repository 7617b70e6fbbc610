"""`./dev bench [NAME…] [--quick] [--data DIR] [--json FILE]`: measure; a missed gate fails."""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from tests.bench import (
    bench_applier,
    bench_apply,
    bench_backup,
    bench_capacity,
    bench_console,
    bench_copies,
    bench_create,
    bench_events,
    bench_failover,
    bench_footprint,
    bench_forecast,
    bench_images,
    bench_ledger,
    bench_metrics,
    bench_migrate,
    bench_networks,
    bench_node_loss,
    bench_packing,
    bench_placement,
    bench_pools,
    bench_rebalance,
    bench_scaling,
    bench_scrape,
    bench_storage,
    bench_telemetry,
    bench_traces,
)
from tests.bench.api import bench_api, bench_limits, bench_login, bench_replicas
from tests.bench.backup_files import bench_files
from tests.bench.buckets import bench_bucket
from tests.bench.cells import bench_cells, bench_peers, bench_recovery
from tests.bench.clouds import bench_cloud_copy, bench_clouds
from tests.bench.containers import bench_containers
from tests.bench.encryption import bench_encryption
from tests.bench.importing import bench_import, bench_vsphere
from tests.bench.kubernetes import bench_kubernetes
from tests.bench.maintenance import bench_roll
from tests.bench.policies import bench_rules
from tests.bench.result import BenchResult, none
from tests.lab.start_guard import guarding_labs

BENCHES: dict[str, Callable[[], list[BenchResult]]] = {
    "create": bench_create.run,
    "api": bench_api.run,
    "replicas": bench_replicas.run,
    "apply": bench_apply.run,
    "kubernetes": bench_kubernetes.run,
    "login": bench_login.run,
    "limits": bench_limits.run,
    "cells": bench_cells.run,
    "clouds": bench_clouds.run,
    "cloud-copy": bench_cloud_copy.run,
    "rules": bench_rules.run,
    "console": bench_console.run,
    "applier": bench_applier.run,
    "placement": bench_placement.run,
    "capacity": bench_capacity.run,
    "rebalance": bench_rebalance.run,
    "roll": bench_roll.run,
    "scaling": bench_scaling.run,
    "ledger": bench_ledger.run,
    "events": bench_events.run,
    "metrics": bench_metrics.run,
    "scrape": bench_scrape.run,
    "telemetry": bench_telemetry.run,
    "traces": bench_traces.run,
    "footprint": bench_footprint.run,
    "images": bench_images.run,
    "containers": bench_containers.run,
    "migrate": bench_migrate.run,
    "networks": bench_networks.run,
    "backup": bench_backup.run,
    "files": bench_files.run,
    "bucket": bench_bucket.run,
    "storage": bench_storage.run,
    "pools": bench_pools.run,
    "encryption": bench_encryption.run,
    "peers": bench_peers.run,
    "recovery": bench_recovery.run,
    "import": bench_import.run,
    "vsphere": bench_vsphere.run,
    "failover": bench_failover.run,
    "node-loss": bench_node_loss.run,
}

# Parts of those, which run alone if they are named.
PARTS: dict[str, Callable[[], list[BenchResult]]] = {
    "copies": bench_copies.run,
    "migration-network": bench_migrate.run_network,
}

# The API, placement and memory in five minutes: fewer rounds, with the same gates.
QUICK: dict[str, Callable[[], list[BenchResult]]] = {
    "api": partial(bench_api.run, count=40),
    "login": partial(bench_login.run, rounds=12),
    "applier": partial(bench_applier.run, clusters=(1,), count=8),
    "placement": partial(bench_placement.run, sizes=(1_000,)),
    "footprint": bench_footprint.run,
}

# Their full series take five hours, so a run of all benchmarks causes each fault only once.
FAULTS_ONCE: dict[str, Callable[[], list[BenchResult]]] = {
    "failover": partial(bench_failover.run, runs=1),
    "node-loss": partial(bench_node_loss.run, runs=1),
}

# These take their data from outside of the repository.
WITH_DATA: dict[str, Callable[[Path | None], list[BenchResult]]] = {
    "packing": bench_packing.run,
    "forecast": bench_forecast.run,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev bench", description=__doc__)
    known = ", ".join((*BENCHES, *PARTS, *WITH_DATA))
    parser.add_argument("names", nargs="*", metavar="NAME", help=known)
    parser.add_argument(
        "--data", type=Path, metavar="DIR", help="folder with the data for packing or forecast"
    )
    parser.add_argument("--quick", action="store_true", help=f"only {', '.join(QUICK)}, shortened")
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--child", nargs=2, metavar=("NAME", "FILE"), help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    benches = BENCHES | {name: partial(run, arguments.data) for name, run in WITH_DATA.items()}
    benches |= PARTS if arguments.names else FAULTS_ONCE
    benches = QUICK if arguments.quick else benches
    unknown = [name for name in arguments.names if name not in benches]
    if unknown:
        parser.error(f"no bench is called {', '.join(unknown)}; there are {', '.join(benches)}")
    if arguments.child:
        name, output = arguments.child
        with guarding_labs():
            Path(output).write_bytes(msgspec.msgpack.encode(benches[name]()))
        return 0
    results: list[BenchResult] = []
    for name in arguments.names or benches:
        print(f"measuring {name} …", file=sys.stderr)
        found = _measured(name)
        _print_table(found)
        results += found
        if arguments.json is not None:
            arguments.json.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=2))
    missed = [result.name for result in results if not result.holds]
    print(f"missed: {', '.join(missed)}" if missed else "no gate was missed")
    return 1 if missed else 0


def _measured(name: str) -> list[BenchResult]:
    """Return the results of a benchmark; one that breaks is a missed gate, and others still run.

    Each runs in a new process, so that none inherits another's heap or garbage collector settings.
    """
    with tempfile.NamedTemporaryFile() as output:
        command = [sys.executable, "-m", "tests.bench", *sys.argv[1:], "--child", name, output.name]
        with subprocess.Popen(command) as child:
            try:
                child.wait()
            except KeyboardInterrupt:
                child.wait()  # it has the signal too, and takes its lab down
                raise
        if child.returncode:
            return [none(f"{name}.errors", 1, "")]
        return msgspec.msgpack.decode(output.read(), type=list[BenchResult])


def _print_table(results: list[BenchResult]) -> None:
    width = max(len(result.name) for result in results)
    for result in results:
        verdict = "" if not result.gate else ("holds" if result.holds else "FAILS")
        line = f"{result.name:<{width}}  {result.value:>12,.3f} {result.unit:<10}"
        print(f"{line}  {result.gate}  {verdict}".rstrip(), flush=True)


if __name__ == "__main__":
    sys.exit(main())
