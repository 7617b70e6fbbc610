"""Follows the guests' console logs on all nodes, and passes their lines to the ledger."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Sequence
from pathlib import Path

from tests.lab.nodes import POOLS, LightNode
from tests.lab.observers.audit import CONSOLE_POOL
from tests.soak.ledger import Block, Ledger

_WROTE = re.compile(r"wrote ([0-9a-f]+) (\d+) ([0-9a-f]+) (\d+) \.")
_READ = re.compile(r"read ([0-9a-f]+) \.")
_COMPLAINT = re.compile(r"(lost|failed) ([0-9a-f]+) (-?\d+) \.")
_HEARD = re.compile(r"heard (\d+) \.")


class Consoles:
    def __init__(self, nodes: Sequence[LightNode], ledger: Ledger) -> None:
        self._nodes = nodes
        self._ledger = ledger
        self._offsets: dict[Path, int] = {}

    def read(self) -> None:
        """Read what is new. A log that is deleted meanwhile loses its last lines."""
        offsets = {}
        for node in self._nodes:
            for log in node.inside(POOLS[CONSOLE_POOL]).glob("vm-*.log"):
                with contextlib.suppress(FileNotFoundError), log.open("rb") as file:
                    offset = self._offsets.get(log, 0)
                    file.seek(offset if offset <= log.stat().st_size else 0)
                    *lines, rest = file.read().split(b"\n")
                    offsets[log] = file.tell() - len(rest)
                    for line in lines:
                        self._take(log.stem, node.name, line.decode(errors="replace").strip())
        self._offsets = offsets

    def _take(self, vm_id: str, node: str, line: str) -> None:
        if found := _WROTE.fullmatch(line):
            block, parent = (Block(int(found[i], 16), int(found[i + 1])) for i in (1, 3))
            self._ledger.wrote(vm_id, node, block, parent, time.time())
        elif found := _READ.fullmatch(line):
            self._ledger.read(vm_id, int(found[1], 16), time.time())
        elif found := _HEARD.fullmatch(line):
            self._ledger.heard(vm_id, int(found[1]), time.time())
        elif found := _COMPLAINT.search(line):
            text = f"lacks {found[3]} blocks" if found[1] == "lost" else f"got errno {found[3]}"
            self._ledger.complained(vm_id, int(found[2], 16), text)
        elif "Kernel panic" in line:
            self._ledger.panicked(vm_id, node)
