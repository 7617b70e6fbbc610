"""A lab with a vault that tests operate through the CLI, and search for leaked secrets."""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Callable

from controlplane.cli.vm.state import node_of
from tests.lab.cluster import Lab
from tests.lab.guests.guest_image import INITRD_NAME, KERNEL_NAME
from tests.lab.guests.obeying_guest import CMDLINE, MEMORY_MIB, ObeyingGuest
from tests.lab.layout import LOG_DIR, NODE_STATE_DIR, LabError
from tests.lab.link import wait_until
from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.observers.leaks import files_revealing, reveals
from tests.lab.scenarios.backup_cell import BackupCell

LIMIT_S = 150.0

GUEST_OPTIONS = (
    f"--vcpus 1 --memory {MEMORY_MIB}MiB --kernel {KERNEL_NAME} --initrd {INITRD_NAME} "
    f"--cmdline '{CMDLINE}' --hot-plug-ports 1"
)
_LISTINGS = ("vm ls", "node ls", "op ls", "backup ls", "events", "audit ls")


class CliCluster(BackupCell):
    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.secrets: list[str] = []
        self._environ = Novacron(lab.state()).environ

    def novacron(self, command: str, *, check: bool = True) -> str:
        """Run a command and return both its streams, which must reveal no secret."""
        print(time.strftime("%X"), "novacron", command, flush=True)
        outcome = subprocess.run(
            (*NOVACRON, *shlex.split(command)),
            env=self._environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=LIMIT_S,
            check=False,
        )
        output = outcome.stdout + outcome.stderr
        assert not reveals(output, self.secrets), command
        if check and outcome.returncode != 0:
            raise LabError(f"novacron {command}: {output.decode()}")
        return output.decode()

    def booted(self, name: str) -> ObeyingGuest:
        self.wait_running(name)
        guest = self.guest(name)
        guest.wait_for_agent()
        return guest

    def take_backup(self, name: str) -> str:
        self.novacron(f"backup run {name} --target main")
        return self.backups(name)[0].id

    def lose_node(self, name: str) -> None:
        """Cut a node's power, and confirm that it is off."""
        self.lab.pull_plug(name)
        self.wait_until_silent(name)
        self.novacron(f"node confirm-off {name} --yes")

    def wait_until_silent(self, name: str) -> None:
        wait_for(
            lambda: any((node.name, node.state) == (name, "silent") for node in self.api.nodes()),
            f"{name} to be silent",
        )

    def wait_on(self, name: str, node: str) -> None:
        wait_for(lambda: node_of(self.api.vm(name)) == node, f"{name} to be on {node}")

    def require_no_leak(self) -> None:
        """Search answers, logs, etcd's history, and the files of replica, vault and agents."""
        for command in (*_LISTINGS, *(f"vm show {vm.name}" for vm in self.api.vms())):
            self.novacron(f"{command} -o json")
        lab = self.lab
        directories = [LOG_DIR, lab.members[0].directory, lab.replicas[0].directory]
        directories += [lab.vault.directory / "state", lab.vault.targets]
        for node in lab.nodes:
            directories += [node.inside(NODE_STATE_DIR), *node.directory.glob("var-log-*")]
        assert files_revealing(directories, self.secrets) == []


def wait_for(holds: Callable[[], bool], what: str) -> None:
    def holds_after_a_pause() -> bool:
        time.sleep(0.3)
        return holds()

    wait_until(holds_after_a_pause, what, limit_s=LIMIT_S)
