"""Finds what a cluster leaves behind or accumulates: files, processes, leases, memory, errors."""

from __future__ import annotations

import collections
import contextlib
import json
import re
import time
from collections.abc import Iterator
from pathlib import Path

from agent.hypervisor.pools import MARKER
from agent.hypervisor.standbys import CAPTURE_PREFIX
from agent.standby.staged_files import ABANDONED_AFTER_S
from tests.lab import ovn_node, state
from tests.lab.commands import run
from tests.lab.layout import LOG_DIR
from tests.lab.nodes import POOLS as DIRECTORIES
from tests.lab.nodes import LightNode
from tests.lab.observers.audit import CONSOLE_POOL, virsh
from tests.soak.cell import GROUP, LOCAL, POOLS, SHARED, Cell
from tests.soak.rest import delete_loose_volumes

# Against the end of the first round. Features load their modules at their first use.
MEMORY_FACTOR, DESCRIPTORS_MORE, THREADS_MORE = 2.0, 100, 40
# Each start of an agent begins its wait again.
SPARED_S = 3 * ABANDONED_AFTER_S
# On the lines that follow, or in a line of JSON.
TRACEBACK = r"(?m)^.*Traceback \(most.*(\n( .*\n)+.{0,300})?"


class Leftovers:
    """To be created before the first VM."""

    def __init__(self, cell: Cell) -> None:
        self._cell, self._lab = cell, cell.lab
        self._idle = {node.name: _processes(node) for node in self._lab.nodes}
        self._first_seen: dict[str, float] = {}
        self._first_usage: dict[str, tuple[int, int, int]] = {}
        self._tracebacks: list[str] = []

    def check_at_rest(self) -> None:
        """Raises Failed."""
        self._cell.require(self._orphans, limit_s=ABANDONED_AFTER_S + 60)
        self._note_tracebacks()
        usages = self._usages()
        self._cell.history.note(f"MiB, descriptors and threads: {usages}")
        for kind, usage in usages.items():
            mib, descriptors, threads = self._first_usage.setdefault(kind, usage)
            limits = (mib * MEMORY_FACTOR, descriptors + DESCRIPTORS_MORE, threads + THREADS_MORE)
            if any(value > limit for value, limit in zip(usage, limits, strict=True)):
                self._cell.history.fail(f"the {kind} grows: {usage}, over the limits {limits}")

    def check_empty(self) -> None:
        """Delete all VMs and volumes, after which the nodes must be as before. Raises Failed."""
        cell, api = self._cell, self._cell.api
        logs = {(vm.status.node_name, f"{vm.id}.log") for vm in cell.vms()}
        api.vm_groups.delete(GROUP)
        for vm in cell.vms():
            if not vm.vm_group:
                api.vms.delete(vm.id, purge=True, wait=False)
        cell.require(lambda: [f"{vm.name} is not deleted" for vm in cell.vms()])
        delete_loose_volumes(cell)
        for deleted in (api.deleted_vms, api.deleted_volumes):
            for item in deleted.list():
                deleted.purge(item.id)
        cell.require(lambda: self._remains(logs), limit_s=ABANDONED_AFTER_S + 60)
        self._note_tracebacks()
        if self._tracebacks:
            cell.history.fail("\n".join(self._tracebacks))

    def _note_tracebacks(self) -> None:
        """They fail a run only at its end, so that it can find worse meanwhile."""
        for log in LOG_DIR.glob("*.log"):
            for found in re.finditer(TRACEBACK, log.read_text("latin-1")):
                text = f"{log.name} has an unexpected error: {found[0]}"
                if text not in self._tracebacks:
                    self._tracebacks.append(text)
                    self._cell.history.note(text)

    def _orphans(self) -> list[str]:
        return [
            f"{file.name} is an orphan in {pool} {file.node}"
            for pool in POOLS
            for file in self._cell.api.pools.get_contents(pool).orphans
            if file.name not in self._cell.retained and not self._is_spared(file.name)
        ]

    def _is_spared(self, name: str) -> bool:
        """A new agent keeps an earlier one's captures for a while, so the run need not wait."""
        first_seen = self._first_seen.setdefault(name, time.monotonic())
        return name.startswith(CAPTURE_PREFIX) and time.monotonic() < first_seen + SPARED_S

    def _usages(self) -> dict[str, tuple[int, int, int]]:
        """Return the highest figures among the processes of each kind."""
        lab = self._lab
        programs = {
            "agent": [state.agent_program(node.name) for node in lab.nodes],
            "libvirtd": [state.libvirtd_program(node.name) for node in lab.nodes],
            "replica": [replica.name for replica in lab.replicas],
            "vault": [lab.vault.name],
        }
        return {
            kind: tuple(map(max, zip(*(_usage(lab.link.pid_of(n)) for n in names), strict=True)))
            for kind, names in programs.items()
        }

    def _remains(self, logs: set[tuple[str, str]]) -> list[str]:
        """Only these console logs count, by node: the leader finds older ones once an hour."""
        files = [name for name in self._cell.ceph.images() if ".qcow2" in name]
        found, retained = [], set(self._cell.retained)
        for node in self._lab.nodes:
            link = self._lab.link
            root = f"/proc/{link.pid_of(state.anchor_program(node.name))}/root"
            for pool in (LOCAL, SHARED, CONSOLE_POOL):
                paths = list(Path(root + DIRECTORIES[pool]).iterdir())
                files += (
                    p.name for p in paths if p.suffix != ".log" or (node.name, p.name) in logs
                )
                for path in (path for path in paths if path.name in self._cell.retained):
                    retained.update(_backing_files(path))
            ports = ovn_node.vsctl(node, "list-ports", "br-int").split()
            descriptors = Path(f"/proc/{link.pid_of(state.virtlockd_program(node.name))}/fd")
            kinds = {
                "domains": virsh(node, "list", "--all", "--name").split(),
                "ports": [port for port in ports if port.startswith("nctap")],
                "leases": [
                    path for fd in descriptors.iterdir() if ".qcow2" in (path := str(fd.resolve()))
                ],
                "processes": list(_processes(node) - self._idle[node.name]),
            }
            found += (f"{node.name} has the {kind} {left}" for kind, left in kinds.items() if left)
        unexpected = set(files) - retained - {MARKER, "lost+found"}
        return found + [f"{name} is left in a pool" for name in sorted(unexpected)]


def _backing_files(path: Path) -> Iterator[str]:
    """Yield the names of the files below a qcow2 file in its directory, which it keeps alive."""
    while path.suffix == ".qcow2" and path.exists():
        info = json.loads(run("qemu-img", "info", "--force-share", "--output=json", str(path)))
        if "backing-filename" not in info:
            return
        path = path.with_name(Path(info["backing-filename"]).name)
        yield path.name


def _processes(node: LightNode) -> collections.Counter[str]:
    names = collections.Counter[str]()
    for process in node.processes():
        with contextlib.suppress(OSError):
            names[Path(f"/proc/{process.pid}/comm").read_text().strip()] += 1
    return names


def _usage(pid: int) -> tuple[int, int, int]:
    process = Path(f"/proc/{pid}")
    kib = re.search(r"VmRSS:\s+(\d+)", (process / "status").read_text())[1]
    descriptors, threads = (len(list((process / part).iterdir())) for part in ("fd", "task"))
    return int(kib) // 1024, descriptors, threads
