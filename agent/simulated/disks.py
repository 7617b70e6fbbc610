"""Implements the port ``GuestDisks`` in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from copy import deepcopy
from functools import partial
from itertools import pairwise

from msgspec.structs import replace

from agent.hypervisor.definitions import DefinedDisk, Definition, Definitions, DiskLayer
from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.disk_plan import (
    WHOLE_COPY,
    AttachedDisk,
    CopyMode,
    DiskCopy,
    Merge,
    PoolVolumes,
    SkippedFile,
    WantedDisk,
)
from agent.hypervisor.disks import NO_FREE_PORT, PAUSED, OnProgress
from agent.simulated.fabric import SimulatedFabric
from agent.simulated.guest import FOREIGN_SPEC, SimulatedDomain, active, check_generation
from agent.simulated.images import Call
from agent.simulated.storage import SimulatedStorage
from shared.derived.ceph_images import image_of_volume
from shared.derived.vm_properties import change_of_file
from shared.errors import (
    DiskLocked,
    DiskMissing,
    DomainNotFound,
    HypervisorError,
    HypervisorUnavailable,
)
from shared.messages.file_orders import FileCopy
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import IoLimits
from shared.text.units import GIB, MIB

# libvirt refuses these calls while a backup job has the disks.
_DISK_JOBS = ("detach_disk", "switch_to_overlays", "resize_disk", "merge_files", "begin_copy")
_PROGRESS_PERIOD_S = 5.0


class SimulatedDisks:
    """``domains`` are the node's, by name; ``address`` is the node's in the ``fabric``."""

    def __init__(
        self,
        domains: Mapping[str, SimulatedDomain],
        storage: SimulatedStorage,
        fabric: SimulatedFabric,
        address: str,
        call: Call,
    ) -> None:
        self._domains = domains
        self._storage = storage
        self._fabric = fabric
        self._address = address
        self._call = call

    async def attached(self, name: str, generation: int) -> tuple[AttachedDisk, ...]:
        def read() -> tuple[AttachedDisk, ...]:
            domain, storage = self._running(name, generation), self._storage
            for file in domain.disks.values():
                if file.name not in storage.pool(file.pool):
                    # Another node, which was told that this one is off, has deleted it.
                    raise HypervisorError(f"volume {file.name!r} does not exist")
            merging = self._advance_merges(domain)
            return tuple(
                AttachedDisk(
                    target=target,
                    size_bytes=storage.pool(file.pool)[file.name] * GIB,
                    files=self._open_chain(domain, file),
                    busy=target in domain.copies or target in merging or domain.is_captured,
                    merging=merging.get(target),
                )
                for target, file in sorted(domain.disks.items())
            )

        return await self._call("attached_disks", name, read)

    async def definitions(self, name: str, wanted: tuple[WantedDisk, ...]) -> Definitions:
        def read() -> Definitions:
            domain = self._domains.get(name)
            defined = None if domain is None else self._defined(domain)
            live = defined if domain is not None and domain.is_active() else None
            directories = {pool: f"/{pool}" for pool in self._storage.pools}
            return Definitions(live=live, persistent=defined, directories=directories)

        return await self._call("definitions", name, read)

    async def attach(self, name: str, generation: int, disk: WantedDisk) -> None:
        def attach(domain: SimulatedDomain) -> None:
            file = PoolFile(pool=disk.pool, name=disk.files[-1])
            if not self._storage.is_whole(file):
                raise HypervisorError(f"volume {file.name!r} or its backing file does not exist")
            if not domain.has_free_port():
                raise HypervisorError(NO_FREE_PORT)
            self._storage.unlock(file)
            last = max((ord(target[-1]) - ord("a") for target in domain.disks), default=-1)
            domain.disks[disk_target(last + 1)] = file

        await self._change("attach_disk", name, generation, attach)

    async def detach(self, name: str, generation: int, target: str) -> None:
        def detach(domain: SimulatedDomain) -> None:
            if target in domain.disks and domain.power is ObservedPower.PAUSED:
                raise HypervisorError(PAUSED)
            domain.disks.pop(target, None)

        await self._change("detach_disk", name, generation, detach)

    async def cdroms(self, name: str, generation: int) -> tuple[str | None, ...]:
        return await self._call(
            "cdroms", name, lambda: tuple(self._running(name, generation).cdroms)
        )

    async def change_cd(self, name: str, generation: int, drive: int, image: str | None) -> None:
        def change(domain: SimulatedDomain) -> None:
            domain.cdroms[drive] = image

        await self._change("change_cd", name, generation, change)

    async def switch_to_overlays(
        self,
        name: str,
        generation: int,
        files: Mapping[str, PoolFile],
        *,
        quiesced: bool,
        sizes_gib: Mapping[str, int] | None = None,
    ) -> None:
        def begin(domain: SimulatedDomain) -> None:
            if quiesced and not domain.agent_answers:
                raise HypervisorError("no agent answers in the guest, so it cannot be quiesced")
            for target, file in files.items():
                below = domain.disks[target].name
                self._add_overlay(file, below, self._storage.key_of(domain.disks[target]))
                self._storage.take_over_checkpoints(file.pool, file.name, below)
            domain.disks |= files

        await self._change("switch_to_overlays", name, generation, begin)

    async def resize(self, name: str, generation: int, target: str, size_gib: int) -> None:
        def resize(domain: SimulatedDomain) -> None:
            file = domain.disks[target]
            self._storage.pool(file.pool)[file.name] = size_gib

        await self._change("resize_disk", name, generation, resize)

    async def set_limits(self, name: str, generation: int, target: str, limits: IoLimits) -> None:
        def limit(domain: SimulatedDomain) -> None:
            domain.limits[target] = limits

        if self._running(name, generation).limits.get(target, IoLimits()) != limits:
            await self._change("set_limits", name, generation, limit)

    async def io_errors(self, name: str, generation: int) -> dict[str, bool]:
        return await self._call(
            "io_errors", name, lambda: dict(self._running(name, generation).failing)
        )

    async def merge(self, name: str, generation: int, merge: Merge) -> None:
        def begin(domain: SimulatedDomain) -> None:
            file, storage = domain.disks[merge.target], self._storage
            chain = storage.chain(file)
            if (merge.lower, merge.upper) not in pairwise(chain[:-1]):
                raise HypervisorError(f"disk {merge.target} does not use {merge.upper!r}")
            blocks = sorted(storage.content(file.pool, merge.upper).blocks.items())
            storage.content(file.pool, merge.lower).blocks |= dict(blocks[::2])
            now_s = asyncio.get_running_loop().time()
            domain.merges[merge.target] = (merge.upper, merge.lower, now_s)
            self._advance_merges(domain)

        await self._change("merge_files", name, generation, begin)

    def _advance_merges(self, domain: SimulatedDomain) -> dict[str, tuple[int, int]]:
        """Complete the merges that are due; return the progress of the others."""
        progress, duration_s = {}, self._fabric.times.own_commit_s
        for target, (upper, lower, began_s) in list(domain.merges.items()):
            if (elapsed_s := asyncio.get_running_loop().time() - began_s) < duration_s:
                progress[target] = (int(GIB * elapsed_s / duration_s), GIB)
                continue
            pool, chain = domain.disks[target].pool, self._storage.chain(domain.disks[target])
            self._storage.over[pool, chain[chain.index(upper) + 1]] = lower
            self._storage.commit(pool, upper, lower)
            self._fabric.merged[pool, upper] = None
            del domain.merges[target]
        return progress

    async def abort_merge(self, name: str, generation: int, target: str) -> None:
        await self._change("abort_merge", name, generation, lambda d: d.merges.pop(target, None))

    async def top_bytes(self, name: str, generation: int, target: str) -> int:
        def read() -> int:
            file = self._running(name, generation).disks[target]
            return len(self._storage.content(file.pool, file.name).blocks) * MIB

        return await self._call("top_bytes", name, read)

    async def commit_live(
        self, name: str, generation: int, pool: str, merge: Merge, on_progress: OnProgress
    ) -> None:
        storage, lower, upper = self._storage, merge.lower, merge.upper

        def begin() -> None:
            domain = self._running(name, generation)
            file = domain.disks.get(merge.target)
            if not file or (lower, upper) not in pairwise(self._open_chain(domain, file)[:-1]):
                raise HypervisorError(f"{upper!r} is no backing file of disk {merge.target}")
            self._start_helper(name, pool, lower, upper)
            storage.pool(pool)[lower] = max(storage.pool(pool)[name] for name in (lower, upper))
            blocks = sorted(storage.content(pool, upper).blocks.items())
            storage.content(pool, lower).blocks |= dict(blocks[1::2])

        def end() -> None:
            self._finish_helper(name)
            storage.commit(pool, upper, lower)
            self._fabric.merged[pool, upper] = None

        await self._call("begin_live_merge", name, begin)
        duration_s = self._fabric.times.commit_s
        steps = max(1, int(duration_s / _PROGRESS_PERIOD_S))
        for step in range(1, steps + 1):
            on_progress(GIB * step // (steps + 1), GIB)
            await asyncio.sleep(duration_s / steps)
        await self._call("complete_live_merge", name, end)
        on_progress(GIB, GIB)

    async def set_backing_live(self, name: str, pool: str, overlay: str, backing: str) -> None:
        def change() -> None:
            self._finish_helper(name)
            if (domain := self._domains.get(name)) is not None and domain.is_active():
                domain.opened.setdefault(overlay, self._storage.over[pool, overlay])
            self._storage.over[pool, overlay] = backing

        start = partial(self._start_helper, name, pool, overlay, backing)
        await self._call("begin_header_change", name, start)
        await self._call("change_header", name, change)

    async def end_live_merge(self, name: str) -> None:
        await self._call("end_live_merge", name, lambda: self._storage.helpers.pop(name, None))

    def _start_helper(self, name: str, pool: str, *volumes: str) -> None:
        here = self._storage
        if missing := [volume for volume in volumes if volume not in here.pool(pool)]:
            raise DiskMissing(f"pool {pool!r} has no volume {missing[0]!r}")
        others = (node.storage for node in self._fabric.nodes.values() if node.storage is not here)
        if any(o.helpers.get(name) == pool and o.pool(pool) is here.pool(pool) for o in others):
            raise DiskLocked(f"a helper of {name!r} on another node has locked its guard file")
        here.helpers[name] = pool

    def _finish_helper(self, name: str) -> None:
        if self._storage.helpers.pop(name, None) is None:
            raise HypervisorError(f"the helper of domain {name!r} has ended")

    def _open_chain(self, domain: SimulatedDomain, file: PoolFile) -> tuple[str, ...]:
        """Return the backing chain that a guest's QEMU has open."""
        names, over = [file.name], self._storage.over
        while below := domain.opened.get(names[0]) or over.get((file.pool, names[0])):
            names.insert(0, below)
        return tuple(names)

    async def merge_stopped(self, name: str, disk: WantedDisk, merge: Merge) -> None:
        storage, pool, lower, upper = self._storage, disk.pool, merge.lower, merge.upper

        def begin() -> None:
            chain = storage.chain(PoolFile(pool=pool, name=disk.files[-1]))
            if (lower, upper) not in pairwise(chain[:-1]):
                raise HypervisorError(f"disk {disk.name!r} does not use {upper!r}")
            running = (domain for domain in self._domains.values() if domain.is_active())
            if any(lower in storage.chain(f) for each in running for f in each.disks.values()):
                raise DiskLocked(f"volume {lower!r} is locked by a guest")
            storage.pool(pool)[lower] = max(storage.pool(pool)[name] for name in (lower, upper))
            blocks = sorted(storage.content(pool, upper).blocks.items())
            storage.content(pool, lower).blocks |= dict(blocks[::2])

        def end() -> None:
            begin()
            storage.commit(pool, upper, lower)
            storage.over[pool, disk.files[disk.files.index(upper) + 1]] = lower
            self._fabric.merged[pool, upper] = None

        await self._call("begin_stopped_merge", name, begin)
        await asyncio.sleep(self._fabric.times.capture_s)
        await self._call("complete_stopped_merge", name, end)

    async def relink(self, name: str, skipped: SkippedFile) -> None:
        storage, pool = self._storage, skipped.pool

        def relink() -> None:
            running = (domain for domain in self._domains.values() if domain.is_active())
            files = (file for domain in running for file in domain.disks.values())
            if any(file.pool == pool and skipped.overlay in storage.chain(file) for file in files):
                raise DiskLocked(f"volume {skipped.overlay!r} is locked by a guest")
            if not storage.pool(pool).keys() >= {skipped.name, skipped.overlay}:
                raise DiskMissing(f"pool {pool!r} lacks {skipped.name!r} or its overlay")
            storage.over[pool, skipped.overlay] = skipped.name
            self._fabric.merged.pop((pool, skipped.name), None)

        await self._call("relink", name, relink)

    async def end_stopped_merge(self, name: str) -> None:
        await self._call("end_leftover_merge", name, lambda: None)

    async def merge_down(
        self, name: str, generation: int, target: str, lower: str, *, begins: bool
    ) -> None:
        def merge(domain: SimulatedDomain) -> None:
            file, storage = domain.disks[target], self._storage
            below = PoolFile(pool=lower.split("/")[1], name=lower.split("/")[2])
            chain = storage.chain(file)
            if below.name not in chain[:-1]:
                raise HypervisorError(f"disk {target} does not use {lower!r}")
            for upper in chain[chain.index(below.name) + 1 :]:
                storage.commit(file.pool, upper, below.name)
                storage.pool(file.pool).pop(upper, None)
                storage.over.pop((file.pool, upper), None)
            domain.disks[target] = below

        await self._change("merge_down", name, generation, merge)

    async def end_early_merges(self, name: str, generation: int) -> None:
        await self._change("end_early_merges", name, generation, lambda _: None)

    async def begin_copy(
        self, name: str, generation: int, target: str, file: PoolFile, mode: CopyMode = WHOLE_COPY
    ) -> None:
        def begin(domain: SimulatedDomain) -> None:
            volumes, original = self._storage.pool(file.pool), domain.disks[target]
            if file.name in volumes or target in domain.copies:
                raise HypervisorError(f"disk {target} cannot be copied to {file.name!r}")
            key = mode.key or self._storage.key_of(original)
            self._storage.create(file, self._storage.pool(original.pool)[original.name], key)
            if mode.shallow:
                below = mode.below or self._storage.over[original.pool, original.name]
                self._storage.over[file.pool, file.name] = below
            self._storage.partial[file.pool, file.name] = None
            limited_s = GIB / MIB / mode.mib_per_s if mode.mib_per_s else 0.0
            done_at = asyncio.get_running_loop().time() + max(self._fabric.times.fetch_s, limited_s)
            domain.copies[target] = (file, done_at)

        await self._change("begin_copy", name, generation, begin)

    async def copy_of(self, name: str, generation: int, target: str) -> DiskCopy | None:
        def read() -> DiskCopy | None:
            file, done_at = self._running(name, generation).copies.get(target, (None, 0.0))
            if file is None:
                return None
            # Another node may have deleted the file, if this one was wrongly confirmed off.
            total_bytes = self._storage.pool(file.pool).get(file.name, 0) * GIB
            left_s = max(0.0, done_at - asyncio.get_running_loop().time())
            return DiskCopy(
                file=file.name,
                done_bytes=int(total_bytes / (1 + left_s)),
                total_bytes=total_bytes,
                has_all=not left_s,
            )

        return await self._call("copy_of_disk", name, read)

    async def switch_to_copy(self, name: str, generation: int, target: str) -> None:
        def switch(domain: SimulatedDomain) -> None:
            file, done_at = domain.copies.get(target, (None, 0.0))
            if file is None or asyncio.get_running_loop().time() < done_at:
                raise HypervisorError(f"disk {target} has no complete copy")
            storage, original = self._storage, domain.disks[target]
            is_shallow = (file.pool, file.name) in storage.over
            own = storage.content(original.pool, original.name).blocks
            blocks = dict(own) if is_shallow else storage.read(original)
            storage.content(file.pool, file.name).blocks = blocks
            storage.copy_checkpoints(original, file)
            storage.partial.pop((file.pool, file.name), None)
            if is_shallow and file.pool == original.pool:
                self._fabric.merged[original.pool, original.name] = None
            for overlay in self._open_chain(domain, original):
                domain.opened.pop(overlay, None)
            domain.disks[target] = file
            del domain.copies[target]

        await self._change("switch_to_copy", name, generation, switch)

    async def end_copy(self, name: str, generation: int, target: str) -> None:
        await self._change(
            "end_copy", name, generation, lambda domain: domain.copies.pop(target, None)
        )

    async def redefine(self, name: str, old: Collection[PoolFile], new: PoolFile) -> None:
        def redefine() -> None:
            domain = self._domains.get(name)
            if domain is not None and not domain.is_active():
                domain.disks |= {each: new for each, file in domain.disks.items() if file in old}

        await self._call("redefine", name, redefine)

    async def content(self, pool: str, near: Collection[str] | None = None) -> PoolVolumes:
        def read() -> PoolVolumes:
            storage = self._storage
            sizes = {name: size_gib * GIB for name, size_gib in storage.pool(pool).items()}
            if near is not None and pool in storage.ceph_pools:
                sizes = {name: size for name, size in sizes.items() if not image_of_volume(name)}
            below = {name: under for (there, name), under in storage.over.items() if there == pool}
            return PoolVolumes(
                sizes_bytes=sizes,
                allocated_bytes={
                    name: int(size * storage.written_fraction(pool)) for name, size in sizes.items()
                },
                below=below,
                has_base_images=pool in storage.ceph_pools,
                encrypted=frozenset(
                    name for name in sizes if getattr(storage.contents.get((pool, name)), "key", "")
                ),
            )

        return await self._call("pool_content", pool, read)

    async def may_exist(self, path: str) -> bool:
        def read() -> bool:
            _, pool, name = path.split("/")
            return name in self._storage.pools.get(pool, {})

        return await self._call("may_exist", path, read)

    async def key_of(self, pool: str, volume: str) -> str:
        def read() -> str:
            if volume not in self._storage.pool(pool):
                raise DiskMissing(f"pool {pool!r} has no volume {volume!r}")
            return self._storage.key_of(PoolFile(pool=pool, name=volume))

        return await self._call("read_headers", volume, read)

    async def is_blank(self, pool: str, volume: str) -> bool:
        def read() -> bool:
            storage, key = self._storage, (pool, volume)
            is_first = volume in storage.pool(pool) and not change_of_file(volume)
            is_empty = is_first and key not in storage.over and not storage.content(*key).blocks
            return is_empty or key in storage.blank

        return await self._call("is_blank", volume, read)

    async def create_overlay(self, disk: WantedDisk) -> None:
        def create() -> None:
            file = PoolFile(pool=disk.pool, name=disk.files[-1])
            self._add_overlay(file, disk.files[-2], disk.key, disk.size_gib)
            self._storage.blank[disk.pool, disk.files[-1]] = None

        await self._call("lay_volume_over", disk.files[-1], create)

    async def resize_volume(self, pool: str, volume: str, size_gib: int) -> None:
        def resize() -> None:
            if volume not in self._storage.pool(pool):
                raise HypervisorError(f"pool {pool!r} has no volume {volume!r}")
            self._storage.pool(pool)[volume] = size_gib

        await self._call("resize_volume", volume, resize)

    async def fetch(
        self,
        uri: str | None,
        files: tuple[FileCopy, ...],
        on_progress: OnProgress,
        mib_per_s: int = 0,
    ) -> None:
        for number, file in enumerate(files, start=1):
            name = file.copy.name
            await self._call("fetch_file", name, partial(self._begin_fetch, uri, file))
            # Each file counts as one GiB.
            limited_s = GIB / MIB / mib_per_s if mib_per_s else 0.0
            for tenth in range(1, 11) if limited_s else ():
                await asyncio.sleep(limited_s / 10)
                on_progress((number - 1) * GIB + tenth * GIB // 10, len(files) * GIB)
            await asyncio.sleep(max(0.0, self._fabric.times.fetch_s - limited_s))
            await self._call("end_fetch", name, partial(self._end_fetch, uri, file))
            on_progress(number * GIB, len(files) * GIB)

    async def stamp(self, file: PoolFile) -> str:
        def read() -> str:
            if file.name not in self._storage.pool(file.pool):
                raise DiskMissing(f"pool {file.pool!r} has no volume {file.name!r} here")
            content = self._storage.content(file.pool, file.name)
            size_gib = self._storage.pool(file.pool)[file.name]
            return f"{size_gib} {sorted(content.blocks.items())} {sorted(content.checkpoints)}"

        return await self._call("stamp", file.name, read)

    async def flush(self) -> None:
        await self._call("flush_files", "", self._storage.unflushed.clear)

    def _begin_fetch(self, uri: str | None, file: FileCopy) -> None:
        self._storage.begin_copy(self._peer(uri), file)

    def _end_fetch(self, uri: str | None, file: FileCopy) -> None:
        peer, storage, key = self._peer(uri), self._storage, (file.copy.pool, file.copy.name)
        if file.original.name not in peer.pool(file.original.pool):
            raise HypervisorError(f"the VM's node has no volume {file.original.name!r}")
        storage.contents[key] = deepcopy(peer.content(file.original.pool, file.original.name))
        if (file.original.pool, file.original.name) in peer.blank:
            storage.blank[key] = None
        storage.partial.pop(key, None)
        storage.unflushed[key] = None

    def _peer(self, uri: str | None) -> SimulatedStorage:
        if uri is None:
            return self._storage
        try:
            relay = self._fabric.relay(uri, self._address)
        except HypervisorError as error:
            raise HypervisorUnavailable(str(error)) from error
        return self._fabric.nodes[relay.destination].storage

    def _defined(self, domain: SimulatedDomain) -> Definition:
        disks = (
            DefinedDisk(
                target=target,
                format="qcow2",
                layers=tuple(
                    DiskLayer(f"/{file.pool}/{name}", PoolFile(pool=file.pool, name=name))
                    for name in self._storage.chain(file)
                ),
            )
            for target, file in sorted(domain.disks.items())
        )
        spec = domain.spec or FOREIGN_SPEC
        links = {port.mac: nic.link for port, nic in zip(domain.ports, spec.nics, strict=False)}
        return Definition(
            disks=tuple(disks),
            nics=tuple(replace(nic, link=links.get(nic.mac, "up")) for nic in domain.nics),
            vcpus=spec.vcpus,
            memory_mib=spec.memory_mib,
            given=(spec.vcpus, spec.memory_mib),
        )

    def _running(self, name: str, generation: int) -> SimulatedDomain:
        domain = self._domains.get(name)
        if domain is None:
            raise DomainNotFound(f"this node has no domain {name!r}")
        check_generation(domain, generation)
        return active(domain)

    def _add_overlay(self, file: PoolFile, below: str, key: str, size_gib: int = 0) -> None:
        volumes = self._storage.pool(file.pool)
        if below not in volumes:
            raise HypervisorError(f"pool {file.pool!r} has no volume {below!r}")
        self._storage.create(file, size_gib or volumes[below], key)
        self._storage.over[file.pool, file.name] = below

    async def _change(
        self,
        call: str,
        name: str,
        generation: int,
        change: Callable[[SimulatedDomain], object],
    ) -> None:
        """Change a running domain of exactly that generation."""

        def run() -> None:
            domain = self._running(name, generation)
            if call in _DISK_JOBS:
                domain.check_not_captured()
                if domain.merges:
                    raise HypervisorError("a disk is in an active block job")
            change(domain)

        await self._call(call, name, run)
