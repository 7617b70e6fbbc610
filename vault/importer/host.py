"""Defines what the importer asks of each kind of source."""

import abc
from typing import Any, Dict, List, Mapping, NamedTuple, Optional, Sequence, Tuple

from vault.importer.formats.described import Described, Image

RUNNING, PAUSED, OFF, UNKNOWN = "running", "paused", "off", "unknown"
# Codes of obstacles with which a shutdown would lose the VM, or would not last.
FORBID_SHUTDOWN = (
    *("managed_by_ha", "other_node", "restarts_itself", "transient", "unreadable"),
    *("cannot_control", "hosts_source", "managed"),
)


class VmState(NamedTuple):
    """The state of a VM, with the obstacles that only its host knows, as code and message.

    ``stamp`` is empty if the host knows of no start, or has forgotten the last one. ``is_stopped``:
    the guest is off, also where ``power`` is unknown because its starts cannot be read.
    ``has_lock``: any part of an import's lock is there. ``by_hand`` and ``lockless`` are as in
    ``OldGuest``. ``start_risk`` is an obstacle only to a rollback, and a user may accept it.
    """

    name: str
    power: str
    stamp: str = ""
    locked: bool = False
    autostart: bool = False
    is_stopped: bool = False
    has_lock: bool = False
    obstacles: Tuple[Tuple[str, str], ...] = ()
    by_hand: str = ""
    lockless: bool = False
    start_risk: Optional[Tuple[str, str]] = None

    def guest(self) -> Dict[str, Any]:
        """Return it as an ``OldGuest``."""
        names = ("power", "locked", "stamp", "autostart", "by_hand", "lockless")
        return {name: getattr(self, name) for name in names}


def unreadable(name: str, error: Exception) -> VmState:
    """Return the state of a VM that could not be inspected: neither off nor missing."""
    message = f"it could not be inspected: {error}"
    return VmState(name, UNKNOWN, obstacles=(("unreadable", message),))


class Host(abc.ABC):
    """A source. All methods raise SourceRequestFailed."""

    # Files have no guest. Only a source with guests needs the last four methods.
    has_guests = True
    # Any other source has ``open_disk``, and can read only the disks of a guest that is off.
    uses_qemu_nbd = True
    # Between two polls for a guest to go off.
    poll_s = 0.1

    @abc.abstractmethod
    def states(self, wanted: Sequence[str]) -> Dict[str, VmState]:
        """Return the VMs by key: all, or those whose key or name is wanted."""

    @abc.abstractmethod
    def describe(self, key: str) -> Described:
        """Return the definition and the disks of a VM that ``states`` has returned."""

    def prepare(self, keys: Sequence[str]) -> None:  # noqa: B027
        """Do at once what ``describe`` needs for all these VMs."""

    def is_gone(self, key: str) -> bool:
        """Return whether a VM that ``states`` has not returned is gone for certain."""
        return True

    def is_replaced(self, key: str, uuid: str) -> bool:
        """Return whether a key is certain to belong to another VM than the one with ``uuid``."""
        return False

    def find_again(self, uuids: Mapping[str, str]) -> Dict[str, Dict[str, VmState]]:
        """Return the VMs that have the UUIDs of missing ones, by the missing and the new keys."""
        return {}

    def close(self) -> None:  # noqa: B027
        """End the visit, from any thread."""

    def open_disk(self, image: Image) -> Any:
        """Return a reader with the methods of ``NbdExport``."""
        raise NotImplementedError

    def probe_disks(self, key: str) -> List[Tuple[str, str]]:
        """Return the obstacles to a copy, for a source whose ``describe`` opens no disk."""
        return []

    def shut_down(self, key: str) -> None:
        """Ask a guest to shut down, and do not wait for it."""
        raise NotImplementedError

    def lock(self, key: str, state: VmState) -> None:
        raise NotImplementedError

    def unlock(self, key: str, state: VmState, autostart: bool) -> None:
        raise NotImplementedError

    def start(self, key: str) -> None:
        raise NotImplementedError
