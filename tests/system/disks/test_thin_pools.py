"""Tests I/O limits, overcommit and pauses by storage with real guests and small file systems."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from controlplane.cli.core.client import path_of
from shared.model import DiskSpec
from shared.text.units import MIB
from tests.lab.commands import run
from tests.lab.guests.obeying_guest import DISK, obeying_vm
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.nodes import LightNode
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.backup_cell import BackupCell, backup_cell, succeeded
from tests.lab.scenarios.moving_disk import FAST, FAST_DIR, MovingDisk, add_pool
from tests.lab.state import anchor_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

WAIT_S = 120.0


@pytest.fixture(scope="module")
def cell() -> Iterator[BackupCell]:
    """Yield two nodes whose pool FAST is a file system of 4 GiB, in their own mount namespaces."""
    with backup_cell() as built:
        for node in built.lab.nodes:
            add_pool(built, node)
            on(built, node, "mount", "-t", "tmpfs", "-o", "size=4G,mode=0777", "small", FAST_DIR)
        yield built


def on(cell: BackupCell, node: LightNode, *command: str) -> str:
    anchor = cell.lab.link.pid_of(anchor_program(node.name))
    return run("nsenter", "--target", str(anchor), "--mount", *command)


def resize(cell: BackupCell, node: LightNode, size: str) -> None:
    on(cell, node, "mount", "-o", f"remount,size={size}", FAST_DIR)


def novacron(cell: BackupCell, line: str) -> str:
    return Novacron(cell.lab.state())(*line.split())


@contextmanager
def guest_in(cell: BackupCell, pool: str, size_gib: int = 1) -> Iterator[MovingDisk]:
    name = cell.new_name()
    vm = obeying_vm(name, DiskSpec(name=DISK, size_gib=size_gib, pool=pool))
    succeeded(cell.api.wait(cell.api.create_vm(vm)))
    disk = MovingDisk(cell, name)
    disk.guest.wait_for_agent()
    yield disk
    succeeded(cell.api.wait(cell.api.delete_vm(name, purge=True)))


def throttles(disk: MovingDisk) -> list[tuple[int, int]]:
    """Return the IOPS and MiB/s that QEMU allows each disk."""
    answer = virsh(disk.node, "qemu-monitor-command", disk.vm_id, '{"execute": "query-block"}')
    devices = [device["inserted"] for device in json.loads(answer)["return"]]
    return [(device["iops"], device["bps"] // MIB) for device in devices if not device["ro"]]


def await_phase(disk: MovingDisk, phase: str) -> None:
    began_s, api = time.monotonic(), disk.cell.api
    wait_until(lambda: api.vm(disk.name).status.phase == phase, phase, limit_s=WAIT_S)
    print(f"{phase} after {time.monotonic() - began_s:.1f} s")


@contextmanager
def paused_in_write(disk: MovingDisk, device: str, at_mib: int, cause: str) -> Iterator[None]:
    """Start a write that fails until the block has repaired its cause; then check the data."""
    guest, cell = disk.guest, disk.cell
    guest.run("rm -f /done; dd if=/dev/urandom of=/piece bs=1M count=8 2>&-")
    guest.start(f"sleep 1; dd if=/piece of={device} bs=1M seek={at_mib} conv=fsync && touch /done")
    await_phase(disk, "Paused")
    for line in ("vm ls", f"vm show {disk.name}", f"vm events {disk.name}"):
        assert cause in novacron(cell, line)
    wait_until(lambda: b"vm_io_paused" in cell.api.client.get(path_of("findings")).body, "doctor")
    yield
    await_phase(disk, "Running")
    assert cell.api.vm(disk.name).status.fault is None
    disk.guest.run("until [ -e /done ]; do sleep 0.1; done")
    disk.guest.run(f"dd if={device} bs=1M skip={at_mib} count=8 iflag=direct 2>&- | cmp - /piece")


def test_io_limits_stay_in_qemu(cell: BackupCell) -> None:
    with guest_in(cell, "default") as disk:
        vm = disk.name
        novacron(cell, f"vm limit-disk {vm} {DISK} --iops 300 --mib-per-s 20")
        novacron(cell, "volume create logs --size 1GiB --pool shared")
        novacron(cell, f"volume attach logs {vm}")
        assert throttles(disk) == [(300, 20), (0, 0)]
        for lines in (
            [f"vm limit-disk {vm} logs --iops 100"],
            ["volume detach logs", f"volume attach logs {vm}"],
            [f"vm migrate {vm}"],
            [f"vm snapshot take {vm} one"],
            [f"vm move-disk {vm} {DISK} --pool shared"],
            [f"vm stop {vm}", f"vm start {vm}"],
        ):
            for line in lines:
                novacron(cell, line)
            assert throttles(disk) == [(300, 20), (100, 0)], lines
            assert all(condition.status for condition in cell.api.vm(vm).status.conditions)
        disk.guest.wait_for_agent()
        novacron(cell, f"vm limit-disk {vm} {DISK} --iops 0")
        novacron(cell, f"vm limit-disk {vm} logs --iops 0")
        cell.back_up(vm)
        novacron(cell, f"vm migrate {vm}")
        assert throttles(disk) == [(0, 20), (0, 0)]
        assert "limited to 20 MiB/s" in novacron(cell, f"vm show {vm}")


def test_full_pool_pauses_a_guest_until_it_has_space(cell: BackupCell) -> None:
    with guest_in(cell, FAST) as disk:
        node, cause = disk.node, f"pool {FAST} is full (disk {DISK})"
        resize(cell, node, "4M")
        with paused_in_write(disk, "/dev/vda", 10, cause):
            time.sleep(11)  # two attempts to resume it fail
            resize(cell, node, "12M")
        assert novacron(cell, f"vm events {disk.name}").count(cause) == 1
        with paused_in_write(disk, "/dev/vda", 20, cause):
            novacron(cell, f"vm move-disk {disk.name} {DISK} --pool default")
        resize(cell, node, "4G")


def test_io_error_of_a_shared_pool_pauses_a_guest(cell: BackupCell) -> None:
    with guest_in(cell, "shared") as disk:
        novacron(cell, "volume create extra --size 1GiB --pool shared")
        novacron(cell, f"volume attach extra {disk.name}")
        disk.guest.run("until [ -b /dev/vdb ]; do sleep 0.1; done")
        (own,) = disk.files()["shared"]
        (volume,) = own.parent.glob(f"{cell.api.vm(disk.name).spec.disks[1].volume}*")
        for name, device, file in ((DISK, "/dev/vda", own), ("extra", "/dev/vdb", volume)):
            run("chattr", "+i", str(file))  # ext4 then refuses writes, also to an open file
            try:
                with paused_in_write(disk, device, 10, f"I/O error in pool shared (disk {name})"):
                    time.sleep(11)  # resumes fail, and leave the leases of earlier disks
                    assert "I/O error" in novacron(cell, "vm ls")
                    run("chattr", "-i", str(file))
            finally:
                run("chattr", "-i", str(file))


def test_copies_into_an_overcommitted_pool_need_only_their_data(cell: BackupCell) -> None:
    def await_size(node: LightNode, text: str) -> None:
        line = f"node show {node.name}"
        wait_until(lambda: f"of {text} GiB free" in novacron(cell, line), text, limit_s=WAIT_S)

    novacron(cell, f"pool set {FAST} --overcommit 20 --keep-free 5%")
    for node in cell.lab.nodes:
        await_size(node, "4.0")
    with guest_in(cell, FAST, size_gib=10) as disk:
        vm, first = disk.name, disk.node
        disk.guest.write(0, 20)
        expected = disk.guest.checksum()
        for line in (
            f"vm migrate {vm}",
            f"vm move-disk {vm} {DISK} --pool shared",
            f"vm move-disk {vm} {DISK} --pool {FAST}",
            f"vm clone {vm} twin",
        ):
            novacron(cell, line)
        cell.restore(cell.back_up(vm), into="volume", name="restored", disk=DISK)
        assert disk.guest.checksum() == expected
        with pytest.raises(LabError, match="overcommit 20"):
            novacron(cell, f"vm grow-disk {vm} {DISK} 81GiB")

        resize(cell, first, "2060M")
        await_size(first, "2.0")
        with pytest.raises(LabError, match="the copy needs"):
            novacron(cell, f"vm migrate {vm}")
