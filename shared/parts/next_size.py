"""Records the size that a VM gets at its next start, and those of its last starts."""

from __future__ import annotations

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class Postponed(OpenEnum):
    """Why a pending resize was not applied at the last start; each later start retries it."""

    NO_ROOM = "no_room"
    START_FAILED = "start_failed"
    UNKNOWN = "unknown"


class NextSize(Struct, frozen=True, kw_only=True, gc=False):
    """The size of a VM from its next start on, and the name of the flavor that it comes from.

    ``postponed``: the VM has started with its old size since, for this reason.
    """

    vcpus: int
    memory_mib: int
    flavor: str | None = None
    postponed: Postponed | None = None


class EarlierSize(Struct, frozen=True, kw_only=True, gc=False):
    """The size of a VM's starts up to ``generation``, which libvirt may still carry out late.

    ``has_room``: its node reserves capacity for this size until the next start has succeeded or
    failed.
    """

    generation: int
    size: NextSize
    has_room: bool = False
