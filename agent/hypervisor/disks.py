"""Defines the port that changes a VM's disks, whether its guest runs or not.

Both implementations pass ``tests/contract/disks/test_guest_disks.py``. Names are those of domains,
pools and volumes. All methods raise HypervisorUnavailable, and HypervisorError with libvirt's
message.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from agent.hypervisor.definitions import Definitions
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
from shared.derived.snapshot_memory import is_memory_file
from shared.derived.vm_properties import all_files
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.file_orders import FileCopy
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import IoLimits

NO_FREE_PORT = (
    "all PCIe ports of the running guest are in use: detach a disk, or stop the VM and start it "
    "again, which gives it spec.hot_plug_ports free ones"
)

# Gets the number of bytes copied so far, and the total.
OnProgress = Callable[[int, int], None]
PAUSED = "the guest is paused and cannot release a disk: resume the VM, and try again"
TOO_SMALL = "the disk has outgrown an older RBD image, which cannot be resized while it is open"
FULL_POOL_REMEDY = (
    "free some space, migrate the VM (novacron vm migrate), or move its disks to another pool "
    "(novacron vm move-disk)"
)
MAY_BE_FULL = "; if the pool is full (novacron pool ls), free some space and try again"
# libvirt has no error code for these.
_NO_SPACE = ("No space left on device", "Disk quota exceeded")


def lacks_space(error: Exception) -> bool:
    return any(words in str(error) for words in _NO_SPACE)


class DiskUntracked(HypervisorUnavailable):
    """A guest writes to a file that libvirt knows nothing of; lasts until the guest stops."""

    code = "disk_untracked"


class CopyNeedsStop(HypervisorError):
    """A disk cannot be copied while its guest runs, however often it is tried."""


class GuestDisks(Protocol):
    async def attached(self, name: str, generation: int) -> tuple[AttachedDisk, ...]:
        """Return the disks of a running guest, in the order of their device names.

        A file outside the node's pools is given by its path. While a Ceph pool of the guest is
        down or full, QEMU is not asked: all disks are ``busy`` then, and have no size.
        """
        ...

    async def definitions(self, name: str, wanted: tuple[WantedDisk, ...]) -> Definitions:
        """Return the domain's live and persistent definitions.

        The pools of the disks ``wanted`` must answer, so that their files are recognised. The
        backing chains of other files are read for a stopped domain too. Raises PoolSilent.
        """
        ...

    async def attach(self, name: str, generation: int, disk: WantedDisk) -> None:
        """Attach a disk, whose last file exists, after the disks that the guest has.

        Raises HypervisorError with NO_FREE_PORT when all the ports for attached disks are in use.
        """
        ...

    async def detach(self, name: str, generation: int, target: str) -> None:
        """Ask a guest to release a disk; returns before it does, and may be called again.

        Raises HypervisorError while the guest is paused.
        """
        ...

    async def cdroms(self, name: str, generation: int) -> tuple[str | None, ...]:
        """Return the image in each CD drive of a running guest; None for an empty drive."""
        ...

    async def change_cd(self, name: str, generation: int, drive: int, image: str | None) -> None:
        """Insert the node's copy of an image into a running guest's CD drive, or eject the CD.

        The CD changes even while the guest reads it.
        """
        ...

    async def switch_to_overlays(
        self,
        name: str,
        generation: int,
        files: Mapping[str, PoolFile],
        *,
        quiesced: bool,
        sizes_gib: Mapping[str, int] | None = None,
    ) -> None:
        """Make a guest write to new overlays, by target, all from the same moment.

        ``quiesced``: qemu-guest-agent freezes the file systems for that moment, or the call fails.
        ``sizes_gib`` are those to which the overlays may have to grow, by their names.
        """
        ...

    async def resize(self, name: str, generation: int, target: str, size_gib: int) -> None: ...

    async def set_limits(self, name: str, generation: int, target: str, limits: IoLimits) -> None:
        """Throttle a disk of a running guest; returns only if QEMU reports these limits."""
        ...

    async def io_errors(self, name: str, generation: int) -> dict[str, bool]:
        """Return the targets that have paused a guest, each with whether it lacks space."""
        ...

    async def merge(self, name: str, generation: int, merge: Merge) -> None:
        """Start a commit of one file into its backing file; the disk is ``busy`` until it ends.

        ``attached`` lacks the upper file only once the lower one is flushed. The header changes
        before that, so a QEMU that dies may leave a disk that needs ``relink``. Only for Ceph: in
        a directory, AppArmor and disk leases refuse it, or make the guest crash.
        """
        ...

    async def abort_merge(self, name: str, generation: int, target: str) -> None:
        """Ask QEMU to abort a disk's ``merge``, if there is one; the disk is ``busy`` until then.

        The merge may still complete. Otherwise no header changes, and the upper file still hides
        what was written to the lower one.
        """
        ...

    async def top_bytes(self, name: str, generation: int, target: str) -> int:
        """Return the size of the file to which a guest writes."""
        ...

    async def commit_live(
        self, name: str, generation: int, pool: str, merge: Merge, on_progress: OnProgress
    ) -> None:
        """Have a helper commit a running guest's backing file in a directory pool; return once the
        lower file is flushed. No header changes, and the guest's top file gets both files' marks.

        Fails while the domain has a helper on another node. Unless the call returns, also if it is
        cancelled, the helper may live until ``end_live_merge``.
        """
        ...

    async def set_backing_live(self, name: str, pool: str, overlay: str, backing: str) -> None:
        """Have such a helper change the header of a running guest's backing file ``overlay``.

        The guest keeps its chain until ``switch_to_copy``.
        """
        ...

    async def end_live_merge(self, name: str) -> None:
        """End a domain's helper for these two calls; return only if it has none any more."""
        ...

    async def merge_stopped(self, name: str, disk: WantedDisk, merge: Merge) -> None:
        """Commit one file of a stopped domain's disk into its backing file, and take it out of the
        backing chain ``disk.files``; it can be deleted then.

        The disk and the upper file show the same data at every moment, whatever dies. Checkpoints
        still mark all changes, or count as broken. Cancelling the caller ends the merge, and so
        does a start of the domain. Fails while a guest on any node has the files open.
        """
        ...

    async def relink(self, name: str, skipped: SkippedFile) -> None:
        """Make a skipped file of a domain's disk the backing file of its overlay again.

        Fails while a guest on any node has the overlay open.
        """
        ...

    async def end_stopped_merge(self, name: str) -> None:
        """End a ``merge_stopped`` that has outlived its call, since libvirtd has died."""
        ...

    async def merge_down(
        self, name: str, generation: int, target: str, lower: str, *, begins: bool
    ) -> None:
        """Take the next step of merging what a guest writes to into the file ``lower`` below it.

        Call it again until the guest writes to that file; the files above it are deleted then. Only
        the first call ``begins`` that: one that ends early would begin over and over. Raises
        HypervisorError for such a one, and while another tool works on the disk.
        """
        ...

    async def end_early_merges(self, name: str, generation: int) -> None:
        """End merges by ``merge_down`` that have only just begun, before a paused guest resumes:
        they may miss what it writes. The next call restarts them.
        """
        ...

    async def begin_copy(
        self, name: str, generation: int, target: str, file: PoolFile, mode: CopyMode = WHOLE_COPY
    ) -> None:
        """Begin to copy a guest's disk into a new volume, by default with its backing files.

        The copy also gets what the guest writes meanwhile, until one of the next two calls. The
        guest may stand still for a moment. Raises CopyNeedsStop.
        """
        ...

    async def copy_of(self, name: str, generation: int, target: str) -> DiskCopy | None:
        """Return the active copy job of a guest's disk; None if there is none."""
        ...

    async def switch_to_copy(self, name: str, generation: int, target: str) -> None:
        """Make a guest write to the copy of its disk, and no longer to the original.

        The copy is on disk then, as the original is, and has its checkpoints. After an error, the
        guest may still switch later: ``end_copy`` prevents it.
        """
        ...

    async def end_copy(self, name: str, generation: int, target: str) -> None:
        """Give up the copy of a guest's disk; does nothing if there is none."""
        ...

    async def redefine(self, name: str, old: Collection[PoolFile], new: PoolFile) -> None:
        """Put a file in place of any of some others in a domain's persistent definition.

        Does nothing if there is no such definition, or it names none of them.
        """
        ...

    async def content(self, pool: str, near: Collection[str] | None = None) -> PoolVolumes:
        """Return a pool's volumes. With ``near``, a Ceph pool reads only those of the same disks as
        these volumes, with their overlays and backing volumes, and without base images.
        """
        ...

    async def may_exist(self, path: str) -> bool:
        """Return whether a file exists; True as well if its directory cannot be read."""
        ...

    async def key_of(self, pool: str, volume: str) -> str:
        """Return the id of the key that the headers of a volume and its backing files name.

        Empty unless all are encrypted with it, except an image. Raises DiskMissing.
        """
        ...

    async def is_blank(self, pool: str, volume: str) -> bool:
        """Return whether nothing was written to an overlay since its creation.

        False for a file that no longer exists.
        """
        ...

    async def create_overlay(self, disk: WantedDisk) -> None:
        """Create the last file of a disk as an overlay of the one before it."""
        ...

    async def resize_volume(self, pool: str, volume: str, size_gib: int) -> None: ...

    async def fetch(
        self,
        uri: str | None,
        files: tuple[FileCopy, ...],
        on_progress: OnProgress,
        mib_per_s: int = 0,
    ) -> None:
        """Copy files from the node behind ``uri``, or within this node, byte for byte except for
        the name of the backing file; at most ``mib_per_s`` fast, unless that is 0.

        Returns once the copies are compared; fails before they fill their pool. Cancelling the
        caller ends the copy; the caller then deletes partial files. ``uri`` allows one connection;
        HypervisorUnavailable is raised when it breaks. A copy within this node may fail when a
        guest starts that writes to one of the files.
        """
        ...

    async def stamp(self, file: PoolFile) -> str:
        """Return what changes whenever a file is written to: its time and its length."""
        ...

    async def flush(self) -> None:
        """Flush the whole node: for one that lacks ``novacron-files.socket`` to flush a file."""
        ...


async def read_pools(disks: GuestDisks, desired: Desired) -> dict[str, PoolVolumes]:
    """Return the volumes of each pool that has files of a VM."""
    files = all_files(desired.vm_id, desired.spec, desired.disks)
    discarded = (file for file in desired.disks.discarded if not is_memory_file(file.name))
    return await read_near(disks, (*files, *discarded))


async def read_near(disks: GuestDisks, files: Collection[PoolFile]) -> dict[str, PoolVolumes]:
    """Return the volumes that concern some files, by pool."""
    return {
        pool: await disks.content(pool, [file.name for file in files if file.pool == pool])
        for pool in sorted({file.pool for file in files})
    }
