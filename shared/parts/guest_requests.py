"""Defines the one-shot requests to a guest that a VM's record holds for its node."""

from __future__ import annotations

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class RequestKind(OpenEnum):
    """Kinds of one-shot requests to a guest; the agent answers each once."""

    SHUTDOWN = "shutdown"
    SOFT_SHUTDOWN = "soft-shutdown"
    REBOOT = "reboot"
    RESET = "reset"
    MERGE = "merge"  # files of other tools over its disks
    UNKNOWN = "unknown"


class GuestRequest(Struct, frozen=True, kw_only=True, gc=False):
    """A numbered one-shot action for one generation; it is void for any other.

    A shutdown that the guest has not followed within ``deadline_s`` seconds ends in a stop. A soft
    shutdown is given up then, and the guest keeps running; a deadline of 0 withdraws it.
    """

    number: int
    kind: RequestKind
    generation: int
    deadline_s: float = 60.0
