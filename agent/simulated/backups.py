"""Implements the port ``GuestBackups`` in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

from agent.hypervisor.backups import BackupSource, OpenDisks
from agent.hypervisor.disk_plan import WantedDisk, chain_of_disk
from agent.hypervisor.standbys import CHECKPOINT_PREFIX
from agent.simulated.fabric import OpenDisk
from agent.simulated.guest import active, check_generation
from agent.simulated.images import Call
from agent.simulated.node import OpenBackup, SimulatedNodeState
from shared.disk_stream.frames import DiskReader
from shared.disk_stream.simulated import SimulatedDisk
from shared.errors import DomainNotFound, HypervisorError
from shared.parts.attachments import PoolFile
from shared.text.units import GIB

NOT_MARKED = "it has no dirty bitmap: the disk is new, or QEMU was killed"


class SimulatedBackups:
    def __init__(self, state: SimulatedNodeState, call: Call) -> None:
        self._state = state
        self._call = call

    async def begin(self, source: BackupSource) -> OpenDisks:
        return await self._call("begin_backup", source.name, lambda: self._begin(source))

    @asynccontextmanager
    async def read(self, socket: str, disk: str) -> AsyncIterator[DiskReader]:
        open_disks = self._state.fabric.open_disks
        opened = open_disks.get(socket)

        def check_open() -> None:
            if opened is None or open_disks.get(socket) is not opened:
                raise HypervisorError(f"cannot read disk {disk!r}: the connection was lost")

        check_open()
        assert opened is not None, "it was checked"
        yield SimulatedDisk(opened.size, opened.blocks, check_open)

    async def check(self, name: str) -> None:
        def check() -> None:
            if name not in self._state.backups:
                raise HypervisorError("QEMU no longer offers the disks")

        await self._call("check_backup", name, check)

    async def end(self, name: str, keep: Collection[str] | None) -> None:
        def end() -> None:
            if keep is not None:
                self._delete_all_but(self._open_files(name), keep)
            self._state.end_backup(name)

        await self._call("end_backup", name, end)

    async def end_leftovers(self) -> None:
        def end() -> None:
            for name in list(self._state.backups):
                self._state.end_backup(name)

        await self._call("end_leftover_backups", "", end)

    def _begin(self, source: BackupSource) -> OpenDisks:
        state, storage = self._state, self._state.storage
        if source.name in state.backups:
            raise HypervisorError("another backup is under way")
        if source.generation and source.name in state.domains:
            state.domains[source.name].check_not_captured()
        elif not source.generation:
            state.end_capture(source.name)
        files = {d.name: file_of(state, source.name, source.generation, d) for d in source.disks}
        contents = [storage.content(file.pool, file.name) for file in files.values()]
        if any(source.checkpoint in each.checkpoints for each in contents):
            raise HypervisorError("this backup was already started")
        if source.checkpoint:
            self._delete_all_but(files.values(), {source.base, *source.keep})
        scratch = {disk: storage.key_of(file) for disk, file in files.items()}
        for file in files.values():
            storage.unlock(file)
        sizes = {disk.name: disk.size_gib * GIB for disk in source.disks}
        sockets, full, opened = {}, {}, {}
        for disk, file in files.items():
            checkpoints = storage.content(file.pool, file.name).checkpoints
            changed = checkpoints.get(source.base)
            if source.base and changed is None:
                full[disk] = NOT_MARKED
            marked = None if changed is None else frozenset(changed)
            socket = sockets[disk] = f"{state.address}/{source.name}/{disk}"
            opened[socket] = OpenDisk(storage.read(file), marked, sizes[disk])
            if source.checkpoint:
                checkpoints[source.checkpoint] = set()
        state.backups[source.name] = OpenBackup(
            source.generation, opened, tuple(files.values()), tuple(scratch.values())
        )
        state.fabric.open_disks |= opened
        guest = state.domains.get(source.name)
        quiesced = bool(source.generation) and guest is not None and guest.agent_answers
        return OpenDisks(sockets=sockets, full=full, quiesced=quiesced)

    def _open_files(self, name: str) -> Collection[PoolFile]:
        """Return the files of a domain's disks that a QEMU has open."""
        domain, backup = self._state.domains.get(name), self._state.backups.get(name)
        if domain is not None and domain.is_active():
            return domain.disks.values()
        return () if backup is None else backup.files

    def _delete_all_but(self, files: Collection[PoolFile], keep: Collection[str]) -> None:
        for file in files:
            checkpoints = self._state.storage.content(file.pool, file.name).checkpoints
            for name in checkpoints.keys() - set(keep):
                if not name.startswith(CHECKPOINT_PREFIX):
                    del checkpoints[name]


def file_of(state: SimulatedNodeState, name: str, generation: int, disk: WantedDisk) -> PoolFile:
    """Return the file that a domain's guest writes to, or would write to."""
    file = PoolFile(pool=disk.pool, name=disk.files[-1])
    if generation:
        domain = state.domains.get(name)
        if domain is None:
            raise DomainNotFound(f"this node has no domain {name!r}")
        check_generation(domain, generation)
        there = {state.storage.chain(each): each for each in active(domain).disks.values()}
        chain = chain_of_disk(disk, there)
        if not chain:
            raise HypervisorError(f"the guest does not have its disk {disk.name!r}")
        file = there[chain]
    elif state.run_of(name):
        raise HypervisorError("the VM has started meanwhile")
    if not state.storage.is_whole(file):
        raise HypervisorError(f"volume {file.name!r} or its backing file does not exist")
    return file
