"""Kills, stops and fills what takes part in a backup: guests run on, and no backup is wrong.

Each fault is done at a step of the backup, as soon as etcd has it. Afterwards the next backup has
to succeed and to hold just what the guest's disk has.
"""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import CliError
from controlplane.features.backups.commands.backups import BACKUP
from controlplane.features.backups.sagas.backup import BACKING_UP
from shared.model import Operation
from shared.records.backups import BackupMode
from tests.lab.configs import NODE_CONFIG_DIR
from tests.lab.faults.fault_injection import REPLICA, qemu_pid
from tests.lab.guests.obeying_guest import DISK, checksum_of
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.nodes import LightNode
from tests.lab.observers.step_watch import StepWatch
from tests.lab.scenarios.backup_cell import BackupCell
from tests.lab.state import agent_program, libvirtd_program
from tests.worlds.system.backup_faults import NAME, SETTLE_LIMIT_S, cell, until_ended

__all__ = ["cell"]

pytestmark = [pytest.mark.lab, pytest.mark.long]

VICTIMS = ("agent", "leader", "vault", "libvirtd", "guest")
STANDSTILL_S = 20.0
IN_A_ROW = 200
# Far more often than in production, where a question meets the moment of danger once in weeks.
SAMPLE_PERIOD_S = 0.2


@pytest.mark.parametrize("step", BACKING_UP.names)
@pytest.mark.parametrize("victim", VICTIMS)
def test_a_backup_survives_a_death_at_any_step(
    cell: BackupCell, victim: str, step: str, tmp_path: Path
) -> None:
    vm = cell.api.vm(NAME)
    node, guest = cell.node_of(vm), cell.guest(NAME)
    guest.write(1)
    qemu = qemu_pid(node, vm.id)
    pid = qemu if victim == "guest" else cell.lab.link.pid_of(program_of(victim, node))
    target = cell.new_name()
    cell.make_target(target, cell.lab.vault.targets / target)
    with struck(cell, step, pid) as done:
        asked = cell.ask_backup(NAME, target)
        assert done.wait(SETTLE_LIMIT_S), f"the backup never came to {step}"
        ended = until_ended(cell, asked)
    print(f"{victim} died at {step}: {ended.state} {ended.error}")
    if victim == "guest":
        cell.wait_for_another_guest(NAME, qemu)
        guest.wait_for_agent()
    else:
        assert qemu_pid(node, vm.id) == qemu, "the guest has died"
    assert_next_is_right(cell, tmp_path)


def test_a_full_target_fails_alone(cell: BackupCell, tmp_path: Path) -> None:
    cell.make_target("small", cell.lab.vault.small / "one")
    ended = cell.api.wait(cell.ask_backup(NAME, "small"))
    assert ended.state == "failed"
    assert "space" in str(ended.error)
    assert_next_is_right(cell, tmp_path)


def test_a_target_that_is_away_fails_until_it_is_back(cell: BackupCell, tmp_path: Path) -> None:
    place = cell.lab.vault.targets / "main"
    away = place.rename(place.with_name("away"))
    try:
        assert cell.api.wait(cell.ask_backup(NAME)).state == "failed"
    finally:
        away.rename(place)
    assert_next_is_right(cell, tmp_path)


def test_a_guest_writes_on_while_the_vault_stands_still(cell: BackupCell, tmp_path: Path) -> None:
    guest, link = cell.guest(NAME), cell.lab.link
    cell.make_target("slow", cell.lab.vault.targets / "slow")
    asked = cell.ask_backup(NAME, "slow")
    wait_until(lambda: cell.api.operation(asked.id).phase == BACKING_UP.names[-2], "data to flow")
    with link.stopped(cell.lab.vault.name):
        deadline = time.monotonic() + STANDSTILL_S
        while time.monotonic() < deadline:
            guest.write(2)
    until_ended(cell, asked)
    assert_next_is_right(cell, tmp_path)


def test_no_guest_dies_of_backups_while_figures_are_asked_for(cell: BackupCell) -> None:
    """QEMU 7.2 crashes when somebody asks for a disk's figures just as a backup begins."""
    vm = cell.api.vm(NAME)
    node = cell.node_of(vm)
    sample_often(cell, node)
    qemu = qemu_pid(node, vm.id)
    ended = threading.Event()
    asking = threading.Thread(target=ask_for_figures, args=(cell, ended))
    asking.start()
    try:
        for number in range(IN_A_ROW):
            made = cell.back_up(NAME)
            assert qemu_pid(node, vm.id) == qemu, f"the guest died in backup {number}"
            assert made.mode is BackupMode.INCREMENTAL, made.why_full
    finally:
        ended.set()
        asking.join()


@contextmanager
def struck(cell: BackupCell, step: str, pid: int) -> Iterator[threading.Event]:
    """Kill a process when a backup begins a step; the event is set then."""
    done = threading.Event()

    def written(operation: Operation) -> None:
        if (operation.kind, operation.phase) == (BACKUP, step) and not done.is_set():
            os.kill(pid, signal.SIGKILL)
            done.set()

    with StepWatch(cell.lab.state().etcd[0], written):
        yield done


def program_of(victim: str, node: LightNode) -> str:
    return {
        "agent": agent_program(node.name),
        "leader": REPLICA,
        "vault": "v1",
        "libvirtd": libvirtd_program(node.name),
    }[victim]


def assert_next_is_right(cell: BackupCell, scratch: Path) -> None:
    """Make another backup, and compare what it has with the guest's disk."""
    guest = cell.guest(NAME)
    guest.wait_for_agent()
    guest.write(5)
    expected = guest.checksum()
    made = backed_up_at_last(cell)
    name = cell.new_name()
    (backup,) = [each for each in cell.backups(NAME) if each.id == made]
    restored = cell.restore(backup, into="volume", name=name, disk=DISK)
    assert checksum_of(cell.file_of(name, restored.target), scratch) == expected
    cell.api.client.delete(path_of("volumes", name))


def backed_up_at_last(cell: BackupCell) -> str:
    """Return the id of the first backup that succeeds once all parts are back."""
    deadline = time.monotonic() + SETTLE_LIMIT_S
    while True:
        try:
            return cell.back_up(NAME).id
        except (CliError, LabError):
            if time.monotonic() > deadline:
                raise
            time.sleep(1.0)


def sample_often(cell: BackupCell, node: LightNode) -> None:
    """Let a node's agent ask for figures all the time."""
    config = node.inside(NODE_CONFIG_DIR) / "agent.toml"
    config.write_text(f"{config.read_text()}\n[telemetry]\nsample_period_s = {SAMPLE_PERIOD_S}\n")
    os.kill(cell.lab.link.pid_of(agent_program(node.name)), signal.SIGTERM)
    cell.lab.wait_for_nodes()


def ask_for_figures(cell: BackupCell, ended: threading.Event) -> None:
    """Ask as a user's dashboard does."""
    api = cell.lab.api()
    while not ended.wait(SAMPLE_PERIOD_S):
        api.client.get(path_of("vms", NAME))
    api.close()
