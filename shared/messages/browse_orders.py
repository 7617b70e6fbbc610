"""Defines what the control plane asks of the agent that runs a helper for a backup's files.

An order is the payload of a query of the kind ``BROWSE``, and is answered with a ``HelperState``.
``work`` is the id of the helper's operation.
"""

from __future__ import annotations

from msgspec import Struct

from shared.messages.vault import Stage, VaultPlace
from shared.model import Problem

# A helper ends after this time without a request.
IDLE_LIMIT_S = 300.0


class RunHelper(Struct, frozen=True, kw_only=True, tag="run"):
    """Start a helper with the offered ``disks``, or report on it.

    Without ``tokens`` none is started, as after the restart of an agent whose helper had run.
    """

    work: str
    disks: tuple[str, ...]
    vault: VaultPlace
    tokens: dict[str, str]

    def __repr__(self) -> str:
        return f"RunHelper(work={self.work!r}, …)"  # the tokens stay out of logs


class AskHelper(Struct, frozen=True, kw_only=True, tag="ask"):
    """Dial the replica at ``address`` as for a console, and send it the answer to ``request``."""

    work: str
    request: bytes
    is_download: bool
    address: str
    token: str

    def __repr__(self) -> str:
        return f"AskHelper(work={self.work!r}, …)"  # the token stays out of logs


class EndHelper(Struct, frozen=True, kw_only=True, tag="end"):
    """End a helper, or what is left of one with this number of ``disks``."""

    work: str
    disks: int
    if_idle: bool = False


BrowseOrder = RunHelper | AskHelper | EndHelper


class HelperState(Struct, frozen=True, kw_only=True):
    """WAITING: it boots. WORKING: it takes requests. DONE and FAILED: its guest is gone."""

    stage: Stage
    problem: Problem | None = None
