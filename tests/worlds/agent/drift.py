"""Shares the fixtures of ``tests/unit/agent/drift/test_drift.py``."""

from __future__ import annotations

from typing import Any

from agent.hypervisor.definitions import DiskLayer
from agent.hypervisor.disk_plan import WantedDisk
from shared.derived.vm_properties import volume_name
from shared.model import DiskSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from tests.worlds.agent.agent_world import VM, Node
from tests.worlds.core.world import spec

ROOT = volume_name(VM, "root")
NEW = ROOT.replace(".qcow2", "+1.qcow2")
GIVEN: dict[str, Any] = {
    "spec": spec(disks=(DiskSpec(name="root", size_gib=1),)),
    "has_run": True,
}
WANTED = (WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT,)),)
DIRECTORIES = {"default": "/pool", "ssd": "/ssd"}


def layer(path: str) -> DiskLayer:
    """Return a file; those of /pool and /ssd are volumes."""
    directory, _, name = path.rpartition("/")
    pools = {each: pool for pool, each in DIRECTORIES.items()}
    return DiskLayer(
        path, PoolFile(pool=pools[directory], name=name) if directory in pools else None
    )


def create_overlay(it: Node, name: str = "vm-1-root.bak") -> None:
    """Do as ``virsh snapshot-create-as --disk-only``."""
    storage, domain = it.state.storage, it.state.domains[VM]
    below = domain.disks["vda"]
    storage.pool("default")[name] = 1
    storage.over["default", name] = below.name
    domain.disks["vda"] = PoolFile(pool="default", name=name)


def made_of(*names: str, change: int = 1) -> DiskState:
    return DiskState(change=change, files=(DiskFiles(disk="root", files=names),))
