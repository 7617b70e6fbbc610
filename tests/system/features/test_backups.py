"""Real guests are backed up to a real vault, and come back with what they had.

The guest writes random data. After each restore the data's checksum has to be that of the moment of
the backup.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.operation import OperationView
from shared.records.backups import BackupMode
from shared.text.units import MIB
from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.guests.obeying_guest import DISK, USED_MIB, checksum_of
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import BackupCell, BackupSeen, backup_cell, succeeded
from tests.lab.scenarios.clone_cell import Original
from tests.lab.scenarios.moving_disk import MovingDisk
from tests.lab.scenarios.stopped_cell import NAME as RESTER
from tests.lab.scenarios.stopped_cell import Rester

pytestmark = pytest.mark.lab

NAME = "web"
# A change of one MiB lies in at most two chunks of a backup, beside the guest's count of boots.
INCREMENT_BYTES_MAX = 16 * MIB


class History:
    """A VM with a backup of each part of its life, and the checksums of its disk then."""

    def __init__(self, cell: BackupCell) -> None:
        self.cell = cell
        self.sums: dict[str, str] = {}
        self.made: dict[str, BackupSeen] = {}

    def record(self, moment: str, changed_at_mib: int) -> BackupSeen:
        """Change a bit of the disk, and back the VM up."""
        guest = self.cell.guest(NAME)
        guest.wait_for_agent()
        guest.write(changed_at_mib)
        self.sums[moment] = guest.checksum()
        self.made[moment] = self.cell.back_up(NAME)
        return self.made[moment]


@pytest.fixture(scope="module")
def cell() -> Iterator[BackupCell]:
    with backup_cell() as built:
        yield built


@pytest.fixture(scope="module")
def history(cell: BackupCell) -> History:
    cell.create(NAME)
    cell.guest(NAME).write(0, USED_MIB)
    return History(cell)


def test_only_changes_are_read_whatever_happened_to_the_disk(history: History) -> None:
    cell = history.cell
    first = history.record("first", 0)
    assert (first.mode, first.why_full, first.quiesced) == (BackupMode.FULL, "", True)

    novacron = Novacron(cell.lab.state())
    novacron("vm", "snapshot", "take", NAME, "one")
    cell.guest(NAME).write(3)
    novacron("vm", "snapshot", "rm", NAME, "one")
    assert_increment(history.record("after a snapshot", 5))

    for action in ("stop", "start"):
        succeeded(cell.api.wait(cell.api.act(NAME, action)))
    assert_increment(history.record("after a stop", 7))


def test_disk_moves_to_another_pool_while_its_guest_writes(history: History) -> None:
    disk = MovingDisk(history.cell, NAME)
    disk.blocks.start(disk.guest)
    disk.move("shared")
    disk.blocks.wait_for_more()
    disk.move("default")
    disk.blocks.stop(disk.guest)
    disk.blocks.check(disk.guest)
    assert_increment(history.record("after a move", 8))


def test_after_a_killed_guest_everything_is_read_and_the_reason_is_told(history: History) -> None:
    cell = history.cell
    vm = cell.api.vm(NAME)
    before = qemu_pid(cell.node_of(vm), vm.id)
    os.kill(before, signal.SIGKILL)
    cell.wait_for_another_guest(NAME, before)
    full = history.record("after a crash", 9)
    assert full.mode is BackupMode.FULL
    assert full.why_full
    assert_increment(history.record("later", 11))


def test_a_backup_comes_back_as_a_new_vm(history: History) -> None:
    cell = history.cell
    cell.restore(history.made["after a snapshot"], into="new-vm", name="copy")
    cell.guest("copy").wait_for_agent()
    assert cell.guest("copy").checksum() == history.sums["after a snapshot"]
    assert cell.api.vm("copy").id != cell.api.vm(NAME).id
    succeeded(cell.api.wait(cell.api.delete_vm("copy")))


def test_a_stopped_vm_gets_its_earlier_disk(history: History) -> None:
    cell = history.cell
    succeeded(cell.api.wait(cell.api.act(NAME, "stop")))
    cell.restore(history.made["first"], into="same-vm")
    cell.wait_running(NAME)
    cell.guest(NAME).wait_for_agent()
    assert cell.guest(NAME).checksum() == history.sums["first"]
    # Marks of changes belong to disks that are gone.
    assert history.record("after a restore", 1).mode is BackupMode.FULL


def test_single_disk_of_a_backup_is_restored_as_a_volume(history: History, tmp_path: Path) -> None:
    cell = history.cell
    restored = cell.restore(history.made["later"], into="volume", name="old-data", disk=DISK)
    file = cell.file_of("old-data", restored.target)
    assert checksum_of(file, tmp_path) == history.sums["later"]
    # Only what the disk had takes space.
    assert file.stat().st_blocks * 512 < 2 * USED_MIB * MIB


def test_increment_is_restored_with_the_disk_of_its_moment(history: History) -> None:
    """The default suite runs this story alone."""
    cell = history.cell
    history.record("base", 17)
    assert_increment(history.record("increment", 18))
    cell.guest(NAME).write(19)

    cell.restore(history.made["increment"], into="new-vm", name="restored")

    cell.guest("restored").wait_for_agent()
    assert cell.guest("restored").checksum() == history.sums["increment"]
    succeeded(cell.api.wait(cell.api.delete_vm("restored")))


def test_backup_is_exported_with_the_disk_of_its_moment(history: History, tmp_path: Path) -> None:
    novacron = Novacron(history.cell.lab.state())
    backup, output = history.record("exported", 12), tmp_path / "export"
    history.cell.guest(NAME).write(2)

    novacron("backup", "export", backup.id, "--format", "qcow2", str(output))

    (file,) = output.glob("*.qcow2")
    assert checksum_of(file, tmp_path) == history.sums["exported"]


def test_clone_of_a_writing_guest_has_both_disks_of_one_moment_and_is_as_thin(
    cell: BackupCell, tmp_path: Path
) -> None:
    (tmp_path / "image").write_bytes(bytes(MIB) + os.urandom(4 * MIB))
    original = Original(cell.lab, tmp_path / "image")
    with contextlib.closing(original.api):
        before = original.blocks.written()

        cloned = succeeded(cell.api.wait(original.clone("copy", original.away)))

        assert before <= original.count_of("copy") < original.blocks.wait_for_more()
        read = "dd if=/dev/vda bs=1M skip=1 count=4 2>/dev/null | md5sum"
        assert original.guest("copy").run(read) == original.guest().run(read)
        original.blocks.stop(original.guest())
        original.blocks.check(original.guest())
        original.wait_until_merged()
        taken = [
            sum(file.stat().st_blocks for file in original.files(vm_id))
            for vm_id in (cloned.target, original.id)
        ]
        assert 0 < taken[0] <= taken[1]


@pytest.mark.long
def test_stopped_vm_moves_with_all_its_files_and_its_next_backup_is_an_increment(
    cell: BackupCell, tmp_path: Path
) -> None:
    (tmp_path / "image").write_bytes(bytes(MIB) + os.urandom(4 * MIB))
    rester = Rester(cell.lab, tmp_path / "image")
    with contextlib.closing(rester.api):
        home, away = rester.home(), rester.away()
        read = "dd if=/dev/vda bs=1M skip=1 count=4 2>/dev/null | md5sum"
        of_image = rester.guest().run(read)
        cell.back_up(RESTER)
        rester.blocks.wait_for_more()
        rester.act("stop")
        before = {name: file.stat() for name, file in rester.files(home).items()}

        rester.act("migrate")

        assert (rester.home(), rester.files(home)) == (away, {})
        assert rester.files(away).keys() == before.keys()
        for name, file in rester.files(away).items():
            assert file.stat().st_size == before[name].st_size
            assert file.stat().st_blocks * 512 <= before[name].st_blocks * 512 + MIB
        rester.act("start")
        rester.blocks.check(rester.guest())
        assert rester.guest().run(read) == of_image
        assert cell.back_up(RESTER).mode is BackupMode.INCREMENTAL


@pytest.mark.long
@pytest.mark.parametrize("state", ["running", "stopped"])
def test_backups_of_original_and_clone_are_increments_after_a_clone(
    history: History, state: str
) -> None:
    cell, api = history.cell, history.cell.api
    history.record(f"before the clone {state}", 14)
    if state == "stopped":
        succeeded(api.wait(api.act(NAME, "stop")))
    succeeded(api.wait(api.act(NAME, "clone", {"name": state})))
    if state == "stopped":
        succeeded(api.wait(api.act(NAME, "start")))

    assert_increment(history.record(f"after the clone {state}", 15))
    cell.guest(state).wait_for_agent()
    assert cell.back_up(state).mode is BackupMode.FULL
    cell.guest(state).write(16)
    assert_increment(cell.back_up(state))
    succeeded(api.wait(api.delete_vm(state)))


@pytest.mark.long
def test_a_guest_of_a_backup_starts_alone_and_has_its_picture_taken(history: History) -> None:
    cell = history.cell
    backup = history.record("checked", 13)
    path = path_of("backups", backup.id)
    asked = cell.api.client.post(f"{path}/actions/verify", {"boot": True}).decode(OperationView)

    succeeded(cell.api.wait(asked))

    picture = cell.api.client.get(f"{path}/screenshot").body
    assert picture.startswith(b"\x89PNG")
    names = {vm.name for vm in cell.api.vms()}
    assert not any("verify" in name for name in names), names


def assert_increment(backup: BackupSeen) -> None:
    assert (backup.mode, backup.why_full) == (BackupMode.INCREMENTAL, "")
    assert 0 < backup.read_bytes <= INCREMENT_BYTES_MAX
