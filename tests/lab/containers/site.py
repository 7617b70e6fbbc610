"""A cluster on full nodes: its inventory, playbooks run on it, and the operator's command."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path
from types import TracebackType
from typing import Any

import msgspec
import psutil
import pytest
from msgspec import Struct

from shared.model import SCHEMA_LEVEL
from shared.version import VERSION
from tests import previous_release
from tests.lab.containers.full_node import SSH_OPTIONS, FullNode
from tests.lab.guests.guest_image import INITRD_NAME, KERNEL_NAME, ensure_guest_artefacts
from tests.lab.layout import LOG_DIR, REPOSITORY, STATE_DIR, LabError
from tests.lab.link import wait_until
from tests.release.kept import put_archives

# A site of five nodes on two cores, with a margin of several times.
PLAYBOOK_LIMIT_S = 2400.0
FORKS = 10
# Far longer than a cluster takes to come to rest on a busy machine.
REST_LIMIT_S = 180.0
# What a VM of the lab boots.
BOOT = f"--vcpus 1 --memory 192MiB --kernel {KERNEL_NAME} --initrd {INITRD_NAME}"
# Of machines in containers: their cgroups are read-only, and there is no AppArmor.
QEMU_SETTINGS: dict[str, object] = {
    "cgroup_controllers": [],
    "security_driver": "none",
    "namespaces": [],
    "stdio_handler": "file",
}
SETTINGS: dict[str, object] = {
    "agent_qemu_settings": QEMU_SETTINGS,
    "agent_labels": {"name": "{{ inventory_hostname }}"},
    "agent_pools": ["default", "shared"],
    "agent_shared_pools": ["shared"],
    "agent_cpus": 4,
    "agent_memory_mib": 2048,
}
OLD_GUEST = "old"
OLD_GUEST_XML = f"""
<domain type='qemu'>
  <name>{OLD_GUEST}</name><memory unit='MiB'>64</memory><vcpu>1</vcpu>
  <os><type arch='x86_64' machine='q35'>hvm</type></os>
</domain>
"""

_RECAP = re.compile(
    r"^(?P<name>\S+)\s+: ok=\d+\s+changed=(?P<changed>\d+)\s+unreachable=(?P<unreachable>\d+)"
    r"\s+failed=(?P<failed>\d+)",
    re.M,
)


class Outcome(Struct, frozen=True):
    """The result of a playbook; ``changed`` has the number of changed tasks of each node."""

    status: int
    text: str
    changed: dict[str, int]

    def checked(self) -> Outcome:
        """Return this if everything went well; raises LabError with what was said otherwise."""
        if self.status:
            raise LabError(f"the playbook ended with {self.status}:\n{self.text[-6_000:]}")
        return self


class Site:
    """``control`` are the machines with etcd and a replica; all ``nodes`` have an agent.

    ``version`` is the one that the inventory names, and ``settings`` are its other variables.
    """

    def __init__(
        self,
        nodes: tuple[FullNode, ...],
        control: tuple[FullNode, ...],
        archive_dir: Path,
        version: str = VERSION,
        settings: Mapping[str, object] = SETTINGS,
    ) -> None:
        self.nodes = nodes
        self.keeper = control[0]
        self.endpoints = [f"https://{node.address}:8443" for node in control]
        self._command = (
            f"NOVACRON_ENDPOINT={','.join(self.endpoints)} NOVACRON_CA=/etc/novacron/pki/ca.crt "
            "NOVACRON_TOKEN=$(cat /etc/novacron/pki/admin.token) "
            "/opt/novacron/current/controlplane/bin/novacron "
        )
        self._directory = STATE_DIR / "site"
        self._directory.mkdir(exist_ok=True)
        self._config = self._directory / "ansible.cfg"
        self._config.touch()
        self._link_collection()
        self.inventory = self._directory / "hosts.json"
        everyone: dict[str, dict[str, object]] = {
            node.name: {"novacron_address": node.address} for node in nodes
        }
        replicas = {node.name: {"novacron_address": node.address} for node in control}
        groups: dict[str, dict[str, Any]] = {
            "novacron_etcd": {"hosts": {node.name: {} for node in control}},
            "novacron_controlplane": {"hosts": replicas},
            "novacron_agents": {"hosts": everyone},
        }
        common = {
            "novacron_archive_dir": str(archive_dir),
            "ansible_host": "{{ novacron_address }}",
            "ansible_user": "root",
            "ansible_python_interpreter": "/usr/bin/python3",
            **settings,
        }
        self._groups, self._common, self._everyone = groups, common, everyone
        self.name_version(version)

    def name_version(self, version: str) -> None:
        """Write a version into the inventory, as an operator does after an upgrade."""
        common = {**self._common, "novacron_version": version}
        inventory = {"all": {"children": self._groups, "vars": common}}
        self.inventory.write_bytes(msgspec.json.format(msgspec.json.encode(inventory)))

    def set_for(self, node: FullNode, **variables: object) -> None:
        """Write variables of one node into the inventory."""
        self._everyone[node.name].update(variables)
        self.name_version(VERSION)

    def add_replica(self, node: FullNode) -> None:
        """Have the inventory give a machine a replica, without a member of etcd."""
        self._groups["novacron_controlplane"]["hosts"][node.name] = {}
        self.name_version(VERSION)

    def add_etcd_member(self, machine: FullNode) -> None:
        """Have the inventory give a machine a member of etcd, without a replica."""
        self._groups["novacron_etcd"]["hosts"][machine.name] = {"novacron_address": machine.address}
        self.name_version(VERSION)

    def add_arbiter(self, machine: FullNode) -> None:
        """Add the group `novacron_arbiters` to the inventory, with one machine that runs etcd."""
        place = {"novacron_address": machine.address}
        self._groups["novacron_arbiters"] = {"hosts": {machine.name: place}}
        self._groups["novacron_etcd"]["hosts"][machine.name] = {}
        self.name_version(VERSION)

    def monitor_on(self, node: FullNode) -> None:
        """Add the group `novacron_monitoring` to the inventory, with one machine."""
        self._groups["novacron_monitoring"] = {"hosts": {node.name: {}}}
        self.name_version(VERSION)

    def keep_backups_on(self, machine: FullNode, certificate: Path | None = None) -> None:
        """Add a vault to the inventory; the CAs' keys are kept there for a certificate's owner."""
        place = {"novacron_address": machine.address}
        self._groups["novacron_vaults"] = {"hosts": {machine.name: place}}
        if certificate is not None:
            self._common["novacron_backup_certificate"] = str(certificate)
        self.name_version(VERSION)

    def play(self, playbook: str, *options: str, limit_s: float = PLAYBOOK_LIMIT_S) -> Outcome:
        """Run a playbook of the collection, or a file, to its end or its failure."""
        process = self._started(playbook, options)
        text, _ = process.communicate(timeout=limit_s)
        return self._outcome(process.returncode, text)

    def play_for(self, seconds: float, playbook: str) -> Outcome:
        """Run a playbook and kill it, with all that it has started here, after so long."""
        process = self._started(playbook, ())
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(seconds)
        return self._killed(process)

    def play_until(self, task: str, playbook: str) -> Outcome:
        """Run a playbook, and kill it as it begins a task. Raises LabError if it never does."""
        process, lines = self._started(playbook, ()), []
        assert process.stdout is not None
        for line in process.stdout:
            lines.append(line)
            if line.startswith("TASK") and task in line:
                return self._killed(process, "".join(lines))
        raise LabError(
            f"the playbook has ended early: {self._killed(process, ''.join(lines)).text}"
        )

    def _killed(self, process: subprocess.Popen[str], before: str = "") -> Outcome:
        with contextlib.suppress(psutil.NoSuchProcess):  # it was quicker
            playing = psutil.Process(process.pid)
            # Its workers lead groups of their own.
            for each in (playing, *playing.children(recursive=True)):
                with contextlib.suppress(psutil.NoSuchProcess):
                    each.kill()
        text, _ = process.communicate()
        return self._outcome(process.returncode, before + text)

    def novacron(self, words: str) -> str:
        """Run the command on the first machine, as an operator would; raises LabError."""
        return self.keeper.run(self._command + words, limit_s=REST_LIMIT_S)

    def asked(self, words: str) -> Any:
        """Return what the command says as JSON."""
        return json.loads(self.novacron(f"{words} -o json"))

    def until_all_ready(self) -> None:
        """Return once every node is heard. Raises LabError."""
        wait_until(self._all_ready, "all nodes to be ready", limit_s=REST_LIMIT_S)

    def node_of(self, vm: str) -> FullNode:
        """Return where a VM is."""
        place = self.asked(f"vm show {vm}")["status"]["node"]
        name = self.asked(f"node show {place}")["name"]
        return next(node for node in self.nodes if node.name == name)

    def hand_out_artefacts(self) -> None:
        """Put the tiny guest where an operator would put images."""
        for node in self.nodes:
            self.put_artefacts(node)
            # It would notice within a minute.
            node.run("systemctl restart novacron-agent")
        self.until_all_ready()

    def put_artefacts(self, node: FullNode) -> None:
        artefacts, place = ensure_guest_artefacts(), Path("/var/lib/novacron/artefacts")
        node.run(f"mkdir -p {place}")
        for name in (KERNEL_NAME, INITRD_NAME):
            node.copy(artefacts / name, place / name)

    def _all_ready(self) -> bool:
        status = self.keeper.attempt(f"{self._command} cluster status -o json")
        ready = 0 if status.returncode else json.loads(status.stdout)["nodes"]["ready"]
        return bool(ready == len(self.nodes))

    def _started(self, playbook: str, options: tuple[str, ...]) -> subprocess.Popen[str]:
        return subprocess.Popen(
            self._words(playbook, options),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=self.environment(),
            cwd=self._directory,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )

    def _outcome(self, status: int, text: str) -> Outcome:
        with (LOG_DIR / "ansible.log").open("a") as log:
            log.write(text)
        changed = {found["name"]: int(found["changed"]) for found in _RECAP.finditer(text)}
        return Outcome(status, text, changed)

    def _words(self, playbook: str, options: tuple[str, ...]) -> list[str]:
        program = Path(sys.executable).with_name("ansible-playbook")
        name = playbook if "/" in playbook else f"novacron.cluster.{playbook}"
        return [str(program), "--inventory", str(self.inventory), name, *options]

    def environment(self) -> dict[str, str]:
        """Return the environment in which Ansible reaches the nodes."""
        return os.environ | {
            "ANSIBLE_COLLECTIONS_PATH": str(self._directory),
            "ANSIBLE_CONFIG": str(self._config),
            "ANSIBLE_FORKS": str(FORKS),
            "ANSIBLE_HOME": str(self._directory / "home"),
            "ANSIBLE_LOCALHOST_WARNING": "False",
            "ANSIBLE_NOCOLOR": "True",
            "ANSIBLE_PIPELINING": "True",
            "ANSIBLE_SSH_ARGS": f"{shlex.join(SSH_OPTIONS)} -o ControlMaster=auto "
            "-o ControlPersist=60s -o ServerAliveInterval=5 "
            f"-o ControlPath={self._directory}/%C",
            "LC_ALL": "C.UTF-8",
        }

    def _link_collection(self) -> None:
        place = self._directory / "ansible_collections" / "novacron"
        place.mkdir(parents=True, exist_ok=True)
        link = place / "cluster"
        if not link.is_symlink():
            link.symlink_to(REPOSITORY / "ansible")


def guests_of(node: FullNode) -> str:
    """Return the processes that run the node's guests, and since when."""
    return node.run("ps -C qemu-system-x86_64 -o pid=,lstart= || true").strip()


def start_old_guest(node: FullNode) -> None:
    """Have a guest run on a machine that NovaCron is not on yet, as somebody has made it."""
    lines = "".join(f"{key} = {json.dumps(value)}\n" for key, value in QEMU_SETTINGS.items())
    for place, text in (("/etc/libvirt/qemu.conf", lines), ("/root/old.xml", OLD_GUEST_XML)):
        node.run(f"echo {shlex.quote(text)} >>{place}")
    node.run("systemctl restart libvirtd && virsh define /root/old.xml")
    node.run(f"virsh start {OLD_GUEST}")


def build_both(directories: pytest.TempPathFactory) -> Path:
    """Return the directory of what the previous release and the present one are installed from."""
    dist, unpacked = directories.mktemp("dist"), directories.mktemp("previous")
    for source in (previous_release.unpack_unchanged(unpacked), REPOSITORY):
        put_archives(dist, source)
    return dist


def upgrade(site: Site, vm: str, directory: Path, *, and_back: bool = False) -> None:
    """Go from the previous release to this one, maybe back and there again, and finalize.

    Under guests and under a client that writes; raises LabError.
    """
    there = ("upgrade", VERSION)
    guests = {node.name: guests_of(node) for node in site.nodes}
    back = ("rollback", previous_release.VERSION)
    with ClientWrites(site, vm, directory) as writes:
        for playbook, version in (there, back, there) if and_back else (there,):
            began = time.monotonic()
            site.play(playbook, "-e", f"novacron_version={version}").checked()
            print(f"{playbook} of {len(site.nodes)} nodes: {time.monotonic() - began:.0f} s")
            status = site.asked("cluster status")
            assert {replica["version"] for replica in status["replicas"]} == {version}
            agents = site.asked("node ls")["items"]
            assert {n["inventory"]["versions"]["agent"] for n in agents} == {version}
            assert {node.name: guests_of(node) for node in site.nodes} == guests
        site.novacron("cluster finalize-upgrade")
    print(writes.account())
    site.name_version(VERSION)
    status = site.asked("cluster status")
    assert (status["schema_level"], status["upgrade_pending"]) == (SCHEMA_LEVEL, False)
    site.until_all_ready()
    assert {node.name: guests_of(node) for node in site.nodes} == guests


class ClientWrites:
    """A client that changes one VM's label again and again, and takes no answer but success.

    It is `writers.py`, which repeats what broke or what the API calls retryable, and nothing else.
    """

    def __init__(self, site: Site, vm: str, directory: Path) -> None:
        self._log = directory / "writes"
        ca = directory / "ca.crt"
        ca.write_text(site.keeper.run("cat /etc/novacron/pki/ca.crt"))
        self._order = {
            "urls": site.endpoints,
            "ca": str(ca),
            "token": site.keeper.run("cat /etc/novacron/pki/admin.token").strip(),
            "log": str(self._log),
            "vms": [vm],
        }

    def __enter__(self) -> ClientWrites:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.lab.scenarios.writers"],
            cwd=REPOSITORY,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(self._order) + "\n")
        self._process.stdin.flush()
        assert self._process.stdout.readline() == "ready\n"
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        status = self._process.poll()
        self._process.communicate(timeout=REST_LIMIT_S)
        if error is None and status is not None:
            raise LabError("the client was answered what no client should be: see its words above")

    def count(self) -> int:
        """Return how many writes were accepted."""
        return sum(each.status == HTTPStatus.OK for each in self._requests())

    def account(self) -> str:
        """Say how many writes were accepted, after how many requests, and how long one took."""
        first: dict[int, float] = {}
        took_s, answers = list[float](), Counter[str]()
        for each in self._requests():
            answers[each.code or str(each.status)] += 1
            began_s = first.setdefault(each.number, each.sent)
            if each.status == HTTPStatus.OK:
                took_s.append(each.got - began_s)
        assert took_s, "the client wrote nothing"
        return f"{len(took_s)} writes, the longest {max(took_s):.1f} s; answers: {dict(answers)}"

    def _requests(self) -> list[Request]:
        lines = self._log.read_text().splitlines()
        return [msgspec.json.decode(line, type=Request) for line in lines]


class Request(Struct, frozen=True, array_like=True):
    """A line of the log of `writers.py`."""

    writer: int
    number: int
    sent: float
    got: float
    status: int
    code: str
