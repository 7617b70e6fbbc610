"""Shares the fixtures of ``tests/unit/agent/storage/test_disk_changes.py``."""

from __future__ import annotations

from typing import Any

from shared.derived.vm_properties import volume_name
from shared.model import DiskSpec
from tests.worlds.agent.agent_world import VM
from tests.worlds.core.world import spec

ROOT = volume_name(VM, "root")
NEW = ROOT.replace(".qcow2", "+1.qcow2")
# What is wanted of a VM that has written to its disk.
GIVEN: dict[str, Any] = {
    "spec": spec(disks=(DiskSpec(name="root", size_gib=1),)),
    "has_run": True,
}
