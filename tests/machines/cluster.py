"""Resumes the cluster from the cache, and offers stories the operator's view of it.

The cluster has two nodes, of which `m1` also exports the pool `shared` by NFS.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import time
from pathlib import Path

from controlplane.cli.core.client import path_of
from controlplane.cli.core.context import ClientContext
from sdk.views.node import Inventory, NodeView
from sdk.views.vm import VmView
from shared.text.units import MIB
from tests.lab.api import LabApi
from tests.lab.commands import run
from tests.lab.containers.full_node import SHARED_POOL
from tests.lab.layout import REPOSITORY, STATE_DIR, LabError
from tests.lab.novacron import NOVACRON
from tests.machines.debian_root import ensure_debian
from tests.machines.emulator import CONTROL, NODES, TIMEOUT_FACTOR, Machine, wait_for
from tests.machines.guests import IMAGE_MIB, Guest, tiny_guest
from tests.machines.installation import container, ensure_cluster_disks
from tests.machines.journals import Journals
from tests.machines.slot import Slot
from tests.machines.snapshots import EXPORT, NFS_SERVER, SNAPSHOT, ensure_snapshots
from tests.machines.sources import copy_sources, copy_watchdog

IMAGE = "random"
TWO_DISKS = f"--image {IMAGE} --disk root=1 --disk data=1"
BACKUP_TARGET = "main"
# For a whole `cluster selftest`, or a run of the playbook.
COMMAND_LIMIT_S = 5_400.0

_ENDPOINT = f"https://{CONTROL.address}:8443"
_PKI = container(CONTROL).directory / "upper/etc/novacron/pki"
# Names the snapshots that run, while no story is in progress and the last one has left no trace.
_REUSABLE = STATE_DIR / "reusable"


def operator_environment(endpoint: str = _ENDPOINT, pki: Path = _PKI) -> dict[str, str]:
    """Return the environment in which `novacron` works on a cluster."""
    return {
        **os.environ,
        "PYTHONPATH": str(REPOSITORY),
        "NOVACRON_ENDPOINT": endpoint,
        "NOVACRON_CA": str(pki / "ca.crt"),
        "NOVACRON_TOKEN": (pki / "admin.token").read_text().strip(),
        "NOVACRON_TIMEOUT_FACTOR": str(TIMEOUT_FACTOR),
    }


class Operator:
    """The command and the API of a cluster whose ``nodes`` have ``pools`` pools each."""

    nodes: tuple[Machine, ...]
    pools: int

    def log_in(self, environ: dict[str, str]) -> None:
        self._environ = environ
        endpoint, token = environ["NOVACRON_ENDPOINT"], environ["NOVACRON_TOKEN"]
        ca = Path(environ["NOVACRON_CA"]).read_text()
        self.api = LabApi(ClientContext(endpoints=(endpoint,), ca=ca, token=token))

    def novacron(self, command: str) -> str:
        """Run `novacron` and return its output. Raises LabError."""
        outcome = self.attempt(command)
        if outcome.returncode != 0:
            raise LabError(f"novacron {command}: {outcome.stdout}{outcome.stderr}")
        return outcome.stdout

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        print(time.strftime("%X"), "novacron", command.partition(" npt_")[0], flush=True)
        return subprocess.run(
            (*NOVACRON, *shlex.split(command)),
            env=self._environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_LIMIT_S,
            check=False,
        )

    def guest(self, name: str) -> Guest:
        """Return a VM's guest, once that runs and its agent answers."""
        vm = self.wait_for_phase(name, "Running")
        (machine,) = (machine for machine in self.nodes if machine.name == vm.status.node_name)
        return Guest(machine, vm).wait_for_agent()

    def wait_for_phase(self, name: str, phase: str) -> VmView:
        wait_for(lambda: self.api.vm(name).status.phase == phase, f"{name} to be {phase}")
        return self.api.vm(name)

    def node(self, machine: Machine) -> NodeView:
        return self.api.client.get_as(NodeView, path_of("nodes", machine.name))

    def inventory(self, machine: Machine) -> Inventory:
        return self.node(machine).inventory or Inventory()

    def wait_for_node(self, machine: Machine) -> None:
        """Return once a node is ready, runs guests under KVM, and offers all pools."""
        boot_id = machine.run("cat /proc/sys/kernel/random/boot_id").strip()

        def is_ready() -> bool:
            node, inventory = self.node(machine), self.inventory(machine)
            if (node.state, node.boot_id) != ("ready", boot_id):
                return False
            if inventory.virtualization != "kvm":
                raise LabError(f"{machine.name} does not use KVM: {inventory.kvm}")
            return len(inventory.pools) == self.pools and not inventory.pool_faults

        wait_for(is_ready, f"{machine.name} to be ready")


class Cluster(Operator):
    """The cluster during one story. After ``start``, use it inside ``slot.entered()``."""

    nodes, pools = NODES, 2

    def __init__(self, slot: Slot, release: int, journals: Journals) -> None:
        self.slot = slot
        self.journals = journals
        self.debian = ensure_debian(release)
        self._disks = ensure_cluster_disks(self.debian)
        self.snapshots = ensure_snapshots(self.debian, self._disks)
        self._running = [CONTROL, *NODES]
        self._cleanups: list[str] = []

    def start(self) -> None:
        """Return once both nodes are ready, with this tree's sources."""
        is_reusable = self.slot.is_running and _REUSABLE.exists()
        is_reusable = is_reusable and _REUSABLE.read_text() == str(self.snapshots)
        if not is_reusable:
            self.slot.create(self._disks / "key")
        _REUSABLE.unlink(missing_ok=True)
        with self.slot.entered():
            if not is_reusable:
                self._resume()
            self._update()
            self.log_in(operator_environment())
            for machine in NODES:
                self.wait_for_node(machine)
            if not is_reusable:
                self._create_resources()

    def clean_up(self) -> None:
        """Delete what a story has made, so that the next one can use the same machines."""
        if self._has_lost_node:
            return
        if names := [vm.name for vm in self.api.vms()]:
            self.novacron(f"vm rm {' '.join(names)} --purge --yes")
        self.api.purge_deleted()
        for command in self._cleanups:
            self.novacron(command)

    def mark_reusable(self) -> None:
        if not self._has_lost_node:
            _REUSABLE.write_text(str(self.snapshots))

    def defer(self, command: str) -> None:
        """Have ``clean_up`` run a command, after it has deleted the VMs."""
        self._cleanups.append(command)

    def read_journals(self) -> None:
        for machine in self._running:
            self.journals.read(machine)

    def create_vm(self, name: str, machine: Machine, options: str) -> None:
        """Create a VM on a node, without tying it to that node."""
        (other,) = set(NODES) - {machine}
        self.novacron(f"node cordon {other.name}")
        self.novacron(f"vm create {name} {options}")
        self.novacron(f"node uncordon {other.name}")

    def create_guest(self, name: str, machine: Machine, options: str = "") -> Guest:
        """Create a VM with the tiny guest, and return that once it has booted."""
        self.create_vm(name, machine, f"{tiny_guest()} {options}")
        return self.guest(name)

    def lose_node(self, machine: Machine) -> None:
        """Cut a node's power, and confirm that it is off."""
        self.journals.read(machine)
        self._running.remove(machine)
        self.slot.link.stop(machine.name, grace_s=0.0)
        wait_for(lambda: self.node(machine).state == "silent", f"{machine.name} to be silent")
        self.novacron(f"node confirm-off {machine.name} --yes")

    @property
    def _has_lost_node(self) -> bool:
        return not set(NODES) <= set(self._running)

    def _resume(self) -> None:
        link, control = self.slot.link, container(CONTROL)
        for machine in NODES:
            shutil.copy(self.snapshots / machine.disk.name, machine.disk)
            machine.power_on(link, self.debian, "-loadvm", SNAPSHOT)
        control.prepare(self.debian / "root", ())
        run("cp", "-aT", str(self._disks / CONTROL.name), str(control.directory / "upper"))
        control.boot(link)
        control.wait_running(link)
        for machine in NODES:
            machine.wait_for_boot(link)
            wake(machine)
            # A boot on a busy host may have given up on it.
            machine.run("modprobe kvm_amd && udevadm trigger --settle --name-match=kvm")
            machine.run(f"mount -t nfs4 {NFS_SERVER.address}:{EXPORT} {SHARED_POOL}")

    def _update(self) -> None:
        """Restart the programs whose sources have changed, and start those that are stopped."""
        for machine in (CONTROL, *NODES):
            copy_watchdog(machine)
        verbs = {machine: "restart" if copy_sources(machine) else "start" for machine in NODES}
        if copy_sources(CONTROL):
            CONTROL.run("systemctl restart novacron-controlplane novacron-vault")
        for machine, verb in verbs.items():
            machine.run(f"systemctl {verb} --no-block novacron-agent")
        for machine in NODES:
            machine.run("systemctl start novacron-agent")

    def _create_resources(self) -> None:
        content = STATE_DIR / "image.raw"
        content.write_bytes(os.urandom(IMAGE_MIB * MIB))
        self.api.add_image(IMAGE, content)
        self.novacron(f"backup target create {BACKUP_TARGET} /srv/backups/{BACKUP_TARGET}")


def wake(machine: Machine) -> None:
    """Prepare a machine that has resumed from its snapshot."""
    machine.run(f"date --set=@{time.time():.3f}")
    # At fixed addresses, the emulator need not translate a program again for each run.
    machine.run("sysctl kernel.randomize_va_space=0")


def files_of(guest: Guest, pool: str = "default", machine: Machine | None = None) -> list[str]:
    """Return the names of a VM's files in a pool, by default on the guest's node."""
    directory = "/var/lib/libvirt/images" if pool == "default" else SHARED_POOL
    names = (machine or guest.machine).run(f"ls {directory}").split()
    return [name for name in names if guest.vm.id in name and name.endswith(".qcow2")]
