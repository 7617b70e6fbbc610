"""Defines what ties a VM to its VM group, and the check that tells whether it is ready."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class CheckKind(OpenEnum):
    """The VM's node makes all checks but LOAD_BALANCER, whose result comes from OVN."""

    AGENT = "agent"
    TCP = "tcp"
    HTTP = "http"
    LOAD_BALANCER = "load-balancer"
    UNKNOWN = "unknown"


class ReadyCheck(Struct, frozen=True, kw_only=True, gc=False):
    kind: CheckKind = CheckKind.AGENT
    port: int = 0
    path: str = ""

    def __str__(self) -> str:
        """Return the notation of the API, such as ``http:80/health``."""
        return f"{self.kind.value}:{self.port}{self.path}" if self.port else self.kind.value


class Probe(Struct, frozen=True, kw_only=True, gc=False):
    """A check for a node to repeat while the guest runs. ``address`` is from the VM's record."""

    check: ReadyCheck
    address: str = ""


class ProbeResult(Struct, frozen=True, kw_only=True, gc=False):
    """The latest result of a check; ``failure`` says why it failed, and is empty if it passed.

    A failure is not conclusive if the node may have no route to the guest.
    """

    check: ReadyCheck
    failure: str = ""
    is_conclusive: bool = True


class Health(OpenEnum):
    READY = "ready"
    FAILING = "failing"
    UNKNOWN = "unknown"


class Removal(Struct, frozen=True, kw_only=True, gc=False):
    """The group has begun to remove a member, which gets no new connections from now on.

    ``shut_down``: the notice period is over, and the group has requested the guest's shutdown.
    """

    cause: str
    since: datetime
    shut_down: bool = False


class Membership(Struct, frozen=True, kw_only=True, gc=False):
    """``group`` is the id of the VM group, and ``version`` the one that the VM was created from.

    ``health`` is the result of ``check`` since ``since``, and ``failure`` the reason for FAILING.
    ``was_ready``: this check has passed at least once. ``has_settled``: it has passed for a while
    without a break. ``overdue``: that did not happen in the time allowed. ``grace_since``: a member
    that was stopped, paused or being restored runs again since then, and is not deleted yet.
    """

    group: str
    group_name: str
    version: int
    check: ReadyCheck
    since: datetime
    health: Health = Health.UNKNOWN
    failure: str = ""
    was_ready: bool = False
    has_settled: bool = False
    overdue: bool = False
    removal: Removal | None = None
    grace_since: datetime | None = None
