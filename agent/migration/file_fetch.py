"""Copies a VM's backing files (snapshot layers) to the destination before the guest moves.

The files are copied from the VM's node while its guest runs there, and without the VM's lock.
Nothing is written after a fetch has been ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import replace

from agent.definition import orders_of_cds
from agent.files.fetcher import FileFetch, FileFetcher
from agent.hypervisor.backing_files import backing_files
from agent.hypervisor.disk_plan import wanted_disks
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.port import Hypervisor
from agent.migration_order import delete_copies, relay_name
from agent.storage.image_cache import ImageCopies
from shared.errors import HypervisorError, NovacronError
from shared.messages.file_orders import FetchFiles, FileCopy
from shared.messages.protocol import Desired, FilesOffer, MigrationOrder, MigrationProgress
from shared.messages.queries import MigrationNetworkDown
from shared.records.images import ImageOrder
from shared.text.units import MIB


class _Fetch:
    """``fault`` says why the fetch failed."""

    task: asyncio.Task[None]

    def __init__(self, generation: int, files: FileFetch) -> None:
        self.generation = generation
        self.files = files
        self.fault: NovacronError | None = None


class FileFetches:
    """``wake(vm_id)`` requeues a VM; ``progress`` receives the progress of a fetch."""

    def __init__(
        self,
        hypervisor: Hypervisor,
        disks: GuestDisks,
        copies: ImageCopies,
        fetcher: FileFetcher,
        wake: Callable[[str], None],
        progress: Callable[[MigrationProgress], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._disks = disks
        self._copies = copies
        self._fetcher = fetcher
        self._wake = wake
        self._progress = progress
        self._fetches: dict[str, _Fetch] = {}
        self._need_images: dict[str, None] = {}

    async def have(self, desired: Desired, order: MigrationOrder) -> bool:
        """Return whether a VM's backing files and new volumes are ready.

        Otherwise fetch what is missing; the VM is woken afterwards. Raises NovacronError with the
        reason if that fails.
        """
        if not await self._have_images(desired, order):
            return False
        fetch = self._fetches.get(desired.vm_id)
        if fetch is None or fetch.generation != order.generation:
            if order.files is not None:  # else the VM's node still merges files, or is unreachable
                await self.end(desired.vm_id)
                self._begin(desired, order, order.files)
            return False
        if order.files is not None:
            fetch.files.order = replace(fetch.files.order, offer=order.files)
        if not fetch.task.done():
            return False
        if crash := "it was cancelled" if fetch.task.cancelled() else fetch.task.exception():
            raise HypervisorError(f"the VM's files were not copied: {crash}")
        if fetch.fault is not None:
            raise fetch.fault
        return True

    async def have_cds(self, desired: Desired) -> bool:
        """Return whether the images in a VM's CD drives are here; else the VM is woken."""
        return await self.have_images(desired.vm_id, orders_of_cds(desired, *desired.spec.cdroms))

    async def have_images(self, vm_id: str, needed: Mapping[str, ImageOrder | None]) -> bool:
        """Return whether images are here; else the VM is woken. Raises ImageMissing."""
        if not needed:
            return True
        self._need_images[vm_id] = None
        return await self._copies.have(vm_id, needed)

    def bytes_of(self, vm_id: str) -> int:
        """Return how many bytes were fetched for a VM."""
        fetch = self._fetches.get(vm_id)
        return 0 if fetch is None else fetch.files.bytes_done

    async def end(self, vm_id: str) -> None:
        """Stop fetching for a VM; the caller deletes the files that are there."""
        if self._need_images.pop(vm_id, 0) is None:
            self._copies.stop_waiting(vm_id)
        fetch = self._fetches.get(vm_id)
        if fetch is None:
            return
        if not fetch.task.done():
            if not fetch.task.cancelling():  # a second time would end its wait for the last write
                fetch.task.cancel()
            await asyncio.wait({fetch.task})
        await self._fetcher.forget(fetch.files.order.work)
        del self._fetches[vm_id]

    async def forget(self, vm_id: str, generation: int) -> None:
        """Delete the checkpoint of a fetch that has ended, also one of an earlier agent."""
        await self._fetcher.forget(relay_name(vm_id, generation))

    def close(self) -> None:
        """Stop all fetches; the next agent resumes them."""
        for fetch in self._fetches.values():
            fetch.task.cancel()

    async def _have_images(self, desired: Desired, order: MigrationOrder) -> bool:
        """Return whether the backing chains' lowest images are here, else fetch them."""
        orders = {image.id: image for image in desired.images}
        files = backing_files(desired, order.copied)
        needed = {file.image: orders.get(file.image) for file in files if file.image is not None}
        return await self.have_images(desired.vm_id, needed)

    def _begin(self, desired: Desired, order: MigrationOrder, offer: FilesOffer) -> None:
        loop = asyncio.get_running_loop()
        began: dict[int, tuple[float, int]] = {}  # by attempt: it may resume in the middle

        def report_progress(done: int, total: int) -> None:
            began_s, resumed = began.setdefault(fetch.files.attempts, (loop.time(), done))
            rate = (done - resumed) / max(loop.time() - began_s, 0.001)
            progress = _progress(order, done, total + desired.spec.memory_mib * MIB, rate)
            self._progress(replace(progress, figures=fetch.files.figures))

        files = FetchFiles(
            work=relay_name(desired.vm_id, order.generation),
            vm=desired.vm_id,
            peer=order.peer,
            offer=offer,
            files=fetched_files(desired, order),
        )
        clear = partial(delete_copies, self._hypervisor, desired, order)
        fetch = _Fetch(order.generation, FileFetch(files, clear, report_progress))
        self._fetches[desired.vm_id] = fetch
        fetch.task = asyncio.ensure_future(self._run(fetch, desired, order))
        fetch.task.add_done_callback(lambda _: self._wake(desired.vm_id))

    async def _run(self, fetch: _Fetch, desired: Desired, order: MigrationOrder) -> None:
        try:
            await self._fetcher.run(fetch.files)
            await self._create_written_files(desired, order)
        except MigrationNetworkDown as down:
            fetch.fault = down
        except NovacronError as error:
            fetch.fault = HypervisorError(str(error))  # not a passing one: nothing repeats it

    async def _create_written_files(self, desired: Desired, order: MigrationOrder) -> None:
        for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
            if disk.name in order.copied and len(disk.files) > 1:
                await self._disks.create_overlay(disk)
            elif disk.name in order.copied:
                await self._hypervisor.ensure_volume(
                    disk.pool, disk.files[-1], disk.size_gib, key=disk.key
                )


def fetched_files(desired: Desired, order: MigrationOrder) -> tuple[FileCopy, ...]:
    """Return the files that the source offers, and the destination copies."""
    memory = (FileCopy(original=file, copy=file) for file in order.memory)
    return (*backing_files(desired, order.copied), *memory)


def _progress(order: MigrationOrder, done: int, total: int, rate: float) -> MigrationProgress:
    return MigrationProgress(
        operation=order.operation,
        percent=round(100.0 * done / total, 1),
        eta_s=(total - done) / rate if rate else None,
        bytes_done=done,
        bytes_total=total,
    )
