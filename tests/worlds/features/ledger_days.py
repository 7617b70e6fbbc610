"""A ledger of given days, for tests of what reads it."""

from datetime import date

from controlplane.ports.ledger import NoLedger
from shared.records.ledger import DAY_S, Day, Holding, Line, Room, moment_of, start_of


def whole_day(day: date, *holdings: Holding, runs: bool = True, room: Room = ()) -> Day:
    """Return a closed day on which nothing changed."""
    lines = []
    for each in sorted(holdings, key=lambda holding: holding.id):
        ran = runs and not each.is_volume
        lines.append(Line(holding=each, held_s=DAY_S, run_s=DAY_S * ran, lasts=True, runs=ran))
    start_s = start_of(day)
    return Day(
        day=day,
        start_s=start_s,
        end_s=start_s + DAY_S,
        lines=tuple(lines),
        room=room,
        is_closed=True,
    )


class GivenLedger(NoLedger):
    """Implements ``LedgerReader`` over ``days``, oldest first."""

    def __init__(self, days=()):
        self.days = list(days)

    def begun_at(self):
        return moment_of(self.days[0].start_s) if self.days else None

    async def read(self, first, last, work):
        return work(each for each in self.days if first <= each.day <= last)

    async def read_capacities(self, first, work):
        return work((each.day, each.room) for each in self.days if each.day >= first and each.room)

    async def current_capacity(self):
        return self.days[-1].room if self.days else ()
