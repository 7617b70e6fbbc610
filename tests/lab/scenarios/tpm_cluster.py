"""A lab with two nodes and a vault, whose guests keep secrets in their TPMs."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import time
from collections.abc import Iterator
from pathlib import Path

from controlplane.store.keys import key_of
from shared.parts.tpm import tpm_digest
from shared.records.tpm import SavedFirmware, TpmState
from shared.runtime.codec import unpack
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.tpm_guest import read_secret, state_file, store_secret
from tests.lab.scenarios.cli_cluster import GUEST_OPTIONS, CliCluster, wait_for

_FOLDERS = (key_of(TpmState, ""), key_of(SavedFirmware, ""))


class TpmCluster(CliCluster):
    def create_on_n1(self, name: str, pool: str = "default") -> str:
        """Create a VM with a TPM, without tying it to its node, and return its ID."""
        self.novacron("node cordon n2")
        self.novacron(f"vm create {name} --tpm --disk data=1@{pool} {GUEST_OPTIONS}")
        self.novacron("node uncordon n2")
        return self.api.vm(name).id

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


@contextlib.contextmanager
def tpm_cluster() -> Iterator[TpmCluster]:
    with Lab(LabPlan(nodes=2, vault=True, guest_agent=True)) as lab:
        cluster = TpmCluster(lab)
        with contextlib.closing(cluster.api):
            yield cluster
            cluster.require_no_leak()
