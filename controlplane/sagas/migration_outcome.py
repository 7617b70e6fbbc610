"""Decides which node has the guest after a live migration, from the domain's state on both.

libvirt's return code cannot decide this: a call that succeeded may have lost the guest, and a call
that failed may have moved it. Instead, both *ends* (source and destination) report an ``EndState``,
and the pair is looked up in a table. Every row that can occur was measured with libvirt 9.0.

An unreachable node counts as ``UNKNOWN``, and a rebooted node has no domain. A node that is proven
to be powered off counts as ``OFF``. Such a destination cannot report whether the guest ran there,
so a second table decides by what the guest may have written there.

Invariant: the source never resumes a guest that may have run on the destination.
"""

from __future__ import annotations

import enum

from shared.journals.migration import EndState


class MigrationOutcome(enum.Enum):
    """The location of the guest after a migration.

    - WAIT: the states do not prove a location yet.
    - SWITCHED: the destination has the guest, irreversibly.
    - STAYED: the source has the guest.
    - LOST: neither node has the guest, which stopped during the migration.
    """

    WAIT = "wait"
    SWITCHED = "switched"
    STAYED = "stayed"
    LOST = "lost"


class DestinationWrites(enum.Enum):
    """The writes that a guest may have made on a destination that is now powered off.

    - NONE: no writes, because the guest was to arrive paused.
    - SHARED: possible writes, all to storage that other nodes can access.
    - LOCAL: possible writes to local disks, so only the destination would have the newest data.
    - GONE: like LOCAL, but an operator has declared the destination permanently lost.
    """

    NONE = "none"
    SHARED = "shared"
    LOCAL = "local"
    GONE = "gone"


_E, _V = EndState, MigrationOutcome
DESTINATION_ENDS = (
    _E.ABSENT,
    _E.INCOMING,
    _E.NEVER_RAN,
    _E.READY,
    _E.RUNNING,
    _E.DOWN,
    _E.UNKNOWN,
)
# Rows are the source's states; columns are ``DESTINATION_ENDS``. A destination that runs or has run
# the guest owns it whatever the source reports, because the guest has written to its disks since.
# Both nodes run the guest if libvirt 9.0 loses the relay too early; the source's guest, which has
# the older generation, is then destroyed.
_ROWS: dict[EndState, tuple[MigrationOutcome, ...]] = {
    _E.MOVING: (_V.WAIT, _V.WAIT, _V.WAIT, _V.WAIT, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.RUNNING: (_V.STAYED, _V.STAYED, _V.STAYED, _V.STAYED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.HELD: (_V.STAYED, _V.STAYED, _V.STAYED, _V.STAYED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.AWAY: (_V.STAYED, _V.STAYED, _V.STAYED, _V.STAYED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    # Once the source's guest is gone, an incoming guest either starts or is destroyed by libvirtd.
    # A guest that stopped at that very moment (NEVER_RAN) has arrived with complete disks.
    _E.DOWN: (_V.LOST, _V.WAIT, _V.SWITCHED, _V.SWITCHED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.ABSENT: (_V.LOST, _V.WAIT, _V.SWITCHED, _V.SWITCHED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.OFF: (_V.LOST, _V.WAIT, _V.SWITCHED, _V.SWITCHED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.UNKNOWN: (_V.WAIT, _V.WAIT, _V.WAIT, _V.WAIT, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
}
VERDICTS: dict[tuple[EndState, EndState], MigrationOutcome] = {
    (source, destination): verdict
    for source, row in _ROWS.items()
    for destination, verdict in zip(DESTINATION_ENDS, row, strict=True)
}
# The table for a powered-off destination; rows are again the source's states. A guest that runs on
# the source has not switched over. A paused guest may have, even in state HELD, because the agent
# pauses a guest that libvirt resumed after the switchover. If it may have run on the destination,
# it is never resumed: its memory would be older than its disks, or than the newest data.
_OFF_COLUMNS = (
    DestinationWrites.NONE,
    DestinationWrites.SHARED,
    DestinationWrites.LOCAL,
    DestinationWrites.GONE,
)
_OFF_ROWS: dict[EndState, tuple[MigrationOutcome, ...]] = {
    _E.MOVING: (_V.WAIT, _V.WAIT, _V.WAIT, _V.WAIT),
    _E.RUNNING: (_V.STAYED, _V.STAYED, _V.STAYED, _V.STAYED),
    _E.HELD: (_V.STAYED, _V.SWITCHED, _V.WAIT, _V.WAIT),
    _E.AWAY: (_V.STAYED, _V.SWITCHED, _V.WAIT, _V.WAIT),
    _E.DOWN: (_V.LOST, _V.SWITCHED, _V.WAIT, _V.LOST),
    _E.ABSENT: (_V.LOST, _V.SWITCHED, _V.WAIT, _V.LOST),
    _E.OFF: (_V.LOST, _V.SWITCHED, _V.WAIT, _V.LOST),
    _E.UNKNOWN: (_V.WAIT, _V.WAIT, _V.WAIT, _V.WAIT),
}
OFF_VERDICTS: dict[tuple[EndState, DestinationWrites], MigrationOutcome] = {
    (source, writes): verdict
    for source, row in _OFF_ROWS.items()
    for writes, verdict in zip(_OFF_COLUMNS, row, strict=True)
}


def verdict(source: EndState, destination: EndState, writes: DestinationWrites) -> MigrationOutcome:
    """Return the outcome for the states of both ends; WAIT for an impossible combination.

    ``writes`` matters only if the destination is powered off.
    """
    if destination is EndState.OFF:
        return OFF_VERDICTS.get((source, writes), MigrationOutcome.WAIT)
    return VERDICTS.get((source, destination), MigrationOutcome.WAIT)
