"""Adds imports to the load: people copy old VMs, start them and go back, while sources fail.

Faults wait for a step of an operation, since most steps take only a moment. This module has its
own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Coroutine
from typing import Any

from controlplane.features.imports.commands.status import hold_of
from controlplane.features.imports.schemas import (
    ImportBack,
    ImportStart,
    NewImport,
    NewImportSource,
)
from controlplane.features.imports.services.imports import (
    IMPORTS,
    confirm_off,
    copy_vm,
    roll_back,
    start_import,
)
from controlplane.features.imports.services.sources import create_import_source
from controlplane.services.context import Context, Principal
from controlplane.services.resources.named_resources import delete_item
from shared.derived.states import VmAction
from shared.journals.imports import Hold
from shared.records.imports import Import, Runs
from tests.sim.client import Client, use
from tests.sim.cluster import SimCluster
from tests.sim.components.import_sources import LATE_MAX_S, OldMachine, Trouble
from tests.sim.components.node import SHARED_POOL
from tests.sim.faults import links, nodes, processes
from tests.sim.faults.scene import Scene
from tests.sim.observers.events import SimEvent
from tests.sim.observers.import_witness import ImportWitness
from tests.sim.observers.replay import Replay
from tests.sim.workloads.backups import ADDRESS, TARGETS

# By the seed's remainder.
KINDS = (("proxmox", "libvirt", "files"), ("proxmox", "vsphere", "files"))
THINK_S = (0.5, 8.0)
WRITE_S = (1.0, 6.0)
# A guest takes so long to shut down: within its limit, after it, or for ever.
SHUTDOWN_LIMIT_S = 15
SHUTDOWN_S = (0.5, 0.5, 2.0, 2.0, 10.0, 25.0, None)
# Shorter than every limit of a step, or longer than those for a source that is away.
TROUBLE_S = ((0.5, 5.0), (0.5, 5.0), (5.0, 40.0), (125.0, 150.0))
LATE_S = ((1.0, 20.0), (20.0, LATE_MAX_S))
PHASE_LIMIT_S = 20.0
START_PHASES = ("place", "stop", "stop", "rest", "fetch", "use", "use", "use", "run", "undo-stop")
BACK_PHASES = ("ask", "stop", "start", "start")
FAULTS = (
    processes.crash_replica,
    processes.pause_replica,
    processes.crash_agent,
    links.isolate_replica,
    nodes.lie_of_failure,
)


class Imports:
    """One person for each old VM; ``take`` gets every event, after the replay."""

    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"imports of {seed}")
        self._scene = Scene(cluster, replay, self._rng)
        self.client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "import-")
        self.witness = ImportWitness(cluster, replay)
        self.machines = [
            self.witness.hosts.add_machine(kind, f"old-{kind}", runs=self._rng.random() < 0.85)
            for kind in KINDS[seed % 2]
        ]

    def take(self, event: SimEvent) -> None:
        self.witness.take(event)
        self._scene.happened()

    async def run(self, duration_s: float) -> None:
        """Import for a time; all sources answer afterwards."""
        end_s = asyncio.get_running_loop().time() + duration_s
        writing = asyncio.ensure_future(self._write())
        try:
            async with asyncio.TaskGroup() as tasks:
                for machine in self.machines:
                    tasks.create_task(self._look_after(machine, end_s, tasks))
        finally:
            writing.cancel()
            for machine in self.machines:
                machine.source.heal()

    def end_watches(self) -> None:
        """Have the old guests go off that a failed start would watch for ten minutes."""
        for machine in self.machines:
            self._end_watch(machine)

    def _end_watch(self, old: OldMachine) -> None:
        operation = self.witness.operation_of(old)
        if operation is not None and any("is still running" in note for note in operation.notes):
            is_seen = self.witness.imports[old.found.key].was_running and not old.by_person
            old.stop() if is_seen else old.stop_by_hand()

    async def _write(self) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(*WRITE_S))
            for machine in self.machines:
                if machine.runs:
                    machine.write()

    # What a person does next.

    async def _look_after(self, old: OldMachine, end_s: float, tasks: asyncio.TaskGroup) -> None:
        while asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(self._rng.uniform(*THINK_S))
            record, draw = self.witness.imports.get(old.found.key), self._rng.random()
            vm = self.witness.vm_of(old)
            if self._rng.random() < 0.2:
                self.witness.hosts.repeat_orders(old)
            if record is None:
                await self._begin(old)
            elif self.witness.operation_of(old) is not None:
                await self._wait(old, draw)
            elif draw < 0.04:
                await self._end(old)
            elif vm is not None and draw < 0.15:
                await self.client.act(vm.id, self._rng.choice((VmAction.START, VmAction.STOP)))
            elif hold_of(vm) is Hold.RESTORED or record.runs is Runs.NEW:
                await self._decide(old, draw, tasks)
            elif record.runs is Runs.NEITHER and draw < 0.45:
                await self._go_back(old, tasks)
            elif record.runs is Runs.NEITHER and draw < 0.55:
                self._free(old)
            elif vm is not None:
                await self.client.delete(vm.id)
            elif draw > 0.85:
                tasks.create_task(self._disturb(old, ("admit", "copy")))
                await self._copy(old)
            else:
                await self._start(old, record, tasks)

    async def _begin(self, old: OldMachine) -> None:
        """Delete what an ended import has left here, give the old VM its lock back, and copy."""
        if left := [vm for vm in self._replay.vms.values() if vm.name == old.name]:
            await self.client.delete(left[0].id)
            return
        if not self.witness.new_guests(old) and old.at_rest and old.locked:
            self._free(old)
        host = old.source
        new = NewImportSource(
            name=old.name,
            url=host.url,
            target=TARGETS[0],
            host_key=host.host_key,
            password=host.password or None,
        )

        async def create(context: Context, who: Principal) -> None:
            await create_import_source(context, who, new)

        await self.client.attempt("import source", create)
        await self._copy(old)

    async def _copy(self, old: OldMachine) -> None:
        pool = self._rng.choice(("default", SHARED_POOL))
        new = NewImport(source=old.name, vm=old.name, pool=pool)
        await self.client.request("import copy", use(copy_vm, new))

    async def _start(self, old: OldMachine, record: Import, tasks: asyncio.TaskGroup) -> None:
        """Start an import. A person shuts the guest of files down first, and says so."""
        old.shutdown_s = self._rng.choice(SHUTDOWN_S)
        if old.source.has_files:
            old.start_by_hand()
            old.stop_by_hand()
        is_dead = old.source.is_away and not old.runs and bool(record.rest)
        order = ImportStart(
            at_once=self._rng.random() < 0.5,
            confirm_off=old.source.has_files or is_dead,
            shutdown_timeout_s=SHUTDOWN_LIMIT_S,
        )
        for _ in range(self._rng.choice((0, 1, 1, 2))):
            tasks.create_task(self._disturb(old, START_PHASES))
        if self._rng.random() < 0.1:
            tasks.create_task(self._run_briefly(old))
        await self.client.request("import start", use(start_import, old.name, order))

    async def _wait(self, old: OldMachine, draw: float) -> None:
        """Say that a dead source is off, cancel, or let a watched guest go off at last."""
        operation = self.witness.operation_of(old)
        assert operation is not None, "the person waits for it"
        if operation.phase == "use" and old.source.is_away and not old.runs and draw < 0.4:
            await self._confirm(old)
        elif draw < 0.1:
            await self.client.cancel(operation.id)
        elif draw < 0.4:
            self._end_watch(old)

    async def _decide(self, old: OldMachine, draw: float, tasks: asyncio.TaskGroup) -> None:
        """Go back, start or stop the old guest against the lock, or free a held VM."""
        if draw < 0.25:
            old.stop_by_hand() if old.runs else old.start_by_hand()
        elif draw < 0.5 and hold_of(self.witness.vm_of(old)) is Hold.RESTORED and not old.runs:
            await self._confirm(old)
        elif draw > 0.6:
            await self._go_back(old, tasks)

    async def _go_back(self, old: OldMachine, tasks: asyncio.TaskGroup) -> None:
        for _ in range(self._rng.choice((0, 1, 1, 2))):
            tasks.create_task(self._disturb(old, BACK_PHASES))
        order = ImportBack(shutdown_timeout_s=SHUTDOWN_LIMIT_S)
        await self.client.request("import back", use(roll_back, old.name, order))

    async def _confirm(self, old: OldMachine) -> None:
        async def confirm(context: Context, who: Principal) -> None:
            if not old.runs:
                await confirm_off(context, who, old.name)

        await self.client.attempt("import confirm-off", confirm)

    async def _end(self, old: OldMachine) -> None:
        async def end(context: Context, who: Principal) -> None:
            await delete_item(context, who, IMPORTS, old.name)

        await self.client.attempt("import rm", end)

    def _free(self, old: OldMachine) -> None:
        """Type the commands that unlock an old VM and start it."""
        self._scene.note(f"source {old.name}: a person unlocks and starts it")
        old.locked, old.autostart = False, old.had_autostart
        old.start_by_hand()

    # What goes wrong meanwhile.

    async def _disturb(self, old: OldMachine, phases: tuple[str, ...]) -> None:
        """Let something happen when the import's operation comes to one of some phases."""
        if not await self._comes_to(old, self._rng.choice(phases)):
            return
        if self._rng.random() < 0.4:
            await self._scene.last(0.0, 2.0)
        await self._disturbance(old)

    async def _comes_to(self, old: OldMachine, phase: str) -> bool:
        def has_come() -> bool:
            operation = self.witness.operation_of(old)
            return operation is not None and operation.phase == phase

        return await self._scene.until(has_come, PHASE_LIMIT_S)

    async def _run_briefly(self, old: OldMachine) -> None:
        """Let an old guest run between the copy of its rest and the last question."""
        if await self._comes_to(old, "fetch"):
            self._scene.note(f"source {old.name}: a person starts and stops it")
            old.start_by_hand()
            old.stop_by_hand()

    def _disturbance(self, old: OldMachine) -> Coroutine[Any, Any, None]:
        draw = self._rng.random()
        if draw < 0.55:
            return self._fail_source(old)
        if draw < 0.65:
            return self._start_against_the_lock(old)
        if draw < 0.78:
            return self._cancel(old)
        if draw < 0.85:
            return self._restart_vault()
        return self._rng.choice(FAULTS)(self._scene)

    async def _fail_source(self, old: OldMachine) -> None:
        host, draw = old.source, self._rng.random()
        host.late_s = self._rng.uniform(*self._rng.choice(LATE_S))
        if draw < 0.25:
            host.is_away = True
        elif draw < 0.35:
            host.is_unsure = True
        else:
            host.trouble = self._rng.choice([each for each in Trouble if each is not Trouble.NONE])
        self._scene.note(f"source {old.name}: {host.trouble.value}, {host.is_away=}")
        try:
            await self._scene.last(*self._rng.choice(TROUBLE_S))
        finally:
            self._scene.note(f"source {old.name}: heals")
            host.heal()

    async def _start_against_the_lock(self, old: OldMachine) -> None:
        self._scene.note(f"source {old.name}: a person starts it")
        old.start_by_hand()
        if self._rng.random() < 0.4:
            await self._scene.last(0.0, 2.0)
            self._scene.note(f"source {old.name}: a person stops it")
            old.stop_by_hand()

    async def _cancel(self, old: OldMachine) -> None:
        if (operation := self.witness.operation_of(old)) is not None:
            await self.client.cancel(operation.id)

    async def _restart_vault(self) -> None:
        vault = self._cluster.vaults.at[ADDRESS]
        self._scene.note("the vault restarts")
        vault.restart()
        vault.is_away = True
        try:
            await self._scene.last(0.5, 20.0)
        finally:
            vault.is_away = False
