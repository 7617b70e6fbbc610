"""Defines what the control plane and the agents tell each other about encrypted disks.

An encrypted file is qcow2 with LUKS inside. It has a random data key of its own, which the
*passphrase* of a tenant's key unlocks. Records and headers name that key by its id.
"""

from __future__ import annotations

from msgspec import Struct

from shared.errors import HypervisorError

# This condition exists, and is False, while a disk's headers contradict the VM's record.
ENCRYPTED = "Encrypted"


class KeyMissing(HypervisorError):
    """Lasts until the node gets the key; a start's permit stays unused meanwhile."""

    code = "key_missing"
    http_status = 409
    retryable = True


class DiskInClear(HypervisorError):
    """Lasts until an operator removes the file; a start's permit stays unused meanwhile."""

    code = "disk_in_clear"
    http_status = 409


class DiskKey(Struct, frozen=True, gc=False):
    """A disk by its name in the spec, and the id of the key that its files have; empty for none."""

    disk: str
    key: str


class ChainFile(Struct, frozen=True, gc=False):
    """A file in the backing chain of an encrypted disk. Only an image has no ``key``."""

    path: str
    format: str = "qcow2"
    key: str = ""


class DesiredKey(Struct, frozen=True, kw_only=True, gc=False):
    """A key for a node's disks. Without a ``passphrase``, the node keeps the one that it has.

    ``record`` is the key's record, encrypted, which the node offers to a restored control plane.
    Nodes store neither of the two.
    """

    id: str
    passphrase: str = ""
    record: bytes = b""

    def __repr__(self) -> str:
        return f"DesiredKey(id={self.id!r}, …)"  # the passphrase stays out of logs
