"""Records volumes: disks that outlive the VM that uses them."""

from __future__ import annotations

from datetime import datetime

from shared.journals.standby_starts import Salvage
from shared.model import DEFAULT_TENANT, Record
from shared.parts.attachments import UnconfirmedTop
from shared.parts.disk_moves import DiskPivot
from shared.parts.spec_parts import IoLimits


class Volume(Record, frozen=True, kw_only=True):
    """``vm`` has it attached, as its disk ``disk``; then the VM's record has its state.

    While it is detached, ``files`` are its files, on ``node``: none before it was attached for the
    first time, and any node in a shared pool. ``change`` is the highest number in a name of its
    files. A ``protected`` one cannot be deleted. ``restore`` is the operation that still brings its
    data from a backup; empty for all others. ``salvage``: it was a disk of a VM whose node was
    lost. ``outdated``: how another tool had changed the disks of its deleted VM, so that its files
    may lack the newest data; the next attach needs a confirmation. ``unconfirmed_top``: its VM was
    deleted before a node confirmed the top file, so the next attach may create that file.
    ``pivot``: it left its VM before the node said whether the guest continued in a new file. A node
    has to tell that from the files before the next attach.

    Its files must be encrypted with ``key``, if it has one. ``is_encrypted`` is what their headers
    said when a node last created or read them.
    """

    name: str
    tenant: str = DEFAULT_TENANT
    created_at: datetime
    updated_at: datetime
    size_gib: int
    pool: str = "default"
    node: str | None = None
    files: tuple[str, ...] = ()
    vm: str | None = None
    disk: str = ""
    change: int = 0
    protected: bool = False
    deleting: bool = False
    restore: str = ""
    salvage: Salvage | None = None
    limits: IoLimits = IoLimits()
    outdated: str = ""
    unconfirmed_top: UnconfirmedTop | None = None
    pivot: DiskPivot | None = None
    key: str = ""
    is_encrypted: bool = False
