"""Defines where a VM is in an import source, and which of its disks are copied."""

from __future__ import annotations

from msgspec import Struct


class SourcePlace(Struct, frozen=True, kw_only=True):
    """``source`` is its id. ``host_key`` is as in known_hosts: its type, a space, and base64."""

    source: str
    url: str
    host_key: str


class DiskToCopy(Struct, frozen=True, kw_only=True, gc=False):
    """``name`` is that of the disk here, ``ref`` that in the definition at the source.

    The copy has ``size_bytes``: zeros follow the end of a smaller disk, and a larger one fails.
    """

    name: str
    ref: str
    size_bytes: int
