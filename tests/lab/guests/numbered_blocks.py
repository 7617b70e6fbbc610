"""Has a guest of the lab write numbered blocks all the time, and finds those that are lost.

    blocks = NumberedBlocks(lab, vm.id)
    blocks.start(guest)         # again after each boot: it goes on behind the last block
    ...                         # move its disk, kill something
    blocks.check(guest)         # raises LabError unless it reads all that it was told are written

Each block is written once, and the next one to another cluster of the file, so no later write hides
a loss. The guest says a block's number on its console once the block is flushed; that outlives its
QEMU. With several disks, each block goes to one after the other.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path

from shared.text.units import MIB
from tests.lab.cluster import Lab
from tests.lab.commands import run
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS
from tests.lab.observers.audit import CONSOLE_POOL

# Behind what `ObeyingGuest.write` uses. There is room for 16,384 blocks: a quarter of an hour.
FIRST_MIB = 32
SIZE_MIB = 8
PERIOD_S = 0.05
WRITE_LIMIT_S = 60.0
_BLOCK_BYTES = 512
_PER_CLUSTER = 64 * 1024 // _BLOCK_BYTES
_CLUSTERS = SIZE_MIB * MIB // _BLOCK_BYTES // _PER_CLUSTER
_BLOCK = re.compile(r"block-(\d+)-")
_SAID = re.compile(rb"wrote-(\d+)-")

_WRITER = """
rm -f /stop-blocks; touch /writes-blocks; n={first}
while [ ! -e /stop-blocks ] && [ $n -lt {end} ]; do
    echo "block-$n-" >/block
    for disk in {disks}; do
        dd if=/block of=/dev/$disk bs={size} conv=notrunc,sync,fsync oflag=direct 2>/dev/null \
            seek=$(({begin} + n % {clusters} * {per_cluster} + n / {clusters})) || break 2
    done
    echo "wrote-$n-" >/dev/ttyS0
    n=$((n + 1)); usleep {period_us}
done
rm /writes-blocks
"""


class NumberedBlocks:
    """The blocks of one VM, on its ``disks`` as the guest names them."""

    def __init__(self, lab: Lab, vm_id: str, disks: tuple[str, ...] = ("vda",)) -> None:
        self._lab = lab
        self._vm_id = vm_id
        self._disks = disks
        self._written = 0
        self._skipped: dict[Path, int] = {}

    def start(self, guest: ObeyingGuest) -> None:
        """Return once the guest writes, behind the last block that all its disks have."""
        guest.wait_for_agent()
        self.stop(guest)
        first = min(self.count(guest, disk) for disk in self._disks) + 1
        script = _WRITER.format(
            first=first,
            end=_CLUSTERS * _PER_CLUSTER,
            disks=" ".join(self._disks),
            size=_BLOCK_BYTES,
            begin=FIRST_MIB * MIB // _BLOCK_BYTES,
            clusters=_CLUSTERS,
            per_cluster=_PER_CLUSTER,
            period_us=int(PERIOD_S * 1e6),
        )
        guest.start(script)
        self.wait_for_more()

    def stop(self, guest: ObeyingGuest) -> None:
        """Return once the guest writes no more."""
        guest.run("touch /stop-blocks; while [ -e /writes-blocks ]; do usleep 20000; done")

    def written(self) -> int:
        """Return the highest number that the guest has called written, on any node."""
        for log in self._logs():
            said = _SAID.findall(log.read_bytes()[self._skipped.get(log, 0) :])
            self._written = max([self._written, *map(int, said)])
        return self._written

    def forget(self) -> None:
        """Count anew from now on, since the VM has gone back to earlier disks."""
        self._skipped = {log: log.stat().st_size for log in self._logs()}
        self._written = 0

    def _logs(self) -> list[Path]:
        logs = (node.inside(POOLS[CONSOLE_POOL]) / f"{self._vm_id}.log" for node in self._lab.nodes)
        return [log for log in logs if log.exists()]

    def wait_for_more(self, count: int = 3) -> int:
        """Return the highest number, once the guest has written so many more. Raises LabError."""
        wanted = self.written() + count
        wait_until(lambda: self.written() >= wanted, "more blocks", limit_s=WRITE_LIMIT_S)
        return self.written()

    def check(self, guest: ObeyingGuest) -> None:
        """Raise LabError unless the guest reads every block that was written until now."""
        written = self.written()
        guest.wait_for_agent()
        for disk in self._disks:
            require_all(blocks_of(guest, disk), written, disk)

    @staticmethod
    def count(guest: ObeyingGuest, disk: str = "vda") -> int:
        """Return the highest number on a disk to which nothing writes, such as a clone's.

        Raises LabError if a lower one is missing.
        """
        found = blocks_of(guest, disk)
        require_all(found, max(found, default=0), disk)
        return max(found, default=0)


def blocks_of(guest: ObeyingGuest, disk: str = "vda") -> set[int]:
    """Return the numbers of the blocks that a guest reads from a disk, past its own cache."""
    read = f"dd if=/dev/{disk} bs=1M skip={FIRST_MIB} count={SIZE_MIB} iflag=direct 2>/dev/null"
    return set(map(int, _BLOCK.findall(guest.run(f"{read} | tr -d '\\000'"))))


def blocks_in(file: Path, scratch: Path, inside: tuple[str, ...] = ()) -> set[int]:
    """Return the numbers in a file that no guest uses; its backing files must be within reach.

    ``inside`` is a command that runs another one on the file's node.
    """
    part = scratch / "blocks"
    copy = (f"bs={MIB}", f"skip={FIRST_MIB}", f"count={FIRST_MIB + SIZE_MIB}")
    run(
        *inside,
        "qemu-img",
        "dd",
        "-U",
        "-f",
        "qcow2",
        "-O",
        "raw",
        *copy,
        f"if={file}",
        f"of={part}",
    )
    return set(map(int, _BLOCK.findall(part.read_bytes().decode("latin-1"))))


def require_all(found: Collection[int], last: int, where: str) -> None:
    """Raise LabError unless all numbers from 1 to ``last`` were found."""
    lost = [number for number in range(1, last + 1) if number not in found]
    if lost:
        raise LabError(f"{where} lacks {len(lost)} of {last} blocks, from {lost[0]} to {lost[-1]}")
