"""A job with a real guest ends by its own power-off, and by nothing that is done to it."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator

import pytest

from controlplane.services.schemas.views import VmView
from tests.contract.agent_guest import AGENT_CMDLINE
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.guests.guest_image import QUICK_BOOT
from tests.lab.guests.obeying_guest import MEMORY_MIB
from tests.lab.nodes import LightNode
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh
from tests.lab.observers.witness import Witness
from tests.lab.scenarios.trial import Trial

pytestmark = [pytest.mark.lab, pytest.mark.long]

# For a report that follows the first one about a guest's end.
LATE_REPORT_S = 2.0
# Time for a migration and a restart of the agent.
JOB_S = 60


class Jobs:
    """Two nodes whose guests run a qemu-guest-agent, which ``virsh shutdown`` prefers."""

    def __init__(self, lab: Lab, trial: Trial) -> None:
        self.lab, self.trial = lab, trial
        self.novacron = Novacron(lab.state())

    def create(self, name: str, cmdline: str = "") -> VmView:
        size = ("--vcpus", "1", "--memory", str(MEMORY_MIB))
        boot = ("--kernel", "tiny-kernel", "--initrd", "tiny-initrd")
        job = (
            "--cmdline",
            f"{QUICK_BOOT} {AGENT_CMDLINE} {cmdline}".strip(),
            "--once",
            "--keep-for",
            "1m",
        )
        self.novacron("vm", "create", name, *size, *boot, *job)
        return self.booted(name)

    def booted(self, name: str) -> VmView:
        vm = self.in_phase(name, "Running")
        self.trial.wait_counting([vm])
        return vm

    def in_phase(self, name: str, phase: str) -> VmView:
        return self.trial.eventually(
            lambda: self.trial.api.vm(name), lambda vm: vm.status.phase == phase, phase
        )

    def node_of(self, vm: VmView) -> LightNode:
        return self.lab.node(vm.status.node_name or "")

    def signal_qemu(self, vm: VmView, number: signal.Signals) -> None:
        os.kill(qemu_pid(self.node_of(vm), vm.id), number)

    def check_only_off(self, name: str) -> None:
        self.in_phase(name, "Stopped")
        time.sleep(LATE_REPORT_S)
        expiry = self.trial.api.vm(name).expiry
        assert expiry is not None
        assert expiry.expired_at is None
        self.novacron("vm", "start", name)
        self.booted(name)


@pytest.fixture(scope="module")
def jobs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Jobs]:
    record = tmp_path_factory.mktemp("witness") / "looks"
    with Lab(LabPlan(nodes=2, guest_agent=True)) as lab, Witness(record) as watching:
        trial = Trial(lab, watching)
        try:
            yield Jobs(lab, trial)
        finally:
            trial.api.close()


def test_shutdowns_and_signals_do_not_end_a_job(jobs: Jobs) -> None:
    vm = jobs.create("endless")
    time.sleep(5)  # Its guest agent connects, if it has a channel.
    virsh(jobs.node_of(vm), "shutdown", vm.id)
    jobs.check_only_off(vm.name)
    jobs.novacron("vm", "shutdown", vm.name)
    jobs.check_only_off(vm.name)
    jobs.signal_qemu(jobs.trial.api.vm(vm.name), signal.SIGTERM)
    jobs.check_only_off(vm.name)
    before = jobs.trial.api.vm(vm.name)
    jobs.signal_qemu(before, signal.SIGKILL)
    jobs.trial.eventually(
        lambda: jobs.trial.api.vm(vm.name).status.generation,
        lambda generation: generation > before.status.generation,
        "its restart",
    )
    assert jobs.booted(vm.name).expiry == vm.expiry
    assert "vm.expired" not in [event.kind for event in jobs.trial.events(vm.id)]
    jobs.novacron("vm", "stop", vm.name)


def test_a_job_ends_by_its_power_off_after_a_migration_and_an_agent_restart(jobs: Jobs) -> None:
    first = jobs.create("job", f"nova.exit=poweroff@{JOB_S}")
    jobs.novacron("vm", "migrate", "job")
    moved = jobs.trial.api.vm("job")
    assert moved.status.node != first.status.node
    jobs.trial.killed_and_back(f"{moved.status.node_name}.agent")
    assert "running" in virsh(jobs.node_of(moved), "domstate", moved.id)
    time.sleep(JOB_S / 2)
    jobs.trial.eventually(
        lambda: jobs.trial.api.vm("job").expiry,
        lambda expiry: expiry is not None and expiry.expired_at is not None,
        "its end",
    )
    time.sleep(30)
    assert "job" in jobs.trial.vms()
    jobs.trial.eventually(jobs.trial.vms, lambda vms: "job" not in vms, "its deletion")
    assert first.id not in virsh(jobs.node_of(moved), "list", "--all")
