"""A lab with two nodes and a vault, whose guests keep secrets in their TPMs."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from controlplane.cli.vm.state import node_of
from controlplane.store.keys import key_of
from shared.parts.tpm import tpm_digest
from shared.records.tpm import SavedFirmware, TpmState
from shared.runtime.codec import unpack
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.guest_image import INITRD_NAME, KERNEL_NAME
from tests.lab.guests.obeying_guest import CMDLINE, MEMORY_MIB, ObeyingGuest
from tests.lab.guests.tpm_guest import read_secret, state_file, store_secret
from tests.lab.layout import LOG_DIR, NODE_STATE_DIR, LabError
from tests.lab.link import wait_until
from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.observers.leaks import files_revealing, reveals
from tests.lab.scenarios.backup_cell import BackupCell

LIMIT_S = 150.0

_GUEST = (
    f"--vcpus 1 --memory {MEMORY_MIB}MiB --kernel {KERNEL_NAME} --initrd {INITRD_NAME} "
    f"--cmdline '{CMDLINE}' --hot-plug-ports 1"
)
_FOLDERS = (key_of(TpmState, ""), key_of(SavedFirmware, ""))
_LISTINGS = ("vm ls", "node ls", "op ls", "backup ls", "events", "audit ls")


class TpmCluster(BackupCell):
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

    def create_on_n1(self, name: str, pool: str = "default") -> str:
        """Create a VM with a TPM, without tying it to its node, and return its ID."""
        self.novacron("node cordon n2")
        self.novacron(f"vm create {name} --tpm --disk data=1@{pool} {_GUEST}")
        self.novacron("node uncordon n2")
        return self.api.vm(name).id

    def booted(self, name: str) -> ObeyingGuest:
        self.wait_running(name)
        guest = self.guest(name)
        guest.wait_for_agent()
        return guest

    def store(self, name: str) -> str:
        self.secrets.append(store_secret(self.booted(name)))
        return self.secrets[-1]

    def read(self, name: str) -> str | None:
        return read_secret(self.booted(name))

    def state_file(self, name: str) -> Path:
        vm = self.api.vm(name)
        return self.node_of(vm).inside(state_file(vm.id))

    def nodes_with_state(self, vm_id: str) -> list[str]:
        return [node.name for node in self.lab.nodes if node.inside(state_file(vm_id)).exists()]

    def wait_until_saved(self, name: str) -> float:
        """Return the seconds that it takes until etcd has the state that is on the VM's node."""
        started, file, vm_id = time.monotonic(), self.state_file(name), self.api.vm(name).id

        def is_saved() -> bool:
            digest = tpm_digest(file.read_bytes())
            record = self.records(vm_id)[key_of(TpmState, vm_id)]
            return unpack(record, TpmState).current.digest == digest

        wait_for(is_saved, f"the TPM state of {name} to be saved")
        return time.monotonic() - started

    def records(self, vm_id: str) -> dict[str, bytes]:
        """Return etcd's records of a VM's TPM, by key."""
        everything = json.dumps({"key": "AA==", "range_end": "AA=="})
        with contextlib.closing(http.client.HTTPConnection(self.lab.members[0].endpoint)) as etcd:
            etcd.request("POST", "/v3/kv/range", everything)
            pairs = json.load(etcd.getresponse())["kvs"]
        values = {base64.b64decode(pair["key"]).decode(): pair.get("value", "") for pair in pairs}
        return {
            key: base64.b64decode(value)
            for key, value in values.items()
            if key.startswith(_FOLDERS) and vm_id.encode() in base64.b64decode(value)
        }

    def take_backup(self, name: str) -> str:
        self.novacron(f"backup run {name} --target main")
        return self.backups(name)[0].id

    def lose_node(self, name: str) -> None:
        """Cut a node's power, and confirm that it is off."""
        self.lab.pull_plug(name)
        wait_for(
            lambda: any((node.name, node.state) == (name, "silent") for node in self.api.nodes()),
            f"{name} to be silent",
        )
        self.novacron(f"node confirm-off {name} --yes")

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


@contextlib.contextmanager
def tpm_cluster() -> Iterator[TpmCluster]:
    with Lab(LabPlan(nodes=2, vault=True, guest_agent=True)) as lab:
        cluster = TpmCluster(lab)
        with contextlib.closing(cluster.api):
            yield cluster
            cluster.require_no_leak()


def wait_for(holds: Callable[[], bool], what: str) -> None:
    def holds_after_a_pause() -> bool:
        time.sleep(0.3)
        return holds()

    wait_until(holds_after_a_pause, what, limit_s=LIMIT_S)
