"""Defines what a VM's and an operation's record say about an import.

docs/decisions/0047-imports.md has the table of which guest may run at each step.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class Hold(OpenEnum):
    """Why an imported VM must not start.

    ``arriving``: the cutover is not complete. ``back``: the import was rolled back to the source
    VM. ``restored``: the control plane was restored, and does not know which of the two may run.
    """

    NONE = "none"
    ARRIVING = "arriving"
    BACK = "back"
    RESTORED = "restored"
    UNKNOWN = "unknown"


class OldSelf(Struct, frozen=True, kw_only=True, gc=False):
    """The VM also exists at an import source. ``name`` is that of the import ``id``."""

    id: str
    name: str
    hold: Hold = Hold.ARRIVING

    @property
    def why_held(self) -> str:
        """Why the VM must not start, and what to do; empty if it may."""
        if self.hold is Hold.NONE:
            return ""
        if self.hold is Hold.BACK:
            return (
                "its import was rolled back to the source VM (import back): clone it to access "
                "its data, or delete it and import it again"
            )
        if self.hold is Hold.RESTORED:
            return (
                "the cluster was restored from a backup, and its source VM may be running again: "
                f"see novacron import show {self.name}"
            )
        return f"its source VM is not confirmed to be off: see novacron import show {self.name}"


class Handover(Struct, frozen=True, kw_only=True, gc=False):
    """The part of a restore in which a VM takes over from its source VM.

    ``touched``: the source VM may have been asked to shut down, or locked. It has ``shutdown_s``
    for that, and was last asked at ``asked_at``. ``is_off``: it was seen off, with ``stamp``.
    ``confirmed``: a user has confirmed that it is off. ``without_source``: the source is dead, and
    an earlier copy is used. ``by_hand`` says why a person has to shut it down. ``no_rollback``:
    a user has accepted that the source may be unable to start it again.
    """

    shutdown_s: int
    confirmed: bool = False
    without_source: bool = False
    touched: bool = False
    asked_at: datetime | None = None
    is_off: bool = False
    stamp: str = ""
    by_hand: str = ""
    no_rollback: bool = False


class WayBackJournal(Struct, frozen=True, kw_only=True, tag="import_back", gc=False):
    """An import's rollback. ``asked``: the imported VM was told to stop within ``shutdown_s``.
    ``was_running``: its desired state was running until then.
    """

    shutdown_s: int
    asked: bool = False
    was_running: bool = False
