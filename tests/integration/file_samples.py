"""Makes the samples of files that a short-lived cluster does not write, with the product's code.

Usage history and ledger need days, which pass on a test's clock here.
"""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import numpy as np

from agent.kvm.state import store_and_reprobe
from agent.libvirt.storage.pool_mounts import PoolMounts
from controlplane.cli.core.client import Client
from controlplane.cli.core.context import ClientContext, ConfigFile, SavedLogin, save_config
from controlplane.features.ledger.files import LedgerFolder
from controlplane.telemetry.cpu_week import WeekFiles
from controlplane.telemetry.point_files import PointFolder
from controlplane.telemetry.quarter_hours import QuarterTotal, encode_rows, keys_of
from shared.model import DiskSpec, ObservedPower
from shared.parts.virtualization import KVM, KvmCause, KvmFinding
from shared.runtime.executor import inline
from standalone.cell import PortNumbers, Record, make_cell, read_record
from standalone.layout import Layout
from standalone.local_vault import LocalVault, Progress
from tests.worlds.core.metrics_history import Recorded
from tests.worlds.features.ledger_world import LedgerWorld, Replica

QUARTER = QuarterTotal(
    quarter=1_995_600, used_s=1350.0, covered_vcpu_s=3600.0, running_vcpus=4, replicas=("r1",)
)
FINDING = KvmFinding(virtualization=KVM, cause=KvmCause.WORKS, detail="a guest booted under KVM")
VAULT_PROGRESS = Progress(has_joined=True, has_target=True)
LOGINS = ConfigFile(
    current="work",
    contexts={
        "default": ClientContext(endpoints=("https://r1.example.com:8443",), token="a-token"),
        "work": ClientContext(
            endpoints=("https://r1.example.com:8443", "https://r2.example.com:8443"),
            ca="a certificate\n",
            tenant="shop",
            login=SavedLogin("ada", "access", datetime(2026, 12, 1, tzinfo=UTC), "refresh"),
        ),
    },
)


async def store_files(directory: Path) -> None:
    await _store_usage(directory)
    await _store_ledger(directory / "ledger-days")
    await _store_node_facts(directory / "agent")
    save_config(directory / "cli" / "config.toml", LOGINS)
    _store_standalone(directory / "up")


def layout_in(root: Path) -> Layout:
    """Return the paths of ``novacron up`` for a user other than root."""
    return Layout(
        is_system=False,
        config_dir=root / "config",
        data_dir=root,
        member_dir=root / "etcd",
        log_dir=root / "log",
        run_dir=root / "run",
    )


def mounts_in(state_dir: Path) -> PoolMounts:
    """Return an agent's mounts, for which every directory outside ``/proc`` is a mount point."""
    return PoolMounts(state_dir / "pools.json", root=Path("/proc"))


async def _store_usage(directory: Path) -> None:
    """Record half an hour at 20 % and 60 % CPU, and two days later four minutes at 90 %."""
    recorded = Recorded(PointFolder(directory / "metrics"))
    await recorded.record(16, 20)
    await recorded.record(12, 60)
    await recorded.history.combine(lambda _: True)
    recorded = Recorded(PointFolder(directory / "metrics"), datetime(2026, 12, 3, 12, tzinfo=UTC))
    await recorded.record(4, 90)
    rows = encode_rows(keys_of(("vm-1", "vm-2")), np.array([0.25, 1.25]), np.array([900.0, 900.0]))
    await WeekFiles(PointFolder(directory / "cpu-week"), inline).write(QUARTER, rows)


async def _store_ledger(folder: Path) -> None:
    """Close two days. A VM exists from 13:00 on the first, and runs from 14:00 until 03:00."""
    world = LedgerWorld()
    replica = world.replicas["a"] = Replica(world, "a", LedgerFolder(folder))
    await world.lead(replica)
    world.go_to(1)
    vm_id, _ = world.create(disks=(DiskSpec(name="root", size_gib=10),))
    world.bind(vm_id)
    world.go_to(2)
    world.permit(vm_id)
    world.report(vm_id, ObservedPower.RUNNING)
    await world.lead(replica)
    world.go_to(15)
    world.stop(vm_id)
    for hours in (19, 43):
        world.go_to(hours)
        await world.lead(replica)
    await replica.keep.reconcile()
    assert len(replica.files.days()) == 2


async def _store_node_facts(state_dir: Path) -> None:
    async def kvm() -> KvmFinding:
        return FINDING

    await store_and_reprobe(SimpleNamespace(kvm=kvm), state_dir, "boot-1", asyncio.Event())
    mounts_in(state_dir).check(None, "default", Path("/var/lib"))


def _store_standalone(directory: Path) -> None:
    """Store only the records: the configuration files are written again at each start."""
    with tempfile.TemporaryDirectory() as name:
        layout = layout_in(Path(name))
        make_cell(layout, Record(name="n1", address="127.0.0.1", ports=PortNumbers(api=9443)), None)
        directory.mkdir()
        shutil.copy(layout.record_file, directory)
        local_vault(layout_in(directory))._save(VAULT_PROGRESS)


def local_vault(layout: Layout) -> LocalVault:
    return LocalVault(layout, read_record(layout), cast(Client, None), print)
