"""A lab with a vault, and what tests of backups ask of it through the API."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from controlplane.cli.core.client import path_of
from controlplane.cli.vm.state import node_of
from sdk.views.operation import OperationView
from sdk.views.vm import VmView
from shared.model import DiskSpec
from shared.parts.spec_parts import DiskSource
from shared.records.backups import BackupMode
from tests.lab.cluster import Lab, LabPlan
from tests.lab.faults.fault_injection import qemu_pid
from tests.lab.guests.obeying_guest import DISK, ObeyingGuest, obeying_vm
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS, LightNode

TARGET = "main"
RUNNING_LIMIT_S = 90.0


class BackupSeen(Struct, frozen=True, kw_only=True):
    """The part of a backup that tests look at."""

    id: str
    vm: str
    target_name: str
    mode: BackupMode
    why_full: str
    quiesced: bool
    read_bytes: int
    kept_bytes: int


class BackupCell:
    """One lab with a vault and the target ``main``; ``passphrase`` is that target's."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.api = lab.api()
        self.passphrase = self.make_target(TARGET, lab.vault.targets / TARGET)
        self._names = itertools.count()

    def new_name(self) -> str:
        """Return a name that nothing has yet."""
        return f"check-{next(self._names)}"

    def make_target(self, name: str, place: Path) -> str:
        """Create a target in a directory of the vault, and return its passphrase."""
        body = {"name": name, "vault": self.lab.vault.name, "url": str(place)}
        answer = self.api.client.post(path_of("backup-targets"), body)
        made: dict[str, str] = msgspec.json.decode(answer.body)
        return made["passphrase"]

    def create(self, name: str, content: Path | None = None) -> VmView:
        """Create a VM whose guest obeys, and return it once it does.

        ``content`` is what its disk has at first.
        """
        disk = DiskSpec(name=DISK, size_gib=1)
        if content is not None:
            self.api.add_image(name, content)
            disk = replace(disk, source=DiskSource(image=name, copy=True))
        succeeded(self.api.wait(self.api.create_vm(obeying_vm(name, disk))))
        self.guest(name).wait_for_agent()
        return self.api.vm(name)

    def guest(self, name: str) -> ObeyingGuest:
        vm = self.api.vm(name)
        return ObeyingGuest(self.node_of(vm), vm.id)

    def node_of(self, vm: VmView) -> LightNode:
        return self.lab.node(node_of(vm))

    def ask_backup(self, name: str, target: str = TARGET) -> OperationView:
        """Ask for a backup; it has only been accepted."""
        return self.api.act(name, "backup", {"target": target})

    def back_up(self, name: str, target: str = TARGET) -> BackupSeen:
        """Make a backup and return it. Raises LabError."""
        succeeded(self.api.wait(self.ask_backup(name, target)))
        return self.backups(name)[0]

    def backups(self, name: str) -> list[BackupSeen]:
        """Return a VM's backups, newest first."""
        listing = self.api.client.collect(path_of("backups"), (("vm", name),))
        return [msgspec.json.decode(item, type=BackupSeen) for item in listing.items]

    def restore(self, backup: BackupSeen, **order: object) -> OperationView:
        """Restore a backup, and return the operation once it has succeeded. Raises LabError."""
        path = path_of("backups", backup.id, "actions", "restore")
        asked = self.api.client.post(path, order).decode(OperationView)
        return succeeded(self.api.wait(asked))

    def file_of(self, name: str, volume: str) -> Path:
        """Return a volume's file in the pool of a node, by the name that records give it."""
        found = [
            file
            for node in self.lab.nodes
            for file in node.inside(POOLS["default"]).glob(f"{volume}*.qcow2")
        ]
        if len(found) != 1:
            raise LabError(f"{name} has {len(found)} files: {found}")
        return found[0]

    def wait_for_another_guest(self, name: str, before: int) -> None:
        """Return once a VM runs with another QEMU than that of a pid. Raises LabError."""

        def runs() -> bool:
            vm = self.api.vm(name)
            try:
                return qemu_pid(self.node_of(vm), vm.id) != before
            except FileNotFoundError:
                return False

        wait_until(runs, f"{name} to run again", limit_s=RUNNING_LIMIT_S)
        self.wait_running(name)

    def wait_running(self, name: str) -> None:
        """Return once a VM runs. Raises LabError."""
        wait_until(
            lambda: self.api.vm(name).status.phase == "Running",
            f"{name} to run",
            limit_s=RUNNING_LIMIT_S,
        )


@contextlib.contextmanager
def backup_cell(nodes: int = 2) -> Iterator[BackupCell]:
    """Build a lab with a vault for the length of the block."""
    with Lab(LabPlan(nodes=nodes, vault=True, guest_agent=True)) as lab:
        cell = BackupCell(lab)
        with contextlib.closing(cell.api):
            yield cell


def succeeded(operation: OperationView) -> OperationView:
    """Return an operation that has succeeded; raises LabError for any other."""
    if operation.state != "succeeded":
        raise LabError(f"{operation.kind} ended {operation.state}: {operation.error}")
    return operation
