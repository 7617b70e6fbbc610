"""Kills the leader and the vault in each step of a move, a return, and an import from a cloud.

Exactly one guest runs afterwards, with the same data, and the provider has nothing unnoticed.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import signal
import threading

import pytest

from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import CliError
from controlplane.features.cloud_moves.sagas.departure import MIGRATING
from sdk.views.operation import OperationView
from shared.text.units import MIB
from tests.lab.faults.fault_injection import REPLICA
from tests.lab.guests.boot_disk import make_boot_disk
from tests.lab.link import wait_until
from tests.lab.observers.step_watch import StepWatch
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.cloud_cell import CLOUD, HOME, WEB, moto_cell
from tests.lab.scenarios.import_faults import END_LIMIT_S, end_of

pytestmark = [pytest.mark.lab, pytest.mark.long]

AT_MIB = 40
CHECKSUM = f"dd if=/dev/vda bs=1M skip={AT_MIB} count=1 iflag=direct 2>/dev/null | sha256sum"
MOVE = {"cloud": CLOUD, "flavor": "small", "networks": ["office"]}
victims = pytest.mark.parametrize("victim", ["vault", "leader"])


class Trial:
    def __init__(self, cell, site, witness, directory):
        self.cell, self.site, self.witness, self.disk = cell, site, witness, directory / "volume"

    def post(self, path, **body):
        return self.cell.api.client.post(path_of(*path[1:].split("/")), body).decode(OperationView)

    def write(self):
        """Have the original write new data, which every later guest must have."""
        guest = self.cell.booted(WEB)
        guest.run(f"dd if=/dev/urandom of=/dev/vda bs=1M seek={AT_MIB} count=1 conv=fsync 2>&1")
        self.expected = guest.run(CHECKSUM).split()[0]

    def struck(self, kind, step, victim, path, **body):
        begun, over, lab = [], threading.Event(), self.cell.lab

        def look(operation):
            if (operation.kind, operation.phase) == (kind, step) and not begun:
                begun.append(operation.id)
                program = REPLICA if victim == "leader" else lab.vault.name
                os.kill(lab.link.pid_of(program), signal.SIGKILL)
                over.set()

        with StepWatch(lab.state().etcd[0], look):
            with contextlib.suppress(CliError):  # The leader may die before it answers.
                self.post(path, **body)
            assert over.wait(END_LIMIT_S)
        ended = end_of(self.cell, OperationView(id=begun[0]))
        print(f"{victim} in {step}: {ended.state} {ended.error and ended.error.detail}")
        return ended.state == "succeeded"

    def check(self, runs_here):
        """``runs_here`` is the name of the VM whose guest must run; None for the instance."""
        if runs_here is None:
            (instance_id,) = self.witness.instances()
            self.site.ebs.read_volume(instance_id, self.disk)
            with self.disk.open("rb") as disk:
                disk.seek(AT_MIB * MIB)
                found = hashlib.sha256(disk.read(MIB)).hexdigest()
        else:
            found = self.cell.booted(runs_here).run(CHECKSUM).split()[0]
        running = (len(self.witness.qemus()), len(self.witness.instances()))
        assert (found, running) == (self.expected, (0, 1) if runs_here is None else (1, 0))
        assert self.witness.both == []
        wait_until(self._is_all_noticed, "artifacts to be deleted or reported", limit_s=180)

    def _is_all_noticed(self):
        threading.Event().wait(0.5)
        left = self.site.ebs.artifacts()
        findings = self.cell.api.client.get(path_of("findings")).body.decode() if left else ""
        return all(artifact in findings for artifact in left)

    def reset(self):
        """Leave the original alone, and running."""
        cell = self.cell
        if HOME in cell.novacron("import", "ls", "-o", "name"):
            cell.novacron("import", "rm", HOME, "--yes")
        for vm in cell.api.vms():
            if vm.cloud is not None or vm.name == HOME:
                cell.novacron("vm", "rm", vm.name, "--yes")
        (original,) = cell.api.vms()
        if original.moved is not None:
            succeeded(end_of(cell, self.post(f"/vms/{original.id}/actions/migrate-back")))
            cell.novacron("vm", "start", WEB)

    def move_out(self):
        succeeded(end_of(self.cell, self.post(f"/vms/{WEB}/actions/migrate-to-cloud", **MOVE)))


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cloud")
    with moto_cell(directory) as (cell, site, witness):
        cell.create_from(make_boot_disk(directory / "disk", 64 * MIB), memory_mib=192)
        yield Trial(cell, site, witness, directory)


@pytest.fixture
def trial(lab):
    lab.site.proxy.requests.clear()
    lab.reset()
    lab.write()
    return lab


@victims
@pytest.mark.parametrize("step", MIGRATING.names)
def test_one_guest_runs_after_a_death_in_a_move(trial, step, victim):
    path = f"/vms/{WEB}/actions/migrate-to-cloud"
    has_moved = trial.struck("vm.cloud_migrate", step, victim, path, **MOVE)
    trial.check(None if has_moved else WEB)


@victims
@pytest.mark.parametrize("step", ["stop", "rest", "fetch", "use"])
def test_one_guest_runs_after_a_death_on_the_way_home(trial, step, victim):
    trial.move_out()
    trial.cell.copy_home(trial.cell.api.vm(WEB).cloud.instance)
    is_home = trial.struck("vm.import", step, victim, f"/imports/{HOME}/actions/start")
    trial.check(HOME if is_home else None)


@pytest.mark.parametrize("step", ["stop", "free"])
def test_one_guest_runs_after_the_leaders_death_in_a_return(trial, step):
    trial.move_out()
    is_back = trial.struck("vm.cloud_return", step, "leader", f"/vms/{WEB}/actions/migrate-back")
    trial.check(WEB if is_back else None)
