"""Decides a migration's outcome from the states of both its ends, by one table.

The outcome is never read from a return code: a call that succeeded may have lost the guest, and one
that failed may have moved it. ``UNKNOWN`` also stands for a node that cannot be asked, and a node
that has rebooted has no domain. Every row that can occur was measured with libvirt 9.0.

``OFF`` stands for a node that is proven off: it runs nothing, and reports nothing until it returns.
"""

from __future__ import annotations

import enum

from shared.journals.migration import EndState


class MigrationOutcome(enum.Enum):
    """The result of comparing both ends.

    WAIT: not decidable yet. SWITCHED: the destination has the guest, irreversibly. STAYED: the
    source has it. LOST: neither has it; the guest ended by itself during the migration.
    """

    WAIT = "wait"
    SWITCHED = "switched"
    STAYED = "stayed"
    LOST = "lost"


class Trace(enum.Enum):
    """The part that a destination may have had in the guest before it went off.

    NONE: the guest never ran there, since it arrives paused. SHARED: it may have run there, and
    other nodes reach all that it wrote. LOCAL: it may have, and only that node has the newest data.
    GONE: as LOCAL, but a person has stated that the node never returns.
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
# A destination that runs the guest, or has its definition and ran it, owns the guest whatever the
# source reports: its disks have been written to since. Both run when libvirt 9.0 loses the relay
# too early; the older generation is then the one to end.
_ROWS: dict[EndState, tuple[MigrationOutcome, ...]] = {
    _E.MOVING: (_V.WAIT, _V.WAIT, _V.WAIT, _V.WAIT, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.RUNNING: (_V.STAYED, _V.STAYED, _V.STAYED, _V.STAYED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.HELD: (_V.STAYED, _V.STAYED, _V.STAYED, _V.STAYED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    _E.AWAY: (_V.STAYED, _V.STAYED, _V.STAYED, _V.STAYED, _V.SWITCHED, _V.SWITCHED, _V.WAIT),
    # Without a source, an incoming guest either starts to run, or its libvirtd destroys it. A guest
    # that stopped at that very moment has arrived completely: its disks are there.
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
# The columns of a destination that is off. A source that runs has never switched over. One that is
# paused may have: HELD too, because an agent pauses a guest that libvirt resumed after the switch.
# Such a guest never continues: its memory is older than its disks, or than the newest data.
_TRACES = (Trace.NONE, Trace.SHARED, Trace.LOCAL, Trace.GONE)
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
OFF_VERDICTS: dict[tuple[EndState, Trace], MigrationOutcome] = {
    (source, trace): verdict
    for source, row in _OFF_ROWS.items()
    for trace, verdict in zip(_TRACES, row, strict=True)
}


def verdict(source: EndState, destination: EndState, trace: Trace) -> MigrationOutcome:
    """Return the outcome for two states; a combination that cannot occur means WAIT.

    ``trace`` matters only for a destination that is off.
    """
    if destination is EndState.OFF:
        return OFF_VERDICTS.get((source, trace), MigrationOutcome.WAIT)
    return VERDICTS.get((source, destination), MigrationOutcome.WAIT)
