"""Defines what records and messages say about a disk that moves to another pool, or pivots.

Every file of the disk gets a new name there, with a number of its own. So no name ever means two
files, and nothing that an abandoned move has left can be taken for a file of a later one.
"""

from __future__ import annotations

from msgspec import Struct


class MovedFile(Struct, frozen=True, kw_only=True, gc=False):
    """The name of a file in the old pool, and that of its copy in the new one."""

    original: str
    copy: str


class DiskMove(Struct, frozen=True, kw_only=True, gc=False):
    """The move of a disk from the pool ``source`` to ``pool``.

    ``files`` are those of the disk and its snapshots; the guest writes to the last. ``change`` is
    the number of the change that names the copies, and ``switching`` says that the record has it.
    ``shared``: other nodes see the new pool, so the copies must not lie over this node's copy of an
    image. ``mib_per_s`` limits the copying; 0 for no limit.

    With a ``key``, the move encrypts the disk within its pool: all its files have the same copy.
    """

    operation: str
    disk: str
    source: str
    pool: str
    files: tuple[MovedFile, ...]
    change: int
    shared: bool = False
    mib_per_s: int = 0
    switching: bool = False
    key: str = ""

    @property
    def names(self) -> dict[str, str]:
        """The names of the copies, by those of the originals."""
        return {file.original: file.copy for file in self.files}


class DiskMoveJournal(Struct, frozen=True, kw_only=True, tag="move_disk", gc=False):
    """``node`` copies the files; empty for a disk that has none yet. ``change`` and ``copies``, the
    names of the new files, are as in ``DiskMove``.
    """

    disk: str
    source: str
    pool: str
    node: str = ""
    change: int = 0
    copies: tuple[str, ...] = ()
    mib_per_s: int = 0
    key: str = ""


class EncryptJournal(Struct, frozen=True, kw_only=True, tag="encrypt", gc=False):
    """The ``disks`` of a VM get ``key``; ``child`` is the operation of the latest, ``disk``."""

    key: str
    disks: tuple[str, ...]
    mib_per_s: int = 0
    disk: str = ""
    child: str = ""


class DiskPivot(Struct, frozen=True, kw_only=True, gc=False):
    """Allows a guest to continue in the file ``new``, for a merge, until its node has reported.

    ``new`` has the number ``change``. It replaces the top file ``old``, or ``is_overlay`` of it.
    """

    disk: str
    pool: str
    old: str
    new: str
    change: int
    is_overlay: bool = False


class PivotRequest(Struct, frozen=True, kw_only=True, gc=False):
    """An agent's request for a ``DiskPivot``; void unless ``change`` is the record's last one."""

    disk: str
    change: int
    is_overlay: bool = False


class PivotResult(Struct, frozen=True, kw_only=True, gc=False):
    """Whether the ``DiskPivot`` with the number ``change`` was made; if not, it never will be."""

    change: int
    is_made: bool
