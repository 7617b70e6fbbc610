"""Defines the calls by which replicas have a vault go to an import source.

They are part of ``shared/messages/vault.py``. The vault waits some seconds for the source; then it
refuses with ``unavailable``, and the same request waits on for the same answer. A source that
cannot be reached is ``source_unreachable``. One that answers with a fault, refuses the vault's key
or shows another host key is ``source_failed``: it is not dead.
"""

from __future__ import annotations

from msgspec import Struct

from shared.messages.source_vms import FoundVm, OldGuest
from shared.parts.import_sources import DiskToCopy, SourcePlace

# The epoch and the revision of the records from which a replica has decided a request. The vault
# carries out none for a VM after it has seen a later one: an order to start an old guest that
# was delayed must not arrive after the new guest got its right.
Decided = tuple[int, int]


class ReadHostKey(Struct, frozen=True, kw_only=True, tag="read_host_key"):
    """Ask a host for its key, without logging in. Answered with ``HostKeyRead``."""

    url: str


class ListVms(Struct, frozen=True, kw_only=True, tag="list_source_vms"):
    """Answered with ``VmsFound``: all, or those whose key or name is in ``wanted``.

    vSphere can narrow all to those below a ``folder``, and to ``at_most`` so many. With
    ``for_rollback``, the vault may retry a password that the source has refused. ``uuid`` is as in
    ``ReleaseGuest``, for the one key in ``wanted``.
    """

    place: SourcePlace
    wanted: tuple[str, ...] = ()
    folder: str = ""
    at_most: int = 0
    for_rollback: bool = False
    uuid: str = ""


class InspectGuests(Struct, frozen=True, kw_only=True, tag="look_at_guests"):
    """Answered with ``GuestsSeen``, as they were after the request came.

    With ``decided``, no earlier request for these VMs is still being carried out then.
    ``uuids`` are in the order of ``keys``; vSphere searches a missing VM by its UUID. At
    Proxmox VE, a VM is gone if its id belongs to a VM with another UUID.
    """

    place: SourcePlace
    keys: tuple[str, ...]
    decided: Decided | None = None
    uuids: tuple[str, ...] = ()


class ShutDownGuest(Struct, frozen=True, kw_only=True, tag="shut_down_guest"):
    """Ask a guest to shut down, never by force, and do not wait. Answered with ``GuestsSeen``.

    ``no_rollback``: also if the source may be unable to start it again.
    """

    place: SourcePlace
    key: str
    decided: Decided
    no_rollback: bool = False


class LockGuest(Struct, frozen=True, kw_only=True, tag="lock_guest"):
    """Lock a VM if its guest is off, or goes off within a moment.

    Answered with ``VmsFound``, as it is after that. Files have no lock.
    """

    place: SourcePlace
    key: str
    decided: Decided


class ReleaseGuest(Struct, frozen=True, kw_only=True, tag="release_guest"):
    """Take an import's lock from a VM, if it has one, and ``start`` its guest if that is off.

    ``autostart``: it had that before the lock. If vSphere has given a VM to start a new id, it is
    searched by its ``uuid``, and keeps ``key`` in the answer. Answered with ``GuestsSeen``.
    """

    place: SourcePlace
    key: str
    decided: Decided
    start: bool
    autostart: bool = False
    uuid: str = ""


class CopyDisks(Struct, frozen=True, kw_only=True, tag="copy_disks"):
    """Begin a backup of a VM at a source, or poll it. Answered with ``VaultJobState``.

    ``vm`` is the import's id; ``record`` is as for ``SaveDisks``. Only what differs from the newest
    copy is sent, also from an interrupted copy. A copy is not crash-consistent (``many_moments``)
    unless the guest was off and its stamp unchanged from beginning to end; with ``at_rest``
    (offline), an inconsistent copy fails.

    A cloud's disks are read from ``snapshots``: by ref, the ids of artifacts that may not be ready
    yet. Such a copy is always crash-consistent.
    """

    place: SourcePlace
    key: str
    target: str
    vm: str
    backup: str
    disks: tuple[DiskToCopy, ...]
    record: bytes = b""
    at_rest: bool = False
    snapshots: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"CopyDisks(backup={self.backup!r}, …)"  # the TPM state stays out of logs


SourceRequest = (
    ReadHostKey | ListVms | InspectGuests | ShutDownGuest | LockGuest | ReleaseGuest | CopyDisks
)


class HostKeyRead(Struct, frozen=True, kw_only=True, tag="host_key"):
    """``authorized_line`` lets the vault in, once it is in that host's ``authorized_keys``."""

    host_key: str
    authorized_line: str


class VmsFound(Struct, frozen=True, kw_only=True, tag="source_vms"):
    vms: tuple[FoundVm, ...]


class GuestsSeen(Struct, frozen=True, kw_only=True, tag="guests"):
    """``guests`` are by key. A missing guest is certain to no longer exist at the source; a guest
    that could not be inspected has an unknown power state.
    """

    guests: dict[str, OldGuest]


SourceAnswer = HostKeyRead | VmsFound | GuestsSeen
