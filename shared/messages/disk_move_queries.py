"""Defines what the control plane asks a node about the move of a disk, or a merge.

A question is the payload of a query of the kind ``DISK_MOVE``, and changes nothing: the VM's record
alone tells the node what to do.
"""

from __future__ import annotations

from msgspec import Struct

from shared.model import Problem
from shared.parts.attachments import PoolFile


class AskMoveState(Struct, frozen=True, kw_only=True, tag="state"):
    """Answered with ``MoveState``; while the copying goes on, only after a moment."""

    operation: str


class AskFileSizes(Struct, frozen=True, kw_only=True, tag="sizes"):
    """Answered with the number of bytes that the files take in their pools."""

    files: tuple[PoolFile, ...]


class AskMergeProgress(Struct, frozen=True, kw_only=True, tag="merge"):
    """Answered with ``MergeProgress``; agents of 0.7 do not know it."""


MoveQuestion = AskMoveState | AskFileSizes | AskMergeProgress


class MergeProgress(Struct, frozen=True, kw_only=True):
    """The commit of one file of a running guest's disk; ``disk`` is empty while there is none."""

    disk: str = ""
    bytes_done: int = 0
    bytes_total: int = 0


class MoveState(Struct, frozen=True, kw_only=True):
    """``is_ready``: the guest can go on in the copies. ``has_files``: some of them may exist, and
    are not the disk's yet. After a ``problem``, the node copies no more.
    """

    is_ready: bool = False
    has_files: bool = False
    bytes_done: int = 0
    bytes_total: int = 0
    problem: Problem | None = None
