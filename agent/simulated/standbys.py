"""Implements the port ``StandbyDisks`` in memory.

A captured file has no data until its capture is complete, and a bottom has only half of the new
data while a copy is merged into it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping

from agent.hypervisor.standbys import (
    CHECKPOINT_PREFIX,
    FOREIGN_CHECKPOINT_PREFIX,
    NO_BASE,
    CaptureProgress,
    CaptureSource,
    DiskNeed,
    checkpoint_of,
)
from agent.simulated import foreign
from agent.simulated.backups import NOT_MARKED, file_of
from agent.simulated.images import Call
from agent.simulated.node import OpenCapture, SimulatedNodeState
from shared.errors import HypervisorError, PoolAtWork
from shared.messages.standby_orders import CapturedDisk
from shared.parts.attachments import PoolFile
from shared.text.units import MIB

# What a block of a simulated disk counts for.
_BLOCK_BYTES = MIB


class SimulatedStandbys:
    def __init__(self, state: SimulatedNodeState, call: Call) -> None:
        self._state = state
        self._call = call

    @property
    def pools(self) -> Mapping[str, bool]:
        return {pool.name: pool.shared for pool in self._state.facts.pools}

    async def prepare_capture(self, source: CaptureSource) -> Mapping[str, DiskNeed]:
        return await self._call("prepare_capture", source.name, lambda: self._prepare(source))

    async def begin_capture(self, source: CaptureSource, files: tuple[CapturedDisk, ...]) -> None:
        await self._call("begin_capture", source.name, lambda: self._begin(source, files))

    async def capture_progress(self, source: CaptureSource) -> CaptureProgress:
        def read() -> CaptureProgress:
            storage, capture = self._state.storage, self._state.captures.get(source.name)
            if capture is None:
                raise HypervisorError("QEMU has not written all of the disks")
            total_bytes = sum(map(len, capture.blocks.values())) * _BLOCK_BYTES
            if asyncio.get_running_loop().time() < capture.done_at:
                return CaptureProgress(done_bytes=0, total_bytes=total_bytes)
            for file, blocks in capture.blocks.items():
                storage.content(file.pool, file.name).blocks = dict(blocks)
                storage.partial.pop((file.pool, file.name), None)
                storage.unflushed[file.pool, file.name] = None
            return CaptureProgress(
                done_bytes=total_bytes, total_bytes=total_bytes, is_complete=True
            )

        return await self._call("capture_progress", source.name, read)

    async def end_capture(self, name: str) -> None:
        await self._call("end_capture", name, lambda: self._state.end_capture(name))

    async def keep_checkpoints(
        self, name: str, copies: Collection[str], *, foreign: bool = False
    ) -> None:
        def keep() -> None:
            if self._state.run_of(name):
                files = self._state.domains[name].disks.values()
                self._delete_all_but(files, copies, foreign=foreign)

        await self._call("keep_checkpoints", name, keep)

    async def end_leftovers(self) -> None:
        def end() -> None:
            for name in list(self._state.captures):
                self._state.end_capture(name)
            self._state.storage.helpers.clear()

        await self._call("end_leftover_captures", "", end)

    async def free_bytes(self, pool: str) -> int:
        return await self._call("free_bytes", pool, lambda: self._state.free_bytes(pool))

    async def other_uses(self, files: Collection[PoolFile]) -> tuple[str, ...]:
        def find() -> tuple[str, ...]:
            state = self._state
            return tuple(
                foreign.files_in_use(state.domains.values(), state.storage, files, "").values()
            )

        return await self._call("other_uses", "", find)

    async def merge(self, pool: str, lower: str, upper: str, over: str) -> None:
        storage = self._state.storage

        def begin() -> None:
            chain = storage.chain(PoolFile(pool=pool, name=over))
            if chain[-3:] != (lower, upper, over) or not {*chain} <= storage.pool(pool).keys():
                raise HypervisorError(f"volume {upper!r} is not between {lower!r} and {over!r}")
            storage.unlock(PoolFile(pool=pool, name=upper))
            running = (domain for domain in self._state.domains.values() if domain.is_active())
            if any(lower in storage.chain(f) for each in running for f in each.disks.values()):
                raise HypervisorError(f"volume {lower!r} is locked by a guest")
            storage.pool(pool)[lower] = max(storage.pool(pool)[name] for name in (lower, upper))
            blocks = sorted(storage.content(pool, upper).blocks.items())
            storage.content(pool, lower).blocks |= dict(blocks[::2])

        def end() -> None:
            begin()
            storage.commit(pool, upper, lower)
            storage.over[pool, over] = lower
            self._state.fabric.merged[pool, upper] = None

        await self._call("begin_standby_merge", upper, begin)
        await asyncio.sleep(self._state.fabric.times.capture_s)
        await self._call("end_standby_merge", upper, end)

    async def end_merge(self, lower: PoolFile) -> None:
        await self._call("end_leftover_merge", lower.name, lambda: None)

    def _prepare(self, source: CaptureSource) -> dict[str, DiskNeed]:
        storage, files = self._state.storage, self._files(source)
        contents = {disk: storage.content(file.pool, file.name) for disk, file in files.items()}
        if any(checkpoint_of(source.copy) in each.checkpoints for each in contents.values()):
            raise HypervisorError("this capture was already started")
        self._delete_all_but(files.values(), (source.base,), foreign=source.foreign)
        needs = {}
        for disk, file in files.items():
            changed = contents[disk].checkpoints.get(checkpoint_of(source.base))
            why = NO_BASE if disk not in source.based else NOT_MARKED if changed is None else ""
            blocks = len(storage.read(file) if why else changed or ())
            needs[disk] = DiskNeed(needed_bytes=blocks * _BLOCK_BYTES, why_whole=why)
        return needs

    def _begin(self, source: CaptureSource, captured: tuple[CapturedDisk, ...]) -> None:
        state, storage, files = self._state, self._state.storage, self._files(source)
        written = {}
        for each in captured:
            file = files[each.disk]
            checkpoints, blocks = (
                storage.content(file.pool, file.name).checkpoints,
                storage.read(file),
            )
            if not each.why_whole:
                if checkpoint_of(source.base) not in checkpoints:
                    raise HypervisorError(f"the changes of disk {each.disk!r} are not marked")
                blocks = {n: blocks[n] for n in sorted(checkpoints[checkpoint_of(source.base)])}
            storage.create(each.file, storage.pool(file.pool)[file.name], storage.key_of(file))
            storage.partial[each.file.pool, each.file.name] = None
            written[each.file] = blocks
        for file in files.values():
            storage.content(file.pool, file.name).checkpoints[checkpoint_of(source.copy)] = set()
        done_at = asyncio.get_running_loop().time() + state.fabric.times.capture_s
        state.captures[source.name] = OpenCapture(source.generation, written, done_at)
        if source.generation:
            state.domains[source.name].captured_until = done_at

    def _files(self, source: CaptureSource) -> dict[str, PoolFile]:
        """Return the file of each disk that the guest writes to, if no other job works on them."""
        state = self._state
        files = {d.name: file_of(state, source.name, source.generation, d) for d in source.disks}
        domain = state.domains.get(source.name)
        if source.name in state.backups or (domain is not None and domain.migration is not None):
            raise HypervisorError("libvirt runs another job on the domain")
        if domain is not None and domain.copies:
            raise PoolAtWork("files of its disks are being merged or copied")
        return files

    def _delete_all_but(
        self, files: Iterable[PoolFile], copies: Collection[str], *, foreign: bool
    ) -> None:
        keep = {checkpoint_of(copy) for copy in copies}
        for file in files:
            checkpoints = self._state.storage.content(file.pool, file.name).checkpoints
            for name in checkpoints.keys() - keep:
                is_foreign = name.startswith(FOREIGN_CHECKPOINT_PREFIX)
                if name.startswith(CHECKPOINT_PREFIX) and is_foreign == foreign:
                    del checkpoints[name]
