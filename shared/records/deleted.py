"""Records deleted VMs and volumes, whose disks are kept until they are purged."""

from __future__ import annotations

from datetime import datetime

from shared.model import Record, Vm
from shared.parts.deletion import Deletion
from shared.parts.expiry import Retention
from shared.records.images import Image
from shared.records.volumes import Volume
from shared.text.open_enum import OpenEnum


class PurgeCause(OpenEnum):
    """``limit``: its tenant has too many. ``orphaned``: something that it needs was deleted.
    ``empty``: it has no disks on its node any more, or never had them.
    """

    REQUEST = "request"
    AGE = "age"
    SPACE = "space"
    LIMIT = "limit"
    ORPHANED = "orphaned"
    EMPTY = "empty"
    UNKNOWN = "unknown"


class Deleted(Record, frozen=True, kw_only=True):
    """Either ``vm`` or ``volume`` is the last record that had this id.

    ``node`` is responsible for its files; empty if it has none. Nodes know the deletion by its
    ``number``, which was assigned or confirmed in ``epoch``. ``used_bytes`` is by pool, and None
    until that node has recorded this number. ``doubted_in`` is the epoch after whose restore no
    node knew it as deleted. Once ``purge`` is set, it can no longer be undeleted. Its files in
    ``lost_pools`` are out of reach for good, also if a new pool gets such a name, or are
    purged already. ``is_partly_measured``: another node has measured only its shared files.
    """

    tenant: str
    name: str
    deleted_at: datetime
    deletion: Deletion
    vm: Vm | None = None
    volume: Volume | None = None
    node: str = ""
    number: int
    epoch: int
    used_bytes: dict[str, int] | None = None
    doubted_in: int = 0
    retention: Retention
    purge: PurgeCause | None = None
    lost_pools: tuple[str, ...] = ()
    is_partly_measured: bool = False

    @property
    def kind(self) -> str:
        """The prefix of its events and audit actions."""
        return "volume" if self.vm is None else "vm"


class KeptImage(Record, frozen=True, kw_only=True):
    """The last record of a deleted image, whose content stays for the disks of deleted VMs."""

    image: Image
