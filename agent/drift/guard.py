"""Keeps a VM from continuing on an outdated disk when the latest data is in a file of another tool.

Reads the domain from libvirt before each start and each change of its disks. The error names the
command that restores the disk; after that, the VM continues by itself.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import PurePath

from msgspec import Struct
from msgspec.structs import replace

from agent.drift.comparison import foreign_files, is_former_disk, recovery_advice, volume_above
from agent.drift.differences import (
    DIFFERENCES_MAX,
    EXCLUDED_FROM_MOVES,
    added_disks,
    defined_below,
    differences,
    missing_disks,
    other_files,
)
from agent.drift.moves import as_adopted, changes_since_adoption, resized_disks
from agent.fence import Fence
from agent.hypervisor.definitions import Definition, Definitions, ForeignFile
from agent.hypervisor.disk_plan import (
    PoolVolumes,
    WantedDisk,
    chain_of,
    new_files,
    newer_file,
    wanted_disks,
)
from agent.hypervisor.disks import GuestDisks, read_pools
from agent.hypervisor.unrecorded_files import was_restored
from shared.derived.vm_properties import change_of_file, disk_of_file, names_volume, ports_of
from shared.errors import (
    DiskElsewhere,
    FieldError,
    HypervisorError,
    HypervisorUnavailable,
    PoolSilent,
)
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile


class Drift(Struct, frozen=True, kw_only=True):
    """The differences between a domain and its VM's record; None before the first comparison.

    ``missing`` are the disks that its running guest lacks. ``files`` are the backing chains of
    disks whose guest writes, or last wrote, to another file than recorded. ``foreign_files`` is
    None where no definition tells.
    """

    runs: bool = False
    differences: tuple[FieldError, ...] | None = None
    missing: tuple[WantedDisk, ...] = ()
    files: tuple[tuple[str, ...], ...] = ()
    foreign_files: tuple[ForeignFile, ...] | None = None


class DriftGuard:
    def __init__(self, disks: GuestDisks, fence: Fence) -> None:
        self._disks = disks
        self._fence = fence

    async def check_start(
        self, desired: Desired, known: tuple[ForeignFile, ...]
    ) -> dict[str, PoolFile]:
        """Return the files of other tools that the VM has to start with, by disk.

        The domain's definition names them, so they have the latest data. Raises DiskElsewhere if a
        start would give the guest outdated data. ``known`` are the disks that were in files of
        other tools at the last comparison.
        """
        wanted, seen = await self._check(desired)
        if seen.persistent is not None:
            found = _foreign_files(desired, wanted, seen, runs=False)
            check(desired, tuple(each for each in found if each.file is None), runs=False)
            return {each.disk: each.file for each in found if each.file is not None}
        elif desired.has_run:
            await self._check_undefined(desired, wanted, seen.directories)
            for foreign_file in known:
                disk = next((each for each in wanted if each.name == foreign_file.disk), None)
                if disk is not None and await self._disks.may_exist(foreign_file.last):
                    raise _undefined(
                        desired, disk, seen.directories, foreign_file.last, over=foreign_file.over
                    )
        return {}

    async def merged(self, desired: Desired) -> tuple[tuple[str, ...], ...]:
        """Return the backing chains of a stopped VM's disks whose files another tool has merged.

        Its guest last wrote to a lower file, so the recorded one is outdated.
        """
        wanted, seen = await self._check(desired)
        return await self._merged(desired, wanted, seen.persistent)

    async def lost_overlays(self, desired: Desired) -> tuple[tuple[str, ...], ...]:
        """Return the chains of a stopped VM's disks that have blank overlays beyond the record.

        These are from snapshots after the cluster's backup, which a start would overwrite.
        """
        if desired.disks_change or not was_restored(desired):
            return ()
        found, pools = [], await read_pools(self._disks, desired)
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            longer = disk
            while (newer := newer_file((longer,), pools, ())) and newer.name not in longer.files:
                if not await self._disks.is_blank(newer.pool, newer.name):
                    longer = disk  # ``check_newest`` leaves that decision to a person
                    break
                longer = replace(longer, files=(*longer.files, newer.name))
            if longer != disk:
                found.append(longer.files)
        return tuple(found)

    async def unconfirmed_disks(self, desired: Desired) -> tuple[WantedDisk, ...]:
        """Return the disks for which no definition confirms that the guest wrote to the last file.

        A definition confirms this for volumes only if no other VM can have written to them since.
        """
        wanted, seen = await self._check(desired)
        here = seen.live or seen.persistent or Definition()
        written = {disk.layers[-1].file for disk in here.disks if disk.layers}
        return tuple(
            disk
            for disk in wanted
            if (names_volume(disk.files[-1]) and not self._had_volumes(desired))
            or PoolFile(pool=disk.pool, name=disk.files[-1]) not in written
        )

    async def foreign_files(self, desired: Desired, *, runs: bool) -> tuple[ForeignFile, ...]:
        """Return the VM's disks that are in files of other tools."""
        wanted, seen = await self._check(desired)
        return _foreign_files(desired, wanted, seen, runs=runs)

    async def compare(self, desired: Desired) -> Drift:
        """Return all differences from the VM's record, whether the VM runs or not."""
        wanted, seen = await self._check(desired)
        found = _foreign_files(desired, wanted, seen, runs=seen.live is not None)
        ports = ports_of(desired.vm_id, desired.spec, desired.ports)
        name, change = desired.domain_name, desired.live_change
        changing = (*desired.leaving_nics, *(() if change is None else (change.mac,)))
        listed = differences(name, desired.spec, ports, wanted, seen, found, changing)
        if desired.adopted:
            listed = tuple(map(as_adopted, listed))
        if seen.live is None:
            files = await self._merged(desired, wanted, seen.persistent)
            known = None if seen.persistent is None else found
            return Drift(differences=listed, files=files, foreign_files=known)
        return Drift(
            runs=True,
            differences=listed,
            missing=missing_disks(wanted, seen.live),
            files=other_files(wanted, seen.live),
            foreign_files=found,
        )

    async def check_move(
        self, desired: Desired, shared_pools: Collection[str]
    ) -> tuple[FieldError, ...]:
        """Return the changes by other tools that a migration of the running domain would lose, or
        that libvirt refuses.
        """
        wanted, seen = await self._check(desired)
        pools = await self._contents({disk.pool for disk in wanted}, _tops(wanted))
        resized = resized_disks(desired, wanted, pools, shared_pools)
        if desired.adopted:
            found = _foreign_files(desired, wanted, seen, runs=seen.live is not None)
            ports = ports_of(desired.vm_id, desired.spec, desired.ports)
            name, spec = desired.domain_name, desired.spec
            return (*changes_since_adoption(name, spec, ports, wanted, seen, found), *resized)
        listed = (await self.compare(desired)).differences or ()
        return (*(each for each in listed if each.code not in EXCLUDED_FROM_MOVES), *resized)

    async def _check(self, desired: Desired) -> tuple[tuple[WantedDisk, ...], Definitions]:
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        seen = await self._disks.definitions(desired.domain_name, wanted)
        if seen.live is not None or seen.persistent is None:
            return wanted, seen
        # A stopped domain names a removed disk until its next start; that is no other tool's work.
        disks = [
            disk
            for disk in seen.persistent.disks
            if not is_former_disk(disk, desired.vm_id, wanted)
            or not await self._is_deleted(disk.layers[-1].file)
        ]
        return wanted, replace(seen, persistent=replace(seen.persistent, disks=tuple(disks)))

    async def _is_deleted(self, file: PoolFile | None) -> bool:
        """Return whether a file's pool answers, and lacks the file."""
        if file is None:
            return False
        pool = (await self._contents((file.pool,), (file.name,))).get(file.pool)
        return pool is not None and file.name not in pool.sizes_bytes

    def _had_volumes(self, desired: Desired) -> bool:
        """Return whether the VM has had its volumes ever since its guest ran here.

        Another VM can only use a volume after it was detached, and that changes this VM's disks.
        """
        return self._fence.facts(desired.vm_id).ran_change == desired.disks.change

    async def _merged(
        self, desired: Desired, wanted: tuple[WantedDisk, ...], persistent: Definition | None
    ) -> tuple[tuple[str, ...], ...]:
        """Compare with the persistent definition, which names the file that the guest last wrote
        to.

        Overlays created while the VM was stopped are still blank.
        """
        new_names: set[str] = set()
        if desired.disks_change and not desired.disks_final:
            new = new_files(desired.vm_id, desired.spec, desired.disks)
            new_names = {file.name for file in new}
        found = []
        volumes = self._had_volumes(desired)
        below = () if persistent is None else defined_below(wanted, persistent, volumes=volumes)
        for disk, count in below:
            above = disk.files[count:]
            if len(above) > 1:
                # One of them may have been merged and deleted, and still be in the record.
                chain = chain_of(above[-1], await self._disks.content(disk.pool, above))
                if disk.files[count - 1] in chain:
                    above = tuple(name for name in above if name in chain)
            for name in above:
                if name not in new_names and not await self._disks.is_blank(disk.pool, name):
                    found.append(disk.files[:count])
                    break
        pools = {disk_of_file(disk.files[-1]): disk.pool for disk in wanted}
        for files in _newer_files(desired, wanted, persistent):
            # A definition need not name backing files.
            content = await self._disks.content(pools[disk_of_file(files[-1])], files)
            found.append((*chain_of(files[0], content)[:-1], *files))
        return tuple(found)

    async def _check_undefined(
        self, desired: Desired, wanted: tuple[WantedDisk, ...], directories: Mapping[str, str]
    ) -> None:
        """Raise DiskElsewhere for overlays of the VM's files if no definition names the latest
        file.

        If the guest ran here, another tool has undefined its domain, so every pool must answer.
        """
        ran_here = self._fence.facts(desired.vm_id).ran_change >= 0
        pools = await self._contents(directories, _tops(wanted), skips_silent=not ran_here)
        above = volume_above(wanted, pools)
        if above is None:
            return
        disk, file = above
        raise _undefined(desired, disk, directories, f"{directories[file.pool]}/{file.name}")

    async def _contents(
        self, pools: Iterable[str], near: Collection[str], *, skips_silent: bool = True
    ) -> dict[str, PoolVolumes]:
        """Return the volumes of the node's pools, except those that do not answer."""
        contents: dict[str, PoolVolumes] = {}
        for pool in sorted(pools):
            try:
                contents[pool] = await self._disks.content(pool, near)
            except PoolSilent:
                if not skips_silent:
                    raise
            except HypervisorUnavailable:
                raise
            except HypervisorError:
                continue  # the pool does not exist
        return contents


def _tops(wanted: Iterable[WantedDisk]) -> list[str]:
    return [disk.files[-1] for disk in wanted]


def _newer_files(
    desired: Desired, wanted: tuple[WantedDisk, ...], persistent: Definition | None
) -> Iterator[tuple[str, ...]]:
    """Yield the files of disks whose guest wrote last to a newer one than the recorded.

    After a restore of the cluster, the record may be from before a restore of the VM.
    """
    recorded = {disk_of_file(disk.files[-1]): change_of_file(disk.files[-1]) for disk in wanted}
    discarded = {file.name for file in desired.disks.discarded}
    for files in () if persistent is None else other_files(wanted, persistent):
        is_newer = change_of_file(files[-1]) > recorded[disk_of_file(files[-1])]
        if is_newer and not names_volume(files[-1]) and files[-1] not in discarded:
            yield files


def _foreign_files(
    desired: Desired, wanted: tuple[WantedDisk, ...], seen: Definitions, *, runs: bool
) -> tuple[ForeignFile, ...]:
    definition = seen.live if runs else seen.persistent
    if definition is None:
        return ()
    settled = desired.disks_final or not desired.disks_change
    return foreign_files(wanted, definition, seen.directories, runs=runs, settled=settled)


def _undefined(
    desired: Desired,
    disk: WantedDisk,
    directories: Mapping[str, str],
    last: str,
    *,
    over: bool = True,
) -> DiskElsewhere:
    """Return the error for a start without a definition that names the file last written to."""
    ours, file = shlex.quote(f"{directories[disk.pool]}/{disk.files[-1]}"), shlex.quote(last)
    how = f"commit -f qcow2 -b {ours} {file}" if over else f"convert -n -O qcow2 {file} {ours}"
    return DiskElsewhere(
        f"{last} {'is an overlay of' if over else 'replaced'} disk {disk.name!r} of "
        f"{desired.name!r}, and no definition of its domain here shows which of the two files the "
        f"guest last wrote to. If it was the first, run on the node: qemu-img {how}. After that, "
        "or if its data was restored before, delete that file, but not its directory"
    )


def check(desired: Desired, found: tuple[ForeignFile, ...], *, runs: bool) -> None:
    """Raise DiskElsewhere for the disks that are in files of other tools."""
    if found:
        advice = (
            recovery_advice(foreign_file, desired.domain_name, runs=runs) for foreign_file in found
        )
        raise DiskElsewhere("; ".join(advice))


async def unrecorded_disks(
    disks: GuestDisks, name: str, wanted: tuple[WantedDisk, ...], *, adopted: bool
) -> tuple[str, ...]:
    """Return the disks that other tools have attached to a domain, such as "vdx (extra.qcow2)".

    The persistent definition counts only for an adopted VM: the next start replaces any other.
    """
    seen = await disks.definitions(name, wanted)
    named: dict[str, str] = {}
    for here in (seen.live, seen.persistent if adopted else None):
        if here is not None:
            runs = here is seen.live
            found = foreign_files(wanted, here, seen.directories, runs=runs, settled=True)
            for disk in added_disks(wanted, here, found):
                named.setdefault(disk.target, PurePath(disk.layers[-1].path).name)
    return tuple(f"{target} ({file})" for target, file in named.items())[:DIFFERENCES_MAX]


async def check_stopped(
    disks: GuestDisks, name: str, wanted: tuple[WantedDisk, ...], *, adopted: bool
) -> None:
    """Raise DiskElsewhere if the latest data of a stopped domain is in files of other tools."""
    seen = await disks.definitions(name, wanted)
    if seen.persistent is None:
        return
    found = foreign_files(wanted, seen.persistent, seen.directories, runs=False, settled=True)
    if found:
        advice = (recovery_advice(each, name, runs=False, adopted=adopted) for each in found)
        raise DiskElsewhere("; ".join(advice))
