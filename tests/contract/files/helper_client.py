"""Runs a real helper over disks that qemu-nbd exports, and speaks to a helper as the agent does."""

from __future__ import annotations

import asyncio
import contextlib
import json
import stat
import subprocess
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from agent.hypervisor.consoles import ConsoleEnd
from agent.hypervisor.file_helpers import FileHelpers
from agent.hypervisor.restores import Export
from shared.backup_files import frames
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess
from tests.lab.guests.container_artefacts import container_artefacts

_SILENCE_LIMIT_S = 600


@dataclass
class Answer:
    """``file_systems`` are by their paths, and ``contents`` by the names of their files."""

    file_systems: dict[str, dict[str, Any]] = field(default_factory=dict)
    entries: list[dict[str, Any]] = field(default_factory=list)
    contents: dict[str, bytearray] = field(default_factory=dict)
    end: dict[str, Any] = field(default_factory=dict)

    @property
    def names(self) -> list[str]:
        return [entry["name"] for entry in self.entries[1:]]

    def add(self, kind: bytes, payload: bytes) -> None:
        if kind == frames.DATA:
            self.contents[self.entries[-1]["name"]] += payload
            return
        fields = json.loads(payload)
        if kind == frames.FILE_SYSTEM:
            self.file_systems[f"{fields['disk']}/{fields['name']}"] = fields
        elif kind == frames.END:
            self.end = fields
        else:
            self.entries.append(fields)
            if stat.S_ISREG(fields["mode"]):
                self.contents[fields["name"]] = bytearray()

    def content(self, name: str = "") -> bytes:
        """Return a downloaded file with its holes."""
        assert self.end == {}
        (entry,) = (it for it in self.entries if it["name"] == name)
        whole, data = bytearray(entry["size"]), self.contents[name]
        for start, length in entry["extents"]:
            whole[start : start + length], data = data[:length], data[length:]
        assert not data
        return bytes(whole)


class Client:
    def __init__(self, ports: Sequence[ConsoleEnd]) -> None:
        self.ports = ports

    async def send(self, path: str, port: int = 0, **page: object) -> None:
        request = {"path": path.split("/") if path else [], **page}
        await self.ports[port].write(json.dumps(request).encode() + b"\n")

    async def get(self, path: str, port: int = 0) -> Answer:
        await self.send(path, port)
        return await answer_of(self.ports[port])

    async def list(self, path: str, after: str = "", limit: int = 1000) -> Answer:
        await self.send(path, after=after, limit=limit)
        return await answer_of(self.ports[0])


async def answer_of(port: ConsoleEnd, first_piece: bytes = b"") -> Answer:
    answer, decoder = Answer(), frames.Decoder()
    while not decoder.has_ended:
        async with asyncio.timeout(_SILENCE_LIMIT_S):
            piece, first_piece = first_piece or await port.read(), b""
        assert piece, "the helper runs"
        for kind, payload in decoder.feed(piece):
            answer.add(kind, bytes(payload))
    return answer


@dataclass
class Node:
    """``cut`` ends the first export."""

    helpers: FileHelpers
    exports: Sequence[Export]
    cut: Callable[[], object]
    count_helpers: Callable[[], int]

    @contextlib.asynccontextmanager
    async def helper(self) -> AsyncIterator[Client]:
        async with self.helpers.running(0, self.exports) as ports:
            assert [(await answer_of(port)).end for port in ports] == [{}] * frames.PORTS
            yield Client(ports)


@contextlib.asynccontextmanager
async def real_node(libvirtd: LibvirtProcess, disks: Sequence[Path]) -> AsyncIterator[Node]:
    """The exports would take writes, so that tests can see that a helper sends none."""
    settings = replace(libvirt_settings(libvirtd), artefact_dir=container_artefacts())
    async with libvirt_driver(settings) as driver, contextlib.AsyncExitStack() as stack:
        exports, servers = [], []
        for number, disk in enumerate(disks):
            socket = libvirtd.root / f"export-{number}.sock"
            socket.unlink(missing_ok=True)
            options = ("--persistent", "--format=raw", "--export-name=disk", f"--socket={socket}")
            server = await asyncio.to_thread(subprocess.Popen, ["qemu-nbd", *options, disk])
            servers.append(stack.enter_context(server))
            stack.callback(servers[-1].kill)
            while not socket.exists():
                assert servers[-1].poll() is None, "qemu-nbd runs"
                await asyncio.sleep(0.01)
            socket.chmod(0o666)
            exports.append(Export(str(socket), "disk"))
        yield Node(
            driver.file_helpers(),
            exports,
            servers[0].kill,
            lambda: len(libvirtd.virsh("list", "--all", "--name").split()),
        )


def ext4(disk: Path, size: str, files: dict[str, bytes], *options: str) -> Path:
    """Make a file system with some files, which needs no guest."""
    (tree := disk.with_suffix(".tree")).mkdir()
    for name, content in files.items():
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_bytes(content)
    command = ("mke2fs", "-qF", "-t", "ext4", "-b", "4096", *options, "-d", tree, disk, size)
    subprocess.run(command, check=True, capture_output=True)
    return disk
