"""Records flavors: named sizes of VMs."""

from __future__ import annotations

from datetime import datetime

from shared.model import Record


class Flavor(Record, frozen=True, kw_only=True):
    """The size of VMs that are made with it; flavors are cluster-wide, as networks are.

    A flavor never changes: to resize one, delete it and make another of that name. VMs keep the
    size that they got. ``root_gib`` is the size of a VM's first disk.
    """

    name: str
    created_at: datetime
    vcpus: int
    memory_mib: int
    root_gib: int | None = None
    description: str = ""
