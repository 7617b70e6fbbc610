"""Writes to guests' disks, and reads those that are open for a backup, block by block.

Both worlds show a disk as a map from the numbers of its written blocks to their content.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from agent.hypervisor.backups import OpenDisks
from agent.simulated.node import SimulatedNodeState
from shared.disk_stream.simulated import cluster_of
from tests.contract.hypervisor_worlds import LibvirtWorld, SimulatedWorld, World
from tests.contract.libvirt_process import LibvirtProcess

BLOCK_BYTES = 64 * 1024
_DEVICE = "/machine/peripheral/virtio-disk{}/virtio-backend"


class DiskAccess(Protocol):
    def write(self, name: str, target: str, block: int, content: int, blocks: int = 1) -> None:
        """Write blocks of a running guest's disk, as the guest would."""
        ...

    def read(self, opened: OpenDisks, disk: str) -> dict[int, int]: ...

    def marked(self, opened: OpenDisks, disk: str) -> set[int] | None:
        """Return the blocks that are marked as changed; None if nothing marks them."""
        ...

    def cluster_of(self, content: int) -> bytes:
        """Return the bytes of a written block."""
        ...


class SimulatedAccess:
    cluster_of = staticmethod(cluster_of)

    def __init__(self, state: SimulatedNodeState) -> None:
        self._state = state

    def write(self, name: str, target: str, block: int, content: int, blocks: int = 1) -> None:
        for number in range(block, block + blocks):
            self._state.storage.write(self._state.domains[name].disks[target], number, content)

    def read(self, opened: OpenDisks, disk: str) -> dict[int, int]:
        return dict(self._state.fabric.open_disks[opened.sockets[disk]].blocks)

    def marked(self, opened: OpenDisks, disk: str) -> set[int] | None:
        marked = self._state.fabric.open_disks[opened.sockets[disk]].marked
        return None if marked is None else set(marked)


class LibvirtAccess:
    def __init__(self, process: LibvirtProcess) -> None:
        self._process = process

    def cluster_of(self, content: int) -> bytes:
        return bytes([content]) * BLOCK_BYTES

    def write(self, name: str, target: str, block: int, content: int, blocks: int = 1) -> None:
        device = _DEVICE.format(ord(target[-1]) - ord("a"))
        offset = block * BLOCK_BYTES
        command = f'qemu-io -d {device} "write -P {content} {offset} {blocks * BLOCK_BYTES}"'
        self._process.virsh("qemu-monitor-command", "--hmp", name, command)

    def read(self, opened: OpenDisks, disk: str) -> dict[int, int]:
        raw = self._process.root / "read"
        url = f"nbd+unix:///{disk}?socket={opened.sockets[disk]}"
        subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", "raw", url, raw], check=True)
        found = dict(written_blocks(raw))
        raw.unlink()
        return found

    def marked(self, opened: OpenDisks, disk: str) -> set[int] | None:
        options = (
            f"driver=nbd,export={disk},server.type=unix,server.path={opened.sockets[disk]},"
            "x-dirty-bitmap=qemu:dirty-bitmap:dirty"
        )
        command = ("qemu-img", "map", "--output=json", "--image-opts", options)
        mapped = subprocess.run(command, capture_output=True, check=False)
        if mapped.returncode:
            assert b"dirty-bitmap" in mapped.stderr, mapped.stderr
            return None
        # With that option, QEMU reports changed parts as if they had no data.
        return {
            block
            for part in json.loads(mapped.stdout)
            if not part["data"]
            for block in range(
                part["start"] // BLOCK_BYTES, (part["start"] + part["length"]) // BLOCK_BYTES
            )
        }


def disk_access(world: World) -> DiskAccess:
    if isinstance(world, SimulatedWorld):
        return SimulatedAccess(world.state)
    assert isinstance(world, LibvirtWorld), "there are two worlds"
    return LibvirtAccess(world.process)


def written_blocks(raw: Path) -> Iterator[tuple[int, int]]:
    with raw.open("rb") as file:
        size, offset = raw.stat().st_size, 0
        while offset < size:
            try:
                offset = os.lseek(file.fileno(), offset, os.SEEK_DATA)
            except OSError:
                return  # only holes are left
            offset -= offset % BLOCK_BYTES
            data = os.pread(file.fileno(), BLOCK_BYTES, offset)
            is_whole = data == data[:1] * BLOCK_BYTES
            assert is_whole, f"block {offset // BLOCK_BYTES} is not uniform: {Counter(data)}"
            if data[0]:
                yield offset // BLOCK_BYTES, data[0]
            offset += BLOCK_BYTES
