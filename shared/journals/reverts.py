"""Defines the journal of a revert that powers its VM off first, and starts it afterwards."""

from __future__ import annotations

from msgspec import Struct


class RevertJournal(Struct, frozen=True, kw_only=True, tag="revert", gc=False):
    """``snapshot`` is an id. ``was_stopped``: the VM stays stopped unless it is reverted.

    Once the guest has ended, ``change`` is the number of the disk change that reverts the VM, or
    ``refusal`` says why there is none.
    """

    snapshot: str
    node: str
    was_stopped: bool = False
    change: int = 0
    refusal: str = ""
    # The guest resumes from the snapshot's memory, if it has any.
    memory: bool = True
