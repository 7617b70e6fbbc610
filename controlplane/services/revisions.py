"""Formats and parses the opaque revisions that clients get.

The three kinds have different forms, so that they cannot be confused: an object's revision
``epoch.revision``, the cluster's ``epoch.revision.seq`` (lists and ``X-Novacron-Revision``), and an
event's id ``e<epoch>.<seq>``. A client can follow events from either of the last two. Clients may
order the cluster's revisions of one epoch by their numbers.
"""

from __future__ import annotations

import asyncio
import re

from msgspec import Struct

from controlplane.commands.read_barrier import ReadBarrier
from controlplane.services.context import Context
from controlplane.state.cluster_state import ClusterState
from shared.errors import FieldError, OutcomeUnknown, Unavailable, ValidationFailed

# Time that a client waits until this replica has what it has seen on another one.
CATCH_UP_S = 2.0
# 18 digits fit etcd's and SQLite's 64 bits.
_CLUSTER = re.compile(r"(?P<epoch>[0-9]{1,18})\.(?P<revision>[0-9]{1,18})\.(?P<seq>[0-9]{1,18})")
_EVENT = re.compile(r"e(?P<epoch>[0-9]{1,18})\.(?P<seq>[0-9]{1,18})")


class ClusterRevision(Struct, frozen=True):
    """A state of the cluster: etcd's revision and the last ``seq`` of history at that revision."""

    epoch: int
    revision: int
    seq: int

    def __str__(self) -> str:
        return f"{self.epoch}.{self.revision}.{self.seq}"


def epoch_of(state: ClusterState) -> int:
    cluster = state.cluster()
    return 0 if cluster is None else cluster.epoch


def object_revision(epoch: int, revision: int) -> str:
    return f"{epoch}.{revision}" if revision else ""


def present(state: ClusterState) -> ClusterRevision:
    return ClusterRevision(epoch_of(state), state.revision, state.last_seq)


def cluster_revision(state: ClusterState) -> str:
    return str(present(state))


def event_id(epoch: int, seq: int) -> str:
    return f"e{epoch}.{seq}"


def parse_cluster_revision(text: str) -> ClusterRevision | None:
    match = _CLUSTER.fullmatch(text)
    if match is None:
        return None
    return ClusterRevision(int(match["epoch"]), int(match["revision"]), int(match["seq"]))


async def catch_up(state: ClusterState, seen: ClusterRevision) -> None:
    """Wait until this replica has the revision that a client has seen, here or at another one.

    A revision from before a restore is ignored. Raises Unavailable.
    """
    try:
        async with asyncio.timeout(CATCH_UP_S):
            while seen.epoch >= epoch_of(state) and seen.revision > state.revision:
                await state.changes.wait()
    except TimeoutError:
        raise Unavailable(
            "this replica has not read the requested revision yet: try again"
        ) from None


def seq_after(state: ClusterState, since: str, parameter: str) -> int:
    """Return the ``seq`` in an event's id or a list's revision.

    Raises ValidationFailed, also for an earlier epoch: after a restore of etcd the same numbers
    belong to other events, and the client must list again.
    """
    match = _EVENT.fullmatch(since) or _CLUSTER.fullmatch(since)
    if match is None:
        message = "must be an event's id or a list's revision"
        raise ValidationFailed((FieldError(f"/{parameter}", "bad_format", message),))
    if int(match["epoch"]) != epoch_of(state):
        message = (
            "is from before a restore of the cluster: list again, and follow from that revision"
        )
        raise ValidationFailed((FieldError(f"/{parameter}", "expired", message),))
    return int(match["seq"])


async def catch_up_with_leader(context: Context) -> None:
    """Wait until this replica has all committed changes. Raises Unavailable."""
    try:
        await context.execute(ReadBarrier())
    except OutcomeUnknown as unknown:
        raise Unavailable(
            f"this replica cannot read the latest state at the moment: {unknown}"
        ) from unknown
