"""Gives a simulated guest a backing chain, for the tests of its merges."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from shared.derived.vm_properties import volume_name
from shared.model import DiskSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, VmSnapshot
from tests.worlds.agent.agent_world import VM, Node
from tests.worlds.core.world import BORN, spec

A = volume_name(VM, "root")
B, C, D, E = (A.replace(".qcow2", f"+{number}.qcow2") for number in range(1, 5))
RUNS: dict[str, Any] = {"spec": spec(disks=(DiskSpec(name="root", size_gib=1),)), "has_run": True}


def file(name: str) -> PoolFile:
    return PoolFile(pool="default", name=name)


def recorded(*files: str, snapshot: tuple[str, ...] = (), **more: Any) -> DiskState:
    saved = (DiskFiles(disk="root", files=snapshot),)
    snapshots = (VmSnapshot(id="s-1", name="s", created_at=BORN, files=saved),) if snapshot else ()
    now = (DiskFiles(disk="root", files=files),)
    return DiskState(**{"change": 3, "files": now, "snapshots": snapshots} | more)


async def run_on(it: Node, *overlays: str) -> dict[int, int]:
    """Start a guest that writes to each of its files, and return what it sees in the end."""
    await it.wants(**RUNS | {"has_run": False})
    for number, name in enumerate((A, *overlays), start=1):
        if name != A:
            await it.driver.disks.switch_to_overlays(VM, 1, {"vda": file(name)}, quiesced=False)
        for block in (0, number, number + 10):
            it.state.storage.write(file(name), block, number)
    return it.state.storage.read(file(name))


def merge_slowly(it: Node, duration_s: float) -> None:
    it.state.fabric.times = replace(
        it.state.fabric.times, capture_s=duration_s, commit_s=duration_s
    )
