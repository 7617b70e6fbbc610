"""Adds standbys to the load: users ask for them, guests write, and owners start VMs from copies.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Awaitable, Callable, Mapping

from agent.files.fetcher import RESUME_LIMIT_S
from controlplane.features.standbys.services.copies import (
    StandbyState,
    StandbySummaryQuery,
    get_standby_summary,
)
from controlplane.features.standbys.services.standbys import STANDBYS, NewStandby, create_standby
from controlplane.features.standbys.services.starts import StandbyStartOrder, start_from_standby
from controlplane.services.context import Context, Principal
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.vm.volumes import VOLUMES, VolumePatch, change_volume
from shared.model import DEFAULT_TENANT, Node, Power, Record, Vm
from shared.parts.attachments import PoolFile
from shared.records.standbys import StandbyCopy, StandbySeries, copy_file
from tests.sim.client import Client, use
from tests.sim.cluster import ADMIN, SimCluster
from tests.sim.components.node import SimNode
from tests.sim.observers.events import Committed, ShownCurrent, SimEvent, Started, WrongCopy
from tests.sim.observers.replay import Replay
from tests.sim.virtual_loop import true_time_s
from tests.sim.workloads.direct_copies import copy_options

# No other part of the load writes to these blocks.
BLOCKS = range(5000, 5012)
TRANSFER_LIMIT_S = 120.0
TRANSFER_LOOK_S = 5.0
WRITE_S = (0.5, 4.0)
ASK_S = (10.0, 60.0)
OWNER_S = (5.0, 30.0)
READ_S = (2.0, 8.0)
STANDBYS_MAX = 3

# What each disk of a VM has in BLOCKS.
Moment = tuple[tuple[tuple[int, int], ...], ...]


class CopyWitness:
    """Has guests write, and tells of recorded copies that are not their disks of one moment."""

    def __init__(self, cluster: SimCluster, replay: Replay, rng: random.Random) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = rng
        self._content = 0
        self._moments: set[Moment] = set()
        # By VM: until when its disks were as in a moment.
        self._until_s: dict[tuple[str, Moment], float] = {}
        # By series: when it was begun, or got its last copy.
        self._last_s: dict[str, float] = {}

    def write(self) -> None:
        """Have each running guest write one block to each of its disks."""
        guests = self._guests()
        for node, vm_id, files in guests:
            self._note(node.name, vm_id, files, true_time_s())
            for file in files:
                self._content += 1
                node.state.storage.write(file, self._rng.choice(BLOCKS), self._content)
        for node, vm_id, files in guests:
            self._note(node.name, vm_id, files, math.inf)

    def _guests(self) -> list[tuple[SimNode, str, list[PoolFile]]]:
        return [
            (node, domain.vm_id, [file for _, file in sorted(domain.disks.items())])
            for node in self._cluster.nodes.values()
            for _, domain in sorted(node.state.domains.items())
            if domain.executes and domain.vm_id and domain.loaded_from is None
        ]

    def moment(self, node_name: str, files: list[PoolFile]) -> Moment:
        storage = self._cluster.nodes[node_name].state.storage
        blocks = (sorted(storage.read(file).items()) for file in files)
        return tuple(tuple(each for each in disk if each[0] in BLOCKS) for disk in blocks)

    def take(self, event: SimEvent) -> None:
        """Look at a commit before the replay takes it."""
        if isinstance(event, Started):
            # A container's start may replace its root disk, and be copied before the next write.
            self._moments.update(
                self.moment(node.name, files)
                for node, vm_id, files in self._guests()
                if vm_id == event.vm_id
            )
        for _, _, record in event.records if isinstance(event, Committed) else ():
            if not isinstance(record, StandbySeries):
                continue
            known = self._replay.series.get(record.id)
            since_s = self._last_s.setdefault(record.id, true_time_s())
            if record.copies and known is not None and record.copies[-1] not in known.copies:
                self._last_s[record.id] = true_time_s()
                if why := self._fault(record, record.copies[-1], since_s):
                    self._cluster.observe(WrongCopy(f"a copy of {record.vm} {why}"))

    def _fault(self, series: StandbySeries, copy: StandbyCopy, since_s: float) -> str:
        node_name = self._replay.names[series.node]
        storage = self._cluster.nodes[node_name].state.storage
        files = [
            PoolFile(pool=disk.pool, name=copy_file(series.id, disk.name, copy.id))
            for disk in copy.disks
        ]
        for file in files:
            unflushed = any((file.pool, name) in storage.unflushed for name in storage.chain(file))
            if unflushed or not storage.is_whole(file):
                return f"is recorded, and {node_name} does not have all of {file.name}"
        moment, vm = self.moment(node_name, files), self._replay.vms.get(series.vm)
        if any(moment) and moment not in self._moments:
            return "has what its disks never had at one moment"
        # Disks that were taken back, or that two guests have, may be as they were long ago.
        is_steady = vm is not None and not vm.disks.rewound and not self._replay.disowned
        if is_steady and self._until_s.get((series.vm, moment), math.inf) < since_s:
            return "lacks what its guest wrote before the transfer"
        return ""

    def _note(self, node_name: str, vm_id: str, files: list[PoolFile], until_s: float) -> None:
        moment = self.moment(node_name, files)
        self._moments.add(moment)
        self._until_s[vm_id, moment] = until_s


async def read_states(context: Context, cluster: SimCluster, replay: Replay) -> None:
    """Have the standbys judged that a replica shows as current, unless its records are behind."""
    state, revision = context.state, context.state.revision
    summary = await get_standby_summary(context, ADMIN, StandbySummaryQuery())
    tables: tuple[tuple[type[Record], Mapping[str, Record]], ...] = (
        (Vm, replay.vms),
        (Node, replay.nodes),
        (StandbySeries, replay.series),
    )
    is_latest = all(
        {each.record.id: each.record for each in state.all_of(kind)} == records
        for kind, records in tables
    )
    for item in summary.items if is_latest and state.revision == revision else ():
        if item.state is StandbyState.CURRENT:
            cluster.observe(ShownCurrent(item.vm))


async def outlast_transfers(
    complaints: list[str], look: Callable[[], Awaitable[list[str]]]
) -> list[str]:
    """Return the complaints, without those about the files of a transfer that then completes.

    Between slow nodes, each transfer can be due when the last one ends, so that there is no rest.
    A node also waits RESUME_LIMIT_S for a source that was lost, before it deletes its partial copy.
    """
    end_s = asyncio.get_running_loop().time() + TRANSFER_LIMIT_S + RESUME_LIMIT_S
    while complaints and all("copy-" in complaint for complaint in complaints):
        if asyncio.get_running_loop().time() >= end_s:
            break
        await asyncio.sleep(TRANSFER_LOOK_S)
        now = await look()
        complaints = [complaint for complaint in complaints if complaint in now]
    return complaints


class Standbys:
    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"standbys of {seed}")
        self.client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "standby-")
        self.witness = CopyWitness(cluster, replay, random.Random(self._rng.getrandbits(64)))
        self._standbys: dict[str, str] = {}

    async def run(self, duration_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(duration_s), asyncio.TaskGroup() as tasks:
                for work in (self._write(), self._ask(), self._start(), self._read()):
                    tasks.create_task(work)

    async def _write(self) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(*WRITE_S))
            self.witness.write()

    async def _read(self) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(*READ_S))
            if self._standbys:
                await self.client.attempt("read standbys", self._read_states)

    async def _read_states(self, context: object, who: Principal) -> None:
        if isinstance(context, Context):  # not a replica of the release before
            await read_states(context, self._cluster, self._replay)

    async def _ask(self) -> None:
        """Give VMs a standby, and delete some."""
        while True:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            self._standbys = {v: s for v, s in self._standbys.items() if v in self._replay.vms}
            vms = sorted(
                vm.id
                for vm in self._replay.vms.values()
                if _has_local_disk(vm) and vm.id not in self._standbys
            )
            if vms and len(self._standbys) < STANDBYS_MAX:
                await self._create(self._rng.choice(vms))
            elif salvaged := sorted(
                each.id for each in self._replay.volumes.values() if each.salvage
            ):
                await self._delete_volume(self._rng.choice(salvaged))
            elif self._standbys and self._rng.random() < 0.2:
                await self._delete(self._standbys.pop(self._rng.choice(sorted(self._standbys))))

    async def _create(self, vm_id: str) -> None:
        new = NewStandby(
            name=f"standby-{self._rng.getrandbits(32)}",
            vm=vm_id,
            every_s=self._rng.choice((20, 60)),
            keep=self._rng.choice((1, 3)),
            on_node_loss=self._rng.choice(("restart", "restart", "wait")),
            **copy_options(self._cluster, self._rng),
        )

        async def create(context: Context, who: Principal) -> None:
            self._standbys[vm_id] = (await create_standby(context, who, new)).id

        await self.client.attempt("create standby", create)

    async def _delete(self, standby_id: str) -> None:
        async def delete(context: Context, who: Principal) -> None:
            await delete_item(context, who, STANDBYS, standby_id)

        await self.client.attempt("delete standby", delete)

    async def _delete_volume(self, volume_id: str) -> None:
        async def delete(context: Context, who: Principal) -> None:
            await change_volume(context, who, volume_id, VolumePatch(protected=False))
            await delete_item(context, who, VOLUMES, volume_id)

        await self.client.attempt("delete salvaged volume", delete)

    async def _start(self) -> None:
        """Start VMs from one of their copies, whenever their nodes are silent: also too early.
        Now and then a stopped VM starts from one, whose node answers.
        """
        while True:
            await asyncio.sleep(self._rng.uniform(*OWNER_S))
            for _, series in sorted(self._replay.series.items()):
                vm = self._replay.vms.get(series.vm)
                node = None if vm is None else self._replay.nodes.get(vm.status.node or "")
                if vm is None or node is None or not series.copies:
                    continue
                is_stopped = vm.spec.power is Power.STOPPED and self._rng.random() < 0.3
                if is_stopped or node.unreachable_since is not None:
                    order = StandbyStartOrder(copy=self._rng.choice(series.copies).id)
                    start = use(start_from_standby, series.vm, order)
                    await self.client.request("start from standby", start)


def _has_local_disk(vm: Vm) -> bool:
    is_there = vm.tenant == DEFAULT_TENANT and not vm.deleting
    return is_there and any(disk.pool == "default" for disk in vm.spec.disks)
