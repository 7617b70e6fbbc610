"""Defines what the records of VMs, volumes and operations say about starts from standbys."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class StandbyJournal(Struct, frozen=True, kw_only=True, tag="standby_start", gc=False):
    """The copy that a VM is to start from, and its series. ``asked``: a user has chosen it.

    ``is_missing``: its node lacks a file of it.
    """

    series: str
    copy: str
    asked: bool = False
    is_missing: bool = False


class StandbyStart(Struct, frozen=True, kw_only=True, gc=False):
    """A VM's last start from a standby, at ``at``.

    What its guest wrote between ``missing_from`` and ``missing_until``, when its node was confirmed
    off, is missing. The two are equal if nothing is.
    """

    at: datetime
    missing_from: datetime
    missing_until: datetime


class SalvagedOn(Struct, frozen=True, kw_only=True, gc=False):
    """A volume that was one of the VM's disks until its node was lost, and that node.

    The VM does not move there while the volume exists: its files have the same names.
    """

    volume: str
    node: str


class Salvage(Struct, frozen=True, kw_only=True, gc=False):
    """The origin of a volume that was the disk ``disk`` of a VM until that started from a standby.

    ``tops`` are the files that the guest may have written to last, newest first; empty once the
    node has returned, and has put the volume's own file over the right one. ``other_files`` are
    those of the disk and its snapshots, which are deleted with the volume. ``firmware`` is the id
    of the ``SavedFirmware`` that the start replaced.
    """

    vm: str
    domain_name: str
    disk: str
    tops: tuple[str, ...] = ()
    other_files: tuple[str, ...] = ()
    firmware: str = ""
