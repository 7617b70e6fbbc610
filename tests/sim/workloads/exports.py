"""Adds exports, images and templates to the load, and compares each with the disks it came from.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

from agent.hypervisor.backups import BackupSource
from controlplane.commands.resources.images import DeleteImage
from controlplane.features.exports.schemas import (
    ExportOrder,
    ImageCaptureOrder,
    TemplateCaptureOrder,
)
from controlplane.features.exports.services.backups import export_backup
from controlplane.features.exports.services.captures import create_image, create_template
from controlplane.features.exports.services.exports import export_vm, read_export
from controlplane.services.context import Context, Principal
from shared.derived.states import VmAction
from shared.errors import NovacronError
from shared.journals.exports import ExportJournal
from shared.model import DEFAULT_TENANT, Operation, OperationState
from shared.records.images import Image, ImageState
from tests.sim.client import Client, use
from tests.sim.cluster import ADMIN, SimCluster
from tests.sim.components.node import SimNode
from tests.sim.invariants.exports import export_leftovers
from tests.sim.observers.events import CheckpointChanged, Committed, SimEvent, WrongExport
from tests.sim.observers.replay import Replay
from tests.sim.streams import Blocks, image_blocks, received, serve
from tests.sim.workloads.backups import ADDRESS

ASK_S = (3.0, 25.0)
LOOK_S = 0.5
# From the start of a transfer to what disturbs it; a disk is read in a second.
MEANWHILE_S = (0.0, 2.0)
# A guest that other users pause or move takes the full ten minutes, which nobody waits for.
CLEAN_PATIENCE_S = 60.0
Moment = dict[str, Blocks]


class Exports:
    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._vault = cluster.vaults.reached(ADDRESS)
        self._rng = random.Random(f"exports of {seed}")
        self._client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "export-")
        self._client.outcomes = outcomes
        # By operation: what the disks had each time that a node opened them.
        self._moments: defaultdict[str, list[Moment]] = defaultdict(list)
        self._compared: set[str] = set()
        self._met: set[str] = set()
        # By node, the domains whose disks were last opened for an export.
        self._exported: set[tuple[str, str]] = set()
        cluster.watch_disks = self._watch_disks

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        async with asyncio.TaskGroup() as tasks:
            meeting = tasks.create_task(self._meet_transfers(tasks))
            while loop.time() < end_s:
                await asyncio.sleep(self._rng.uniform(*ASK_S))
                await self._ask()
                await self.cancel_stuck_cleanings()
            meeting.cancel()

    async def cancel_stuck_cleanings(self) -> None:
        now = self._cluster.clock.now()
        for operation in self._operations():
            waited_s = (now - operation.updated_at).total_seconds()
            if operation.phase == "clean" and abs(waited_s) > CLEAN_PATIENCE_S:
                await self._client.cancel(operation.id)

    def complaints(self) -> Iterator[str]:
        return export_leftovers(self._cluster, self._replay)

    def faults(self, event: SimEvent) -> Iterator[WrongExport]:
        """Yield how images that an event makes ready differ; the replay has taken the event."""
        if not isinstance(event, Committed) or self._replay.restoring:
            return
        found: defaultdict[str, dict[str, Blocks | None]] = defaultdict(dict)
        for _, image_id, image in event.records:
            is_ready = isinstance(image, Image) and image.state is ImageState.READY
            if is_ready and image.from_vm is not None and image_id not in self._compared:
                self._compared.add(image_id)
                blocks = image_blocks(self._cluster, image)
                found[image.from_vm.operation][image.from_vm.disk] = blocks
        for operation_id, disks in found.items():
            ended = self._replay.finished.get(operation_id)
            if None in disks.values() and not (ended and ended.state is OperationState.SUCCEEDED):
                continue  # A restore has brought back the record of a deleted image.
            if not any(disks.items() <= moment.items() for moment in self._moments[operation_id]):
                yield WrongExport(f"the images of {operation_id} are not its disks at one moment")

    async def _ask(self) -> None:
        rng, vms = self._rng, self._replay.vms.values()
        vms = sorted(vm.id for vm in vms if vm.tenant == DEFAULT_TENANT and vm.spec.disks)
        backups, draw = sorted(self._archived()), rng.random()
        order = {"clean": rng.random() < 0.35, "replace": rng.random() < 0.85}
        order["allow_clear"], export = True, ExportOrder(allow_clear=True)
        if draw < 0.15 and backups:
            verb, work = "backup export", use(export_backup, rng.choice(backups), export)
        elif not vms:
            return
        elif draw < 0.4:
            verb, work = "export", use(export_vm, rng.choice(vms), export)
        elif draw < 0.65:
            image = ImageCaptureOrder(name="golden", **order)
            verb, work = "image", use(create_image, rng.choice(vms), image)
        else:
            template = TemplateCaptureOrder(name="web", **order)
            verb, work = "template", use(create_template, rng.choice(vms), template)
        await self._client.request(verb, work)

    def _operations(self) -> list[Operation]:
        operations = self._replay.operations.values()
        return [operation for operation in operations if isinstance(operation.saga, ExportJournal)]

    def _archived(self) -> dict[str, Moment]:
        series = self._vault.archives.values()
        return {
            backup: archive.disks for archives in series for backup, archive in archives.items()
        }

    async def _meet_transfers(self, tasks: asyncio.TaskGroup) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            for operation in self._operations():
                if operation.phase == "transfer" and operation.id not in self._met:
                    self._met.add(operation.id)
                    tasks.create_task(self._meet(operation))

    async def _meet(self, operation: Operation) -> None:
        """Download an export at any replica, and disturb about half of all transfers."""
        rng, journal = self._rng, operation.saga
        assert isinstance(journal, ExportJournal), "it was selected for that"
        if backup := self._archived().get(journal.backup):
            self._moments[operation.id].append(backup)
        reader = self._cluster.replicas.get(journal.reader)
        reader, reading = reader or rng.choice(list(self._cluster.replicas.values())), None
        if not journal.images and reader.control_plane is not None:
            reading = serve(reader, partial(self._download, operation.id))
        await asyncio.sleep(rng.uniform(*MEANWHILE_S))
        draw = rng.random()
        if draw < 0.1 or not (reading or journal.images):
            await self._client.cancel(operation.id)
        elif draw < 0.3 and journal.node:
            self._cluster.network.break_streams(self._replay.names[journal.node], reader.name)
        elif draw < 0.4 and journal.node:
            await self._client.act(journal.source, rng.choice((VmAction.START, VmAction.STOP)))
        elif draw < 0.5 and reading is not None:
            reading.cancel()
        elif draw < 0.5:
            await self._client.attempt("delete image", partial(_delete, journal.images[-1]))

    async def _download(self, operation_id: str, context: Context) -> None:
        with suppress(NovacronError):
            disks = await received(await read_export(context, ADMIN, operation_id))
            self._client.outcomes[f"download {'cut' if disks is None else 'complete'}"] += 1
            if disks is not None and disks not in self._moments[operation_id]:
                complaint = f"the download of {operation_id} is not its disks at one moment"
                self._cluster.observe(WrongExport(complaint))

    @contextmanager
    def _watch_disks(self, node: SimNode, name: str, source: BackupSource | None) -> Iterator[None]:
        """Note what an export's disks have when they are opened, and watch the checkpoints."""
        vm = next((vm for vm in self._replay.vms.values() if vm.domain_name == name), None)
        claim = None if vm is None else vm.status.backup
        if source is not None and source.checkpoint:
            self._exported.discard((node.name, name))
        elif source is not None:
            self._exported.add((node.name, name))
        if claim is None or not claim.exports or (node.name, name) not in self._exported:
            yield
            return
        before = _checkpoints(node)
        yield
        if changed := before ^ _checkpoints(node):
            self._cluster.observe(CheckpointChanged(f"{claim.operation} changes {min(changed)}"))
        if source is not None and name in node.state.backups:
            files = zip(source.disks, node.state.backups[name].files, strict=True)
            moment = {disk.name: node.state.storage.read(file) for disk, file in files}
            self._moments[claim.operation].append(moment)


def _checkpoints(node: SimNode) -> set[tuple[str, str]]:
    contents = node.state.storage.contents.items()
    return {(volume, name) for (_, volume), content in contents for name in content.checkpoints}


async def _delete(image_id: str, context: Context, who: Principal) -> None:
    await context.execute(DeleteImage(image_id=image_id, by=who.author))
