"""A real guest gets its next size by its own reboot, and never stays off because of that."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.obeying_guest import MEMORY_MIB, ObeyingGuest, obeying_vm
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.observers.witness import Witness
from tests.lab.scenarios.trial import SETTLE_LIMIT_S, Trial

pytestmark = pytest.mark.lab

NAME = "web-1"
AGENT = "n1.agent"
STEP_MIB = 32
# A guest that is wrongly started again runs within a second or two.
STAYS_OFF_S = 5.0


class Cell:
    """One node with one guest, whose memory grows by a step with each next size."""

    def __init__(self, lab: Lab, trial: Trial) -> None:
        self.lab, self.trial = lab, trial
        self.novacron = Novacron(lab.state())
        self.id = trial.api.wait(trial.api.create_vm(obeying_vm(NAME))).target
        self.node = lab.node("n1")
        self.guest = ObeyingGuest(self.node, self.id)
        self._wanted_mib = MEMORY_MIB

    def give_next_size(self) -> int:
        """Return the memory that the guest sees now, once it is armed."""
        before_mib = self.seen_mib()
        self._wanted_mib += STEP_MIB
        self.novacron("vm", "set", NAME, "--memory", f"{self._wanted_mib}MiB", "--next-start")
        self.wait_armed(True)
        return before_mib

    def wait_armed(self, armed: bool) -> None:
        def holds() -> bool:
            xml = virsh(self.node, "dumpxml", self.id)
            return ("<on_reboot>destroy" in xml) is armed and ("reboot-ends" in xml) is armed

        wait_until(holds, f"armed to be {armed}", limit_s=SETTLE_LIMIT_S)

    def seen_mib(self) -> int:
        self.guest.wait_for_agent()
        return int(self.guest.run("grep MemTotal /proc/meminfo").split()[1]) // 1024

    def tell(self, command: str) -> None:
        self.guest.start(f"sleep 0.3; busybox {command} -f")

    def boots(self) -> int:
        log = self.node.inside(f"/var/lib/libvirt/novacron-console/{self.id}.log")
        return log.read_bytes().count(b"\nboot ")

    @contextmanager
    def booting_again(self) -> Iterator[None]:
        before = self.boots()
        yield
        wait_until(lambda: self.boots() > before, "another boot", limit_s=SETTLE_LIMIT_S)

    def is_off(self) -> bool:
        return "shut off" in virsh(self.node, "domstate", self.id)

    @contextmanager
    def without(self, program: str, how: signal.Signals = signal.SIGKILL) -> Iterator[None]:
        link = self.lab.link
        link.set_restart(program, False)
        os.kill(link.pid_of(program), how)
        wait_until(lambda: not link.lives(program), f"the end of {program}")
        try:
            yield
        finally:
            link.set_restart(program, True)
            wait_until(lambda: link.lives(program), f"a new {program}")

    def check_resized(self, before_mib: int) -> None:
        assert self.seen_mib() > before_mib + STEP_MIB // 2
        vm = self.trial.eventually(
            lambda: self.trial.api.vm(NAME), lambda vm: vm.status.phase == "Running", "its run"
        )
        assert (vm.spec.memory_mib, vm.next_size) == (self._wanted_mib, None)
        assert "vm.crashed" not in self.events()
        self.wait_armed(False)

    def events(self) -> list[str]:
        return [event.kind for event in self.trial.events(self.id)]


@pytest.fixture(scope="module")
def cell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cell]:
    record = tmp_path_factory.mktemp("witness") / "looks"
    with Lab(LabPlan(nodes=1, guest_agent=True)) as lab, Witness(record) as watching:
        trial = Trial(lab, watching)
        try:
            yield Cell(lab, trial)
        finally:
            trial.api.close()


def test_a_guest_gets_its_next_size_by_its_own_reboot(cell: Cell) -> None:
    before_mib = cell.give_next_size()
    with cell.booting_again():
        cell.tell("reboot")
    cell.check_resized(before_mib)
    assert cell.events().count("vm.restarting") == 1


@pytest.mark.long
def test_it_does_so_if_it_reboots_while_its_agent_is_dead(cell: Cell) -> None:
    before_mib = cell.give_next_size()
    with cell.booting_again(), cell.without(AGENT):
        cell.tell("reboot")
        wait_until(cell.is_off, "the guest's end")
    cell.check_resized(before_mib)


@pytest.mark.long
def test_it_does_so_if_it_reboots_while_libvirtd_is_dead(cell: Cell) -> None:
    before_mib = cell.give_next_size()
    with cell.booting_again():
        cell.guest.start("sleep 2; busybox reboot -f")
        with cell.without("n1.libvirtd"):
            time.sleep(STAYS_OFF_S)
    cell.check_resized(before_mib)


@pytest.mark.long
@pytest.mark.parametrize("action", ["reboot", "reset"])
def test_a_requested_reboot_brings_the_next_size(cell: Cell, action: str) -> None:
    before_mib = cell.give_next_size()
    with cell.booting_again():
        cell.novacron("vm", action, NAME)
    cell.check_resized(before_mib)


@pytest.mark.long
def test_a_guest_stays_off_after_its_own_power_off(cell: Cell) -> None:
    before_mib = cell.give_next_size()
    cell.tell("poweroff")
    wait_until(cell.is_off, "the guest's end")
    time.sleep(STAYS_OFF_S)
    assert cell.is_off()
    assert cell.trial.api.vm(NAME).status.phase == "Stopped"
    cell.novacron("vm", "start", NAME)
    cell.check_resized(before_mib)


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "how"),
    [("r1", signal.SIGKILL), (AGENT, signal.SIGTERM), (AGENT, signal.SIGKILL)],
    ids=["no-leader", "agent-stopped", "agent-killed"],
)
def test_a_reboot_is_just_a_reboot_while_nobody_could_start_the_guest(
    cell: Cell, program: str, how: signal.Signals
) -> None:
    before_mib = cell.give_next_size()
    qemu = virsh(cell.node, "domid", cell.id)
    with cell.without(program, how):
        if (program, how) == (AGENT, signal.SIGKILL):
            cell.node.run_agent(cell.lab.link, "after-stop")  # as systemd does
        cell.wait_armed(False)
        with cell.booting_again():
            cell.tell("reboot")
        assert cell.seen_mib() == before_mib
        assert virsh(cell.node, "domid", cell.id) == qemu
    cell.wait_armed(True)
    with cell.booting_again():
        cell.tell("reboot")
    cell.check_resized(before_mib)


@pytest.mark.long
def test_a_guest_that_reboots_as_the_leader_hangs_runs_on_with_its_size(cell: Cell) -> None:
    before_mib = cell.give_next_size()
    with cell.trial.stopped("r1"), cell.booting_again():
        virsh(cell.node, "reset", cell.id)
    assert cell.seen_mib() == before_mib
    cell.wait_armed(True)
    with cell.booting_again():
        cell.tell("reboot")
    cell.check_resized(before_mib)
