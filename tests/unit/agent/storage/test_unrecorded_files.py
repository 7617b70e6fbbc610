"""Tests which files an agent spares because a restored record may lack them."""

from __future__ import annotations

from typing import Any

import pytest

from agent.migration_order import delete_copies
from shared.derived.vm_properties import volume_name
from shared.journals.migration import MigrationStage
from shared.messages.protocol import Intent, MigrationOrder, MigrationRole
from shared.model import DiskSpec, ObservedPower, Term
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, VmSnapshot
from shared.parts.restores import NUMBERS_PER_S
from tests.worlds.agent.agent_world import VM, Node, node
from tests.worlds.core.world import BORN, desired, spec

pytestmark = pytest.mark.virtual_clock

RESTORED = Term(9, 1)
FLOOR = RESTORED.epoch * NUMBERS_PER_S
SPEC = spec(disks=(DiskSpec(name="root", size_gib=1),))
A = volume_name(VM, "root")
B, C, NEW = (A.replace(".qcow2", f"+{number}.qcow2") for number in (1, 2, FLOOR + 1))
VOLUME = "volume-abcdef00000000000000000001.qcow2"
LEAVE = MigrationOrder(
    operation="",
    role=MigrationRole.SOURCE,
    stage=MigrationStage.FINALIZE,
    generation=2,
    source_generation=1,
    boot_id="",
    peer="",
    copied=("root",),
)


def put(it: Node, below: dict[str, str]) -> None:
    """Create files with their backing files."""
    for name, lower in below.items():
        it.state.storage.pool("default")[name] = 1
        if lower:
            it.state.storage.over["default", name] = lower


def recorded(*files: str, change: int = FLOOR, **more: Any) -> DiskState:
    return DiskState(change=change, files=(DiskFiles(disk="root", files=files),), **more)


@pytest.mark.parametrize(
    ("below", "disks", "left"),
    [
        ({A: "", B: A, C: B}, recorded(C), set()),
        ({A: "", B: A, C: A}, recorded(A, C), {A, B}),
        ({A: "", C: ""}, recorded(C), {A}),
        ({A: "", NEW: A}, recorded(A), set()),
        ({A: "", B: A, C: A}, recorded(A, C, change=FLOOR - 1), set()),
    ],
    ids=["backing-files", "lost-snapshot", "replaced-disk", "of-this-epoch", "newer-vm"],
)
async def test_a_vm_that_leaves_takes_only_what_its_record_knows(
    below: dict[str, str], disks: DiskState, left: set[str]
) -> None:
    async with node() as it:
        put(it, below)
        leaving = desired(term=RESTORED, spec=SPEC, disks=disks)
        await delete_copies(it.driver, leaving, LEAVE, it.driver.disks)
        assert set(await it.driver.volumes("default")) == left


@pytest.mark.parametrize("state", ["empty", "written", "has-overlay"])
async def test_a_refused_attaching_deletes_only_an_unused_volume(state: str) -> None:
    async with node() as it:
        file = PoolFile(pool="default", name=VOLUME)
        put(it, {A: "", VOLUME: ""})
        if state == "written":
            it.state.storage.write(file, 1, 1)
        elif state == "has-overlay":
            put(it, {VOLUME.replace(".", "+1."): VOLUME})
        await it.fence.accept_term(RESTORED)
        rollback: dict[str, Any] = {"disks_change": True, "disks_final": True, "permitted": False}
        disks = recorded(A, change=2, discarded=(file,))
        report = await it.wants(
            term=RESTORED, intent=Intent.STOP, spec=SPEC, disks=disks, **rollback
        )
        assert (report.disk_change, report.disk_fault) == (2, None)
        assert (VOLUME in await it.driver.volumes("default")) == (state != "empty")


async def test_a_start_waits_until_the_record_has_the_snapshots_of_the_stopped_vm() -> None:
    async with node() as it:
        await it.wants(spec=SPEC)
        stopped: dict[str, Any] = {"intent": Intent.STOP, "permitted": False, "spec": SPEC}
        for change, files in enumerate(((A, B), (A, B, C)), start=1):
            disks = recorded(*files, change=change)
            await it.wants(revision=10 + change, disks=disks, disks_change=True, **stopped)
        await it.fence.accept_term(RESTORED)
        start: dict[str, Any] = {"term": RESTORED, "generation": 2, "spec": SPEC, "has_run": True}
        report = await it.wants(disks=recorded(A), **start)
        assert (report.disk_files, report.permit_used) == (((A, B, C),), False)
        await it.wants(revision=11, disks=recorded(A, B, C), **start)
        assert it.power() is ObservedPower.RUNNING


async def test_a_snapshot_does_not_hide_a_newer_file_of_a_vm_without_a_domain() -> None:
    async with node() as it:
        put(it, {A: "", B: A})
        it.state.storage.write(PoolFile(pool="default", name=B), 1, 1)
        await it.fence.accept_term(RESTORED)
        saved = VmSnapshot(id="s", name="s", created_at=BORN, files=recorded(A).files)
        disks = recorded(A, NEW, change=FLOOR + 1, snapshots=(saved,))
        stopped: dict[str, Any] = {"intent": Intent.STOP, "permitted": False, "spec": SPEC}
        report = await it.wants(term=RESTORED, disks=disks, disks_change=True, **stopped)
        assert report.disk_fault is not None
        assert B in report.disk_fault.detail
        assert NEW not in await it.driver.volumes("default")
