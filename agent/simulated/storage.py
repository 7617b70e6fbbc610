"""Simulates a node's storage: pools of volumes, copies of images, and console logs.

It outlives domains and drivers, as files do. Nodes that share a pool have the same volumes in it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Iterator, MutableMapping
from typing import Any, TypeVar

from msgspec import Struct

from agent.hypervisor.keys import NodeKeys
from agent.simulated.guest import ConsoleLog
from shared.derived.ceph_images import image_of_volume
from shared.derived.disk_merges import possible_tops
from shared.derived.vm_properties import files_of_disk, written_files
from shared.errors import DiskMissing, FieldError, HypervisorError, PoolAtWork
from shared.messages.file_orders import FileCopy
from shared.messages.queries import DestinationQuestion
from shared.parts.attachments import PoolFile
from shared.parts.inventory import PoolFacts
from shared.text.units import GIB

T = TypeVar("T")

VolumeKey = tuple[str, str]


class VolumeContent(Struct):
    """What guests have written to a volume: the content of each block, a number, by the block's
    number. ``checkpoints`` have the blocks that were written since.
    """

    blocks: dict[int, int] = {}
    checkpoints: dict[str, set[int]] = {}
    # The ``SavedGuest`` in a complete memory file.
    memory: Any = None
    # The id of the key in its header; empty for a file in clear.
    key: str = ""


_EMPTY = VolumeContent()


class PartialCopy(Struct):
    """A file in the checkpoint of a direct copy: up to ``offset``, its ``content`` has these
    ``blocks`` of the original, whose identity was ``original``.
    """

    file: FileCopy
    original: object
    content: VolumeContent
    blocks: dict[int, int] = {}
    offset: int = 0
    sent_bytes: int = 0


class VolumeMap(MutableMapping[VolumeKey, T]):
    """Values of volumes, by pool and name: for the node's own pools, and for ``shared`` ones."""

    def __init__(
        self, shared: dict[VolumeKey, T] | None = None, shared_pools: Container[str] = ()
    ) -> None:
        self._own: dict[VolumeKey, T] = {}
        self._shared = {} if shared is None else shared
        self._shared_pools = shared_pools

    def __getitem__(self, key: VolumeKey) -> T:
        return self._of(key)[key]

    def __setitem__(self, key: VolumeKey, value: T) -> None:
        self._of(key)[key] = value

    def __delitem__(self, key: VolumeKey) -> None:
        del self._of(key)[key]

    def __iter__(self) -> Iterator[VolumeKey]:
        return iter((*self._own, *(key for key in self._shared if key[0] in self._shared_pools)))

    def __len__(self) -> int:
        return len(tuple(iter(self)))

    def _of(self, key: VolumeKey) -> dict[VolumeKey, T]:
        return self._shared if key[0] in self._shared_pools else self._own


class SimulatedStorage:
    """``pools`` has the sizes in GiB of each pool's volumes, by name. ``over`` has their backing
    files, a volume or a copy of an image, by pool and name. ``making`` are the volumes that libvirt
    is copying an image into, ``partial`` those that are not fully copied from another node yet, and
    ``blank`` those that no guest has written to. ``contents`` has what guests have written.
    ``lazy`` are the volumes that read from a vault what they lack, with their relays' sockets.
    ``unflushed`` are the copies that a loss of power leaves partial. In ``ceph_pools``, an
    image's copy is a volume: its base image. ``helpers`` has the pool in which each domain's helper
    merges without locks. ``resumable`` has the checkpoints of direct copies, by work.
    ``starts`` counts the guests that have opened each volume, which changes its times.
    """

    def __init__(
        self,
        pools: dict[str, dict[str, int]],
        over: VolumeMap[str] | None = None,
        contents: VolumeMap[VolumeContent] | None = None,
    ) -> None:
        self.pools = pools
        # Those of the node's present agent.
        self.keys = NodeKeys()
        self.ceph_pools: set[str] = set()
        self.consoles: dict[str, ConsoleLog] = {}
        self.copies: dict[str, bytearray] = {}
        self.copies_bytes_max = 64 * GIB
        self.copying_s = 0.2
        self.over = VolumeMap[str]() if over is None else over
        self.contents = VolumeMap[VolumeContent]() if contents is None else contents
        self.making: dict[VolumeKey, None] = {}
        self.partial: dict[VolumeKey, None] = {}
        self.unflushed: dict[VolumeKey, None] = {}
        self.resumable: dict[str, list[PartialCopy]] = {}
        self.starts = Counter[VolumeKey]()
        self.blank: dict[VolumeKey, None] = {}
        self.lazy: dict[VolumeKey, str] = {}
        self.helpers: dict[str, str] = {}
        self.overcommitted: set[str] = set()
        self._flushed: dict[str, None] = {}

    def pool(self, name: str) -> dict[str, int]:
        if name not in self.pools:
            raise HypervisorError(f"this node has no storage pool {name!r}")
        return self.pools[name]

    def free_gib(self, pool: PoolFacts) -> float:
        used_gib = sum(self.pools[pool.name].values()) * self.written_fraction(pool.name)
        return max(0.0, pool.capacity_gib - used_gib)

    def written_fraction(self, pool: str) -> float:
        """Return how much of its size each volume takes: full ones would defeat overcommit."""
        return 0.25 if pool in self.overcommitted else 1.0

    def create(self, file: PoolFile, size_gib: int, key: str) -> None:
        """Create an empty volume. Raises HypervisorError if it exists, and KeyMissing."""
        volumes = self.pool(file.pool)
        if file.name in volumes:
            raise HypervisorError(f"a volume {file.name!r} already exists")
        if key:
            self.keys.passphrase(key)
            self.content(file.pool, file.name).key = key
        volumes[file.name] = size_gib

    def key_of(self, file: PoolFile) -> str:
        """Return the key that a volume and its backing files have, except an image; else empty."""
        names = (name for name in self.chain(file) if not name.startswith("image-"))
        keys = {self.contents.get((file.pool, name), _EMPTY).key for name in names}
        return keys.pop() if len(keys) == 1 else ""

    def unlock(self, file: PoolFile) -> None:
        """Raise KeyMissing unless a QEMU can open a volume."""
        if key := self.contents.get((file.pool, file.name), _EMPTY).key:
            self.keys.passphrase(key)

    def ensure_volume(
        self, pool: str, volume: str, size_gib: int, *, make: bool, key: str = ""
    ) -> None:
        volumes = self.pool(pool)
        if volume not in volumes and not make:
            raise DiskMissing(f"pool {pool!r} has no volume {volume!r} here")
        if volume not in volumes:
            self.create(PoolFile(pool=pool, name=volume), size_gib, key)
        existing = volumes[volume]
        if existing < size_gib or (make and existing != size_gib):
            raise HypervisorError(
                f"volume {volume!r} in pool {pool!r} has {existing} GiB, not {size_gib}"
            )

    def delete_volume(self, pool: str, volume: str) -> None:
        if (pool, volume) in self.making:
            raise PoolAtWork(f"volume {volume!r} in pool {pool!r} is still being created")
        self.pool(pool).pop(volume, None)
        self.over.pop((pool, volume), None)
        self.partial.pop((pool, volume), None)
        self.unflushed.pop((pool, volume), None)
        self.blank.pop((pool, volume), None)
        self.contents.pop((pool, volume), None)
        self.lazy.pop((pool, volume), None)

    def begin_copy(self, peer: SimulatedStorage, file: FileCopy) -> None:
        """Create the volume for the copy of a file in ``peer``, which may be this storage."""
        original, copy = file.original, file.copy
        originals, volumes = peer.pool(original.pool), self.pool(copy.pool)
        if original.name not in originals:
            raise HypervisorError(f"the VM's node has no volume {original.name!r}")
        below = peer.over.get((original.pool, original.name))
        if original.pool in peer.ceph_pools:
            self.pool(original.pool)  # the node reads it from Ceph itself
        if below is not None and image_of_volume(below) and file.original_below is None:
            below = below if copy.pool == original.pool else None  # flattened as it leaves
        elif below != (file.original_below or file.image) and not (below is None and file.image):
            raise HypervisorError(f"volume {original.name!r} has the backing file {below!r}")
        if copy.name in volumes:
            raise HypervisorError(f"a volume {copy.name!r} already exists")
        volumes[copy.name] = originals[original.name]
        if key := peer.contents.get((original.pool, original.name), _EMPTY).key:
            self.content(copy.pool, copy.name).key = key
        self.partial[copy.pool, copy.name] = None
        if file.adds_backing:
            below = file.below
        if below is not None:
            self.over[copy.pool, copy.name] = file.below or below

    def chain(self, file: PoolFile) -> tuple[str, ...]:
        """Return the backing chain of a volume, lowest first; the volume itself is the last."""
        names = [file.name]
        while (below := self.over.get((file.pool, names[0]))) is not None:
            names.insert(0, below)
        return tuple(names)

    def read(self, file: PoolFile) -> dict[int, int]:
        """Return what a guest sees of a disk that is written to ``file``: its written blocks."""
        found: dict[int, int] = {}
        for name in self.chain(file):
            found |= self.content(file.pool, name).blocks
        return found

    def write(self, file: PoolFile, block: int, content: int) -> None:
        """Write a block of a disk, as a guest does."""
        written = self.content(file.pool, file.name)
        written.blocks[block] = content
        for changed in written.checkpoints.values():
            changed.add(block)

    def content(self, pool: str, volume: str) -> VolumeContent:
        return self.contents.setdefault((pool, volume), VolumeContent())

    def commit(self, pool: str, upper: str, lower: str) -> None:
        """Write what is in one file into another."""
        self.content(pool, lower).blocks |= self.content(pool, upper).blocks

    def take_over_checkpoints(self, pool: str, overlay: str, below: str) -> None:
        """Go on marking in the new file of a running guest's disk."""
        self.copy_checkpoints(PoolFile(pool=pool, name=below), PoolFile(pool=pool, name=overlay))

    def copy_checkpoints(self, original: PoolFile, copy: PoolFile) -> None:
        known = self.content(original.pool, original.name).checkpoints
        self.content(copy.pool, copy.name).checkpoints = {
            name: set(changed) for name, changed in known.items()
        }

    def lose_checkpoints(self, files: Iterable[PoolFile]) -> None:
        """Lose the dirty bitmaps, as when a QEMU that has the files open is killed."""
        for file in files:
            self.content(file.pool, file.name).checkpoints.clear()

    def is_whole(self, file: PoolFile) -> bool:
        """Return whether a volume and its whole backing chain are complete."""
        there = self.pool(file.pool).keys() | self.copies.keys()
        return all(
            name in there and (file.pool, name) not in self.partial for name in self.chain(file)
        )

    def flush(self) -> None:
        """Make the copies of images survive a power loss."""
        self._flushed = dict.fromkeys(self.copies)

    def lose_power(self) -> None:
        """Lose the data that was not flushed to disk."""
        self.making.clear()
        self.helpers.clear()
        self.partial |= self.unflushed
        self.unflushed.clear()
        for image, content in self.copies.items():
            if image not in self._flushed:
                content[:] = bytes(len(content))

    def volumes(self, pool: str) -> tuple[str, ...]:
        return tuple(sorted(self.pool(pool)))

    def check_arrival(self, question: DestinationQuestion) -> list[FieldError]:
        """Return why a VM's disks prevent it from moving to the node."""
        blockers = []
        written = written_files(question.vm_id, question.spec, question.disks)
        for disk, file in zip(question.spec.disks, written, strict=True):
            volume, pool = file.name, self.pools.get(disk.pool)
            copied = disk.name in question.copied
            if pool is None:
                blockers.append(
                    FieldError("", "missing_pool", f"no storage pool {disk.pool!r} here")
                )
            elif not copied and pool.keys().isdisjoint(possible_tops(question.disks, volume)):
                blockers.append(FieldError("", "disk_not_shared", f"no volume {volume!r} here"))
            elif copied and files_of_disk(pool, question.vm_id, disk, volume):
                blockers.append(
                    FieldError("", "volume_exists", f"a volume {volume!r} already exists here")
                )
        return blockers
