"""Decides whether a file may be deleted, from the known uses of the node's files. Pure.

A file that something else needs always stays. If that cannot be ruled out, the owner of the file
decides. An adopted VM's file existed before NovaCron: clones and links of it can be anywhere, so it
stays. A file that NovaCron created has a unique name in its own pool, so only a deliberate
reference can need it. It stays if there is a sign of one, and is deleted otherwise: a single disk
in a home directory would else keep the files of every VM that is deleted on its node.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct

from agent.libvirt.storage.file_paths import ResolvedFile
from shared.parts.attachments import PoolFile


class Claim(Struct, frozen=True, kw_only=True):
    """Something on the node that needs the file at ``path``; ``by`` describes it.

    ``is_disk``: the file holds a guest's data. ``domain`` is the domain whose disk it is. ``over``
    is the volume that has the file as its backing file, if any: once that volume is deleted, the
    claim ends.
    """

    path: str
    by: str
    is_disk: bool = True
    domain: str = ""
    over: PoolFile | None = None


class Uncertainty(Struct, frozen=True, kw_only=True):
    """Something that could not be determined, and may concern any file.

    ``volume`` is the only volume name that would match a file created by NovaCron; None for any.
    ``pool`` is the pool any of whose files may be meant.
    """

    reason: str
    volume: str | None = ""
    pool: str = ""


class FileOnNode(Struct, frozen=True, kw_only=True):
    """A file to delete, and the directories above it.

    ``same_size`` maps paths that the agent may not read to whether their size equals the file's;
    paths whose size libvirt does not report are left out.
    """

    file: PoolFile
    path: str
    place: ResolvedFile
    parents: tuple[ResolvedFile, ...]
    loop_device: str = ""
    same_size: Mapping[str, bool] = {}


class Use(enum.IntEnum):
    """The certainty that something needs a file. OPEN: it cannot be ruled out. LIKELY: there is a
    sign of it, also for a file created by NovaCron. CERTAIN: it is known.
    """

    OPEN = 0
    LIKELY = 1
    CERTAIN = 2


class KeepReason(Struct, frozen=True):
    """The reason why a file stays."""

    reason: str
    use: Use


def judge(
    files: Iterable[FileOnNode],
    claims: Collection[Claim],
    places: Mapping[str, ResolvedFile],
    uncertainties: Collection[Uncertainty],
) -> dict[PoolFile, KeepReason]:
    """Return why files stay; those that may be deleted are left out.

    An overlay that is deleted as well is no reason to keep its backing file; one that stays is.
    """
    files = tuple(files)
    to_delete = {file.file for file in files}
    keep_reasons: dict[PoolFile, KeepReason] = {}
    while True:
        counted = [claim for claim in claims if claim.over not in to_delete]
        found = {
            file.file: keep_reason
            for file in files
            if file.file in to_delete
            if (keep_reason := _judge(file, counted, places, uncertainties)) is not None
        }
        if not found:
            return keep_reasons
        keep_reasons |= found
        to_delete -= found.keys()


def _judge(
    file: FileOnNode,
    claims: Collection[Claim],
    places: Mapping[str, ResolvedFile],
    uncertainties: Collection[Uncertainty],
) -> KeepReason | None:
    if file.loop_device:
        return KeepReason(f"{file.loop_device} is a loop device that uses it", Use.CERTAIN)
    possible: list[KeepReason] = []
    for claim in claims:
        place = places[claim.path]
        if place.is_same(file.place) or claim.path == file.path:
            return KeepReason(claim.by, Use.CERTAIN)
        if any(place.is_same(parent) for parent in file.parents):
            # A guest that shares the file's directory does not use the file as its disk.
            possible.append(KeepReason(f"{claim.by}, with all of {claim.path}", Use.OPEN))
        if is_out_of_sight(claim, place, file.place) and file.same_size.get(claim.path, True):
            use = Use.LIKELY if claim.path in file.same_size else Use.OPEN
            reason = f"{claim.by}, if {claim.path} leads to it: {_WHY_UNKNOWN}"
            possible.append(KeepReason(reason, use))
    for uncertainty in uncertainties:
        is_sign = uncertainty.volume in (None, file.file.name) or uncertainty.pool == file.file.pool
        use = Use.LIKELY if is_sign else Use.OPEN
        possible.append(KeepReason(uncertainty.reason, use))
    return max(possible, key=lambda keep_reason: keep_reason.use, default=None)


def is_out_of_sight(claim: Claim, place: ResolvedFile, file: ResolvedFile) -> bool:
    """Return whether the agent cannot tell if a guest's disk is this file."""
    # A file that libvirt has found exists, even if the agent cannot see it.
    return claim.is_disk and (file.inode is None or not place.is_known)


_WHY_UNKNOWN = "the agent may not read that path"
