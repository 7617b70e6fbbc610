"""Moves disks of real guests between pools: no block is lost, and no file is left over."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from agent.storage.move_copying import OUTRUN_PERIOD_S
from controlplane.cli.core.client import path_of
from controlplane.commands.vm.disk_moves import MOVE_DISK
from sdk.views.operation import OperationView
from shared.derived.vm_properties import change_of_file
from shared.model import DiskSpec, Operation
from shared.parts.spec_parts import DiskSource
from shared.records.backups import BackupMode
from shared.text.units import GIB, MIB
from tests.lab import network
from tests.lab.commands import run
from tests.lab.faults.fault_injection import REPLICA, qemu_pid
from tests.lab.guests.numbered_blocks import blocks_in, require_all
from tests.lab.guests.obeying_guest import DISK, checksum_of, obeying_vm
from tests.lab.layout import replica_address
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.observers.step_watch import StepWatch
from tests.lab.scenarios.backup_cell import BackupCell, backup_cell, succeeded
from tests.lab.scenarios.moving_disk import FAST, FAST_DIR, MovingDisk, add_pool
from tests.lab.state import agent_program, anchor_program, libvirtd_program
from tests.worlds.system.backup_faults import SETTLE_LIMIT_S, until_ended

pytestmark = [pytest.mark.lab, pytest.mark.long]

IMAGE_BYTES = 30 * MIB
# What the guest has written takes some seconds at this speed.
SLOW_MIB_PER_S = 4
VICTIMS = ("agent", "leader", "libvirtd", "guest", "node", "link")
CUT_S = 15.0
# The guest writes this much, again and again, many times faster than it is copied.
BUSY = "while [ ! -e /calm ]; do dd if=/piece of=/dev/vda bs=1M seek=100 conv=fsync; done 2>&-"


@pytest.fixture(scope="module")
def cell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BackupCell]:
    content = tmp_path_factory.mktemp("images") / "base"
    content.write_bytes(bytes(MIB) + os.urandom(IMAGE_BYTES - MIB))
    with backup_cell(nodes=1) as built:
        add_pool(built, built.lab.nodes[0])
        built.api.add_image("base", content)
        yield built


@contextmanager
def writing(cell: BackupCell, *, snapshots: int = 0) -> Iterator[MovingDisk]:
    """Yield a disk over an image, to which a guest writes."""
    name, source = cell.new_name(), DiskSource(image="base")
    vm = obeying_vm(name, DiskSpec(name=DISK, size_gib=1, source=source))
    succeeded(cell.api.wait(cell.api.create_vm(vm)))
    disk = MovingDisk(cell, name)
    disk.blocks.start(disk.guest)
    for number in range(snapshots):
        disk.guest.write(number * 8, 8)
        Novacron(cell.lab.state())("vm", "snapshot", "take", name, f"s{number}")
    disk.guest.write(16, 8)
    yield disk
    succeeded(cell.api.wait(cell.api.delete_vm(name, purge=True)))


@pytest.fixture(scope="module")
def disk(cell: BackupCell) -> Iterator[MovingDisk]:
    with writing(cell, snapshots=1) as made:
        yield made


@pytest.mark.parametrize("snapshots", [0, 2])
@pytest.mark.parametrize("power", ["running", "stopped"])
def test_moved_disk_keeps_blocks_snapshots_and_marks(
    cell: BackupCell, power: str, snapshots: int, tmp_path: Path
) -> None:
    """To another pool of the node, over its image; into a shared one, without; and back."""
    with writing(cell) as disk:
        cell.back_up(disk.name)
        # These changes are marked in the files that become the snapshots'.
        sums = []
        for number in range(snapshots):
            disk.guest.write(number * 4, 2)
            sums.append(disk.guest.checksum())
            Novacron(cell.lab.state())("vm", "snapshot", "take", disk.name, f"s{number}")
        disk.guest.write(20, 2)
        expected = disk.guest.checksum()
        if power == "stopped":
            disk.act("shutdown")
        taken_bytes = disk.taken_bytes()
        disk.move(FAST)
        assert disk.taken_bytes() < taken_bytes + 8 * MIB, "the image was copied"
        disk.move("shared")
        lowest = min(disk.files()["shared"], key=lambda file: change_of_file(file.name))
        assert "backing file" not in run("qemu-img", "info", "-U", str(lowest))
        disk.move("default")
        assert disk.taken_bytes() < taken_bytes + IMAGE_BYTES + 12 * MIB
        assert len(disk.files()["default"]) == snapshots + 1
        if power == "stopped":
            disk.act("start")
        disk.blocks.check(disk.guest)
        assert disk.guest.checksum() == expected
        assert int(disk.guest.run("cat /sys/block/vda/size")) * 512 == GIB

        written = disk.blocks.written()
        backup = cell.back_up(disk.name)
        assert (backup.mode, backup.why_full) == (BackupMode.INCREMENTAL, "")
        restored = cell.restore(backup, into="volume", name=cell.new_name(), disk=DISK)
        file = cell.file_of("the restored volume", restored.target)
        assert checksum_of(file, tmp_path) == expected
        require_all(blocks_in(file, tmp_path), written, "the backup")
        for number, checksum in enumerate(sums):
            disk.act("stop")
            Novacron(cell.lab.state())("vm", "snapshot", "revert", disk.name, f"s{number}", "--yes")
            disk.act("start")
            disk.guest.wait_for_agent()
            assert disk.guest.checksum() == checksum


def test_cancelled_move_leaves_no_file_and_no_job(disk: MovingDisk) -> None:
    home, away = disk.pool, other_pool(disk)
    asked = disk.ask(away, mib_per_s=1)
    disk.wait_for_copy(away)
    assert cancel(disk, asked).state == "cancelled"
    assert list(disk.files()) == [home]
    assert "No current block job" in virsh(disk.node, "blockjob", disk.vm_id, "vda")
    disk.blocks.check(disk.guest)


def test_vm_stops_and_starts_while_its_disk_is_copied(disk: MovingDisk) -> None:
    away = other_pool(disk)
    asked = disk.ask(away, mib_per_s=1)
    disk.wait_for_copy(away)
    for action in ("stop", "start"):
        disk.act(action)
    assert disk.cell.api.operation(asked.id).phase == "copy"
    disk.blocks.start(disk.guest)
    succeeded(disk.cell.api.wait(asked, SETTLE_LIMIT_S))
    assert list(disk.files()) == [away]
    disk.blocks.check(disk.guest)


@pytest.mark.parametrize("pool", ["shared", FAST])
def test_guest_that_outruns_the_copy_loses_nothing(cell: BackupCell, pool: str) -> None:
    """A copy in the shared pool contains the image; the other has to wait for a calm guest."""
    with writing(cell) as disk:
        disk.guest.run("dd if=/dev/urandom of=/piece bs=1M count=40 2>&-")
        disk.guest.start(BUSY)
        expected = disk.guest.checksum()
        asked = disk.ask(pool, SLOW_MIB_PER_S)
        if pool == FAST:
            time.sleep(3 * OUTRUN_PERIOD_S)
            assert cell.api.operation(asked.id).phase == "copy"
            disk.guest.run("touch /calm")
        succeeded(cell.api.wait(asked, SETTLE_LIMIT_S))
        disk.guest.run("touch /calm")
        assert disk.guest.checksum() == expected
        disk.blocks.check(disk.guest)
        read = "dd if=/dev/vda bs=1M skip=100 count=40 iflag=direct 2>&-"
        disk.guest.run(f"{read} | cmp - /piece")


@pytest.mark.parametrize("step", ["copy", "switch", "finish"])
@pytest.mark.parametrize("victim", VICTIMS)
def test_move_loses_nothing_whoever_dies_in_a_step(
    disk: MovingDisk, victim: str, step: str
) -> None:
    cell, away = disk.cell, other_pool(disk)
    qemu = qemu_pid(disk.node, disk.vm_id)
    # The copying is met in its middle.
    with struck(cell, step, blow_at(disk, victim), 1.0 if step == "copy" else 0.0) as done:
        asked = disk.ask(away, 4 * SLOW_MIB_PER_S)
        assert done.wait(SETTLE_LIMIT_S), f"the move never came to {step}"
        ended = until_ended(cell, asked)
    print(f"{victim} died at {step}: {ended.state} {ended.error}")
    assert ended.state == "succeeded" or step == "switch", ended.error
    assert (disk.pool == away) == (ended.state == "succeeded")
    if victim in ("guest", "node"):
        cell.wait_for_another_guest(disk.name, qemu)
        disk.blocks.check(disk.guest)
        disk.blocks.start(disk.guest)
    else:
        disk.blocks.wait_for_more()
        assert qemu_pid(disk.node, disk.vm_id) == qemu, "the guest has died"
        disk.blocks.check(disk.guest)
    wait_until(lambda: list(disk.files()) == [disk.pool], "the other pool to be empty")


def test_guest_writes_on_while_the_new_pool_hangs(cell: BackupCell, tmp_path: Path) -> None:
    """Each write to a frozen file system hangs, also to files that are open."""
    image = tmp_path / "pool"
    run("mkfs.ext4", "-q", str(image), "4G")
    with writing(cell) as disk, mounted(disk, "-o", "loop", str(image)) as inside:
        asked = disk.ask(FAST, mib_per_s=1)
        job = ("blockjob", "--raw", disk.vm_id, "vda")
        wait_until(lambda: "Block Copy" in virsh(disk.node, *job), "QEMU to copy")
        disk.blocks.wait_for_more(10)
        run(*inside, "fsfreeze", "--freeze", FAST_DIR)
        try:
            disk.blocks.wait_for_more(100)
            assert cancel(disk, asked).state == "cancelled"
            disk.blocks.wait_for_more(20)
            assert "Block Copy" in virsh(disk.node, *job), "libvirt answers, and QEMU still waits"
        finally:
            run(*inside, "fsfreeze", "--unfreeze", FAST_DIR)
        wait_until(
            lambda: disk.vm_id not in run(*inside, "ls", FAST_DIR),
            "the copy to go",
            limit_s=SETTLE_LIMIT_S,
        )
        disk.blocks.check(disk.guest)


def test_pool_that_fills_fails_the_move_and_not_the_guest(cell: BackupCell) -> None:
    with writing(cell) as disk, mounted(disk, "-t", "tmpfs", "-o", "size=4G", "small") as inside:
        asked = disk.ask(FAST, mib_per_s=1)
        wait_until(lambda: disk.vm_id in run(*inside, "ls", FAST_DIR), "a copy")
        run(*inside, "mount", "-o", "remount,size=6M", FAST_DIR)
        ended = cell.api.wait(asked)
        assert ended.state == "failed"
        assert f"'{FAST}'" in str(ended.error)
        assert run(*inside, "ls", FAST_DIR).split() == []
        assert disk.pool == "default"
        disk.blocks.wait_for_more()
        disk.blocks.check(disk.guest)


def other_pool(disk: MovingDisk) -> str:
    return FAST if disk.pool == "default" else "default"


def cancel(disk: MovingDisk, asked: OperationView) -> OperationView:
    disk.cell.api.client.post(path_of("operations", asked.id, "actions", "cancel"))
    return disk.cell.api.wait(asked)


@contextmanager
def mounted(disk: MovingDisk, *what: str) -> Iterator[tuple[str, ...]]:
    """Mount something as the pool FAST; yield the beginning of a command that sees it.

    Only for the last tests: afterwards the agent takes the pool for one that is not mounted.
    """
    anchor = disk.cell.lab.link.pid_of(anchor_program(disk.node.name))
    inside = ("nsenter", "--target", str(anchor), "--mount")
    run(*inside, "mount", *what, FAST_DIR)
    try:
        run(*inside, "chmod", "0777", FAST_DIR)
        yield inside
    finally:
        run(*inside, "umount", "--lazy", FAST_DIR)


def blow_at(disk: MovingDisk, victim: str) -> Callable[[], None]:
    """Return what ends a victim; the lab brings it back."""
    lab, node = disk.cell.lab, disk.node

    def restart() -> None:
        lab.restart_node(node.name)

    def cut() -> None:
        anchor = lab.link.pid_of(anchor_program(node.name))
        network.drop_between(anchor, replica_address(0))
        time.sleep(CUT_S)
        network.heal(anchor)

    if victim in ("node", "link"):
        return restart if victim == "node" else cut
    programs = {"agent": agent_program(node.name), "libvirtd": libvirtd_program(node.name)}
    is_guest = victim == "guest"
    pid = qemu_pid(node, disk.vm_id) if is_guest else lab.link.pid_of(programs.get(victim, REPLICA))
    return lambda: os.kill(pid, signal.SIGKILL)


@contextmanager
def struck(
    cell: BackupCell, step: str, blow: Callable[[], None], after_s: float
) -> Iterator[threading.Event]:
    """Strike some time after a move has begun a step; the event is set when that is over."""
    done = threading.Event()

    def written(operation: Operation) -> None:
        if (operation.kind, operation.phase) == (MOVE_DISK, step) and not done.is_set():
            time.sleep(after_s)
            blow()
            done.set()

    with StepWatch(cell.lab.state().etcd[0], written):
        yield done
