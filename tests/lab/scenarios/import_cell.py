"""A lab with a vault and an old host, whose guest writes numbered blocks; and who ran when."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec

from controlplane.cli.core.client import path_of
from sdk.views.imports import ImportView
from sdk.views.operation import OperationView
from tests.lab.guests.numbered_blocks import NumberedBlocks
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS, LightNode
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import CONSOLE_POOL
from tests.lab.scenarios.backup_cell import BackupCell, backup_cell
from tests.lab.scenarios.old_host import BRIDGE, UUID, OldHost

WEB = "web"
GONE_LIMIT_S = 120.0
_LOOK_S = 0.02


class OldBlocks(NumberedBlocks):
    """The blocks that the guest on the old host has written."""

    def __init__(self, cell: ImportCell, disks: tuple[str, ...] = ("vda",)) -> None:
        super().__init__(cell.lab, WEB, disks)
        self._log = cell.old.node.inside(POOLS[CONSOLE_POOL]) / f"{WEB}.log"

    def _logs(self) -> list[Path]:
        return [self._log]


class ImportCell:
    """``old`` is the source of that name. ``both`` is set once two QEMUs have had the VM's UUID."""

    def __init__(self, cell: BackupCell) -> None:
        self.lab, self.api, self.guest = cell.lab, cell.api, cell.guest
        self.novacron = Novacron(self.lab.state())
        self.old = OldHost(self.lab)
        self.novacron("network", "create", "office", "--bridge", BRIDGE)
        self.old.become_source(self.novacron, "old", "libvirt")
        self.both = threading.Event()
        self._ended = threading.Event()

    def copy(self) -> None:
        self.novacron("import", "copy", "old", WEB, "--network", f"{BRIDGE}=office")

    def act(self, action: str, **order: object) -> OperationView:
        """Ask for a start or the way back; it has only been accepted."""
        path = path_of("imports", WEB, "actions", action)
        return self.api.client.post(path, order).decode(OperationView)

    def shown(self, name: str = WEB) -> ImportView:
        said = self.novacron("import", "show", name, "-o", "json")
        return msgspec.json.decode(said, type=ImportView)

    def wait_until_empty(self) -> None:
        """Return once the cell has no VM, and its nodes no disk. Raises LabError."""
        pools = [node.inside(POOLS["default"]) for node in self.lab.nodes]
        wait_until(
            lambda: not self.api.vms() and not any(any(pool.iterdir()) for pool in pools),
            "the VM here and its files to be gone",
            limit_s=GONE_LIMIT_S,
        )

    @contextlib.contextmanager
    def watched(self) -> Iterator[None]:
        watcher = threading.Thread(target=self._watch, daemon=True)
        watcher.start()
        try:
            yield
        finally:
            self._ended.set()
            watcher.join()

    def _watch(self) -> None:
        while not self._ended.wait(_LOOK_S):
            # The old one is looked at twice, since it may have ended before the new one began.
            there = _qemus(self.old.node)
            if any(map(_qemus, self.lab.nodes)) and there & _qemus(self.old.node):
                self.both.set()


def _qemus(node: LightNode) -> set[str]:
    """Return the pids of the QEMUs on a node that have the imported VM's UUID."""
    found = set()
    for file in Path(node.directory, "run/libvirt/qemu").glob("*.pid"):
        with contextlib.suppress(OSError):
            pid = file.read_text().strip()
            if pid and UUID.encode() in Path("/proc", pid, "cmdline").read_bytes():
                found.add(pid)
    return found


@contextlib.contextmanager
def import_cell() -> Iterator[ImportCell]:
    """Build the lab for the length of the block."""
    with backup_cell(nodes=1) as cell:
        made = ImportCell(cell)
        with made.watched():
            yield made
