"""Replicas' ledgers over one set of records, with disks and peers that tests can break."""

import errno
import random
from datetime import date, timedelta
from types import SimpleNamespace

from controlplane.commands.node.nodes import SetNodeState
from controlplane.features.ledger.capacity_watch import CapacityWatch
from controlplane.features.ledger.files import LedgerMemory
from controlplane.features.ledger.ledger import Ledger
from controlplane.features.ledger.reconcilers import CloseDays, OpenLedger
from controlplane.features.ledger.retention import MaintainLedgerFiles
from controlplane.features.ledger.times import LedgerTimes
from controlplane.reconcilers.term_parts import TermParts
from controlplane.registry import default_ports
from controlplane.scheduler.request import SchedulerSettings
from controlplane.store.history import History
from shared.derived.states import VmAction
from shared.errors import Unavailable
from shared.model import NodeState, ObservedPower
from shared.records.cluster import Cluster
from shared.records.ledger import seconds_of
from shared.runtime.executor import inline
from tests.worlds.core.world import BORN, CELL, LEADER, CoreWorld

HOUR = 3600
FIRST = BORN.date()


def day(number: int) -> date:
    return FIRST + timedelta(days=number)


def at(hours: float) -> int:
    """Return the time so many hours after the world's begin, which is at noon."""
    return seconds_of(BORN) + round(hours * HOUR)


class Disk(LedgerMemory):
    is_full = False

    def write(self, day, data):
        if self.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        super().write(day, data)


class Replica:
    """``is_up``: it is registered; ``answers``: and does not hang."""

    def __init__(self, world, name, files=None):
        self.world, self.name = world, name
        self.is_up = self.answers = True
        self.files = Disk() if files is None else files
        self.history = History(None, inline)
        self.restart()

    def restart(self):
        state, clock = self.world.state, self.world.clock
        rooms = CapacityWatch(state, SchedulerSettings(), clock, inline)
        self.ledger = Ledger(state, self.files, self.history, self, rooms, clock, inline)
        self.keep = MaintainLedgerFiles(state, self.ledger, clock, 60)

    def addresses(self):
        return [name for name, each in self.world.replicas.items() if each.is_up and each != self]

    async def ledger_file(self, address, day):
        return await self._peer(address).ledger.encoded(day)

    async def segment(self, after, until):
        peers = map(self._peer, self.addresses())
        found = [await peer.history.segment(after, until, 1000) for peer in peers]
        return min(filter(None, found), key=lambda entries: entries[0].seq, default=())

    def _peer(self, address):
        peer = self.world.replicas[address]
        if not peer.answers:
            raise Unavailable(f"{address} does not answer")
        return peer

    async def days(self):
        return await self.ledger.read(date.min, date.max, list)

    async def seconds(self, holder):
        """Return for how long a VM or volume was held, may have run, and was on a lost node."""
        lines = [x for each in await self.days() for x in each.lines if x.holding.id == holder]
        return tuple(sum(getattr(x, name) for x in lines) for name in ("held_s", "run_s", "lost_s"))

    async def gaps(self):
        return [(gap.start_s, gap.end_s) for each in await self.days() for gap in each.gaps]


class LedgerWorld(CoreWorld):
    # The date of the nodes' figures: by default the leader's; 0 if there are none.
    nodes_s = None

    def __init__(self, level=5):
        super().__init__()
        self.state.put(Cluster(id="cluster-1", cell=CELL, created_at=BORN, schema_level=level), 1)
        self.replicas = {name: Replica(self, name) for name in "abc"}
        self.a, self.b, self.c = self.replicas.values()

    def go_to(self, hours):
        self.clock.at = BORN + timedelta(hours=hours)

    async def submit(self, command):
        return self.apply(command)

    async def latest(self, ids):
        date_s = seconds_of(self.clock.now()) if self.nodes_s is None else self.nodes_s
        return {each: SimpleNamespace(at=date_s) for each in ids if date_s}

    async def lead(self, replica):
        """Run one pass of a leader's loops."""
        term = TermParts(
            self,
            self.state,
            None,
            self.clock,
            self.ids,
            inline,
            random,
            None,
            None,
            default_ports(),
        )
        opening = OpenLedger(term)
        await opening.reconcile()
        await CloseDays(term, replica.ledger, opening, LedgerTimes(), self.latest).reconcile()

    async def copy_and_trim(self):
        """Let the replicas that are up copy history, and leave only its last entry in etcd."""
        entries = list(self.state.history.values())
        for replica in self.replicas.values():
            if replica.is_up:
                await replica.history.append(entries)
        for entry in entries[:-1]:
            self.state.remove_history(entry.seq)

    def lose_disk(self, name):
        self.replicas[name] = Replica(self, name)
        setattr(self, name, self.replicas[name])

    def closed(self):
        return self.a.ledger.head().day

    def stop(self, vm_id):
        self.act(vm_id, VmAction.STOP)
        self.report(vm_id, ObservedPower.STOPPED)

    def fall_silent(self):
        self.apply(SetNodeState(node_id=self.node_id, state=NodeState.SILENT, by=LEADER))
