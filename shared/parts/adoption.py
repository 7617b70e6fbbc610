"""Records how far NovaCron manages a VM whose domain others have made, or get.

Such a domain keeps its definition, name and UUID. Nothing of it is changed before an operator has
it managed, and then only its metadata and its autostart.
"""

from __future__ import annotations

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class AdoptionStage(OpenEnum):
    """WATCHED: seen and counted, but never changed. MARKING: its node is writing NovaCron's mark
    into its metadata. RELEASING: its node is removing that mark.
    """

    WATCHED = "watched"
    MARKING = "marking"
    MANAGED = "managed"
    RELEASING = "releasing"
    UNKNOWN = "unknown"


class Adoption(Struct, frozen=True, kw_only=True, gc=False):
    """``ties`` say what keeps the VM on its node; ``autostart`` is the original value, to be
    restored.

    ``settings`` are the ties that involve no data, and so do not prevent deletion. ``notes`` say
    where the record has more than the domain had when it was adopted. ``created``: NovaCron created
    the domain itself, and only releases it.
    """

    stage: AdoptionStage = AdoptionStage.WATCHED
    ties: tuple[str, ...] = ()
    settings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    autostart: bool = False
    created: bool = False
