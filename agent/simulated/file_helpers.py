"""Implements the port ``FileHelpers``: the helper's own code answers from sample file systems.

A file system exists in a temporary directory only while one answer is computed. The file
``BLOCKS_FILE`` has the simulated blocks of its disk, and so differs between backups.
"""

from __future__ import annotations

import asyncio
import json
import os
import tempfile
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from agent.browse.guest.files import Files, FileSystem
from agent.hypervisor.consoles import ConsoleEnd
from agent.hypervisor.restores import Export
from agent.simulated.node import SimulatedNodeState
from shared.backup_files import frames
from shared.errors import ArtefactMissing, HypervisorError, HypervisorUnavailable
from shared.parts.containers import HELPER_INITRD, KERNEL
from shared.text.units import GIB

BLOCKS_FILE = "srv/blocks.txt"
# By partition; 0 is each further disk. Text is the target of a symbolic link.
SAMPLES: dict[str, dict[str, bytes | str]] = {
    "0": {},
    "1": {"EFI/debian/grub.cfg": b"search --label root --set\nconfigfile /boot/grub/grub.cfg\n"},
    "2": {
        "etc/fstab": b"LABEL=root / ext4 defaults 0 1\nLABEL=EFI /boot/efi vfat umask=0077 0 2\n",
        "etc/os-release": "../usr/lib/os-release",
        "home/alice/notes.txt": b"Renew the certificate before March.\n",
        os.fsdecode(b"home/alice/caf\xe9.txt"): b"This name is in Latin-1.\n",
        "usr/lib/os-release": b'PRETTY_NAME="Debian GNU/Linux 12 (bookworm)"\nID=debian\n',
        "var/log/syslog": b"".join(b"app: request %05d is done\n" % n for n in range(12_000)),
    },
}
MODIFIED_AT_S = 1_767_225_600
_FIRST_DISK = (
    FileSystem(0, "1", GIB // 8, "vfat", "EFI"),
    FileSystem(0, "2", GIB // 2, "ext4", "root"),
    FileSystem(0, "3", GIB // 4, "crypto_LUKS", reason="it is encrypted with LUKS"),
)
# A helper boots in ``fetch_s`` of its fabric, and sends so many frames of data in that time.
_FRAMES_PER_BOOT = 20


def blocks_text(blocks: Mapping[int, int]) -> bytes:
    return b"".join(b"block %d: %d\n" % block for block in sorted(blocks.items()))


class SimulatedFileHelpers:
    def __init__(self, state: SimulatedNodeState) -> None:
        self._state = state

    @asynccontextmanager
    async def running(
        self, slot: int, disks: Sequence[Export]
    ) -> AsyncIterator[Sequence[ConsoleEnd]]:
        state = self._state
        if not state.libvirtd_runs:
            raise HypervisorUnavailable("libvirtd is unreachable")
        for artefact in (KERNEL, HELPER_INITRD):
            if artefact not in state.facts.artefacts:
                raise ArtefactMissing(f"this node has no artefact {artefact!r}")
        ports = [_Port(state, disks) for _ in range(frames.PORTS)]
        for disk in disks:
            state.fabric.read_export(disk.socket)
        guest = state.file_helpers[slot] = [disk.socket for disk in disks]
        try:
            await asyncio.sleep(state.fabric.times.fetch_s)
            yield ports
        finally:
            if state.file_helpers.get(slot) is guest:
                del state.file_helpers[slot]
            for port in ports:
                await port.close()


class _Port:
    def __init__(self, state: SimulatedNodeState, disks: Sequence[Export]) -> None:
        self._state, self._disks = state, disks
        self._unsent = deque([frames.json_frame(frames.END, {})])
        self._is_closed = False
        self._changed = asyncio.Event()

    async def read(self) -> bytes:
        while not self._unsent and not self._is_closed:
            self._changed.clear()
            await self._changed.wait()
        if self._unsent and self._unsent[0].startswith(frames.DATA):
            await asyncio.sleep(self._state.fabric.times.fetch_s / _FRAMES_PER_BOOT)
            try:
                self._blocks()
            except HypervisorError:
                self._end(frames.IO_ERROR)
        return b"" if self._is_closed or not self._state.libvirtd_runs else self._unsent.popleft()

    async def write(self, data: bytes) -> None:
        if request := data.strip():
            try:
                self._unsent.extend(_answer(self._blocks(), request))
            except HypervisorError:
                self._end(frames.IO_ERROR)
        elif len(self._unsent) > 1:
            self._end(frames.UNREADABLE)
        self._changed.set()

    async def close(self) -> None:
        self._is_closed = True
        self._changed.set()

    def _blocks(self) -> list[Mapping[int, int]]:
        return [self._state.fabric.read_export(disk.socket) for disk in self._disks]

    def _end(self, code: str) -> None:
        self._unsent = deque([frames.json_frame(frames.END, {"code": code})])


def _answer(disks: Sequence[Mapping[int, int]], request: bytes) -> list[bytes]:
    further = (FileSystem(disk, "0", GIB, "xfs", "data") for disk in range(1, len(disks)))
    with tempfile.TemporaryDirectory(prefix="novacron-files-") as root:

        def mount(found: FileSystem) -> bytes:
            own = {} if found.kind == "vfat" else {BLOCKS_FILE: blocks_text(disks[found.disk])}
            _write_tree(Path(root), {**SAMPLES[found.name], **own})
            return os.fsencode(root)

        files = Files((*_FIRST_DISK, *further), mount, lambda: lambda: None)
        return list(map(bytes, files.answer(**json.loads(request))))


def _write_tree(root: Path, contents: Mapping[str, bytes | str]) -> None:
    for name, content in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, str):
            (root / name).symlink_to(content)
        else:
            (root / name).write_bytes(content)
    for path in (root, *root.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
        os.utime(path, (MODIFIED_AT_S, MODIFIED_AT_S), follow_symlinks=False)
