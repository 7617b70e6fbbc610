"""Runs one saga in a small simulated cluster; ``saga_faults.py`` injects faults into it.

Each saga of the product has a row in ``SETUPS``. Its steps are read from the saga's own table.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.clone.clones import CLONE
from controlplane.commands.node.drains import DRAIN
from controlplane.commands.node.fencing import FENCE
from controlplane.commands.node.power_trial import POWER_TEST, WATCHDOG_TEST
from controlplane.commands.operations import REVERT_RESTART
from controlplane.commands.vm.disk_moves import MOVE_DISK
from controlplane.commands.vm.migrations import MIGRATE
from controlplane.features.backup_files.commands import BROWSE
from controlplane.features.backup_files.schemas import FileListQuery
from controlplane.features.backup_files.services.files import list_files
from controlplane.features.backups.commands.backups import BACKUP
from controlplane.features.backups.commands.copies import RECOVER
from controlplane.features.backups.commands.restores import RESTORE, RESTORE_VOLUME
from controlplane.features.backups.commands.verification import VERIFY
from controlplane.features.backups.schemas import (
    NewBackup,
    RestoreInto,
    RestoreOrder,
    VerifyOrder,
)
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.backups.services.copies import (
    BucketCopyOrder,
    BucketRecoveryOrder,
    copy_target,
    recover_target,
)
from controlplane.features.backups.services.restores import restore_backup
from controlplane.features.backups.services.verification import verify_backup
from controlplane.features.encryption.commands.conversion import ENCRYPT
from controlplane.features.exports.commands.backups import BACKUP_EXPORT
from controlplane.features.exports.commands.captures import CAPTURE
from controlplane.features.exports.commands.exports import EXPORT
from controlplane.features.imports.commands.status import BACK, COPY, START
from controlplane.features.rebalance.schemas import NewRebalance
from controlplane.features.rebalance.services import rebalance
from controlplane.features.selftest.schemas import NewSelftest
from controlplane.features.selftest.services.selftests import start_selftest
from controlplane.features.standbys.commands.starts import STANDBY_START
from controlplane.features.standbys.services.standbys import NewStandby, create_standby
from controlplane.features.standbys.services.starts import StandbyStartOrder, start_from_standby
from controlplane.features.watchdog.services import test_watchdog
from controlplane.registry import SAGAS
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.drains import drain_node
from controlplane.services.node.fencing import fence_node
from controlplane.services.node.nodes import confirm_off, set_cordon
from controlplane.services.node.power import test_power
from controlplane.services.schemas.requests import (
    CordonOrder,
    DrainOrder,
    MigrateOrder,
    NewSnapshot,
    NewVm,
    RevertOrder,
)
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import revert_vm, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, create_vm
from shared.derived.states import OPERATION_ENDS, VmAction
from shared.errors import NovacronError, StateConflict
from shared.journals.rebalancing import REBALANCE
from shared.journals.selftests import SELFTEST
from shared.model import (
    BootSpec,
    DiskSpec,
    NodeState,
    Operation,
    OperationState,
    Power,
    StepState,
    VmSpec,
)
from shared.records.history_entries import FinishedOperation
from tests.sim import saga_exports, saga_imports
from tests.sim.cloud_moves.sagas import MOVES
from tests.sim.cluster import ADMIN, ClusterSettings, SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.components.power import GivePower
from tests.sim.components.process import adopt_by_context
from tests.sim.components.replica import SimReplica
from tests.sim.encryption import saga as saga_encryption
from tests.sim.invariants import Judge, Violation, everything_settles
from tests.sim.invariants.exports import export_leftovers
from tests.sim.kept_backups import keep_backup, write
from tests.sim.observers.events import Committed, SaidOff, SimEvent
from tests.sim.observers.import_witness import ImportWitness
from tests.sim.virtual_loop import run_virtual
from tests.sim.watchdog.harness import Watchdogs
from tests.sim.workloads.backups import TARGETS, add_vault
from tests.worlds.core.archived import TARGET, VAULT

OPEN = CordonOrder()
# Longer than any time limit of a step, with an election in between.
END_LIMIT_S = 300.0
SETTLE_LIMIT_S = 120.0
# A supervisor restarts a replica that died.
RESTART_S = 3.0
FIRST_REPORT_S = 3.0
POLL_S = 0.05
CALM_LOOKS = 40


class Kill(Struct, frozen=True):
    """The leader dies ``after_s`` a commit of the saga; the first one is its request."""

    at_commit: int
    after_s: float = 0.0


class SagaWorld:
    """``home`` is the node on which everything begins. Violations are raised where it waits."""

    def __init__(self) -> None:
        self._judge = Judge()
        self._violation: Violation | None = None
        self._kill: Kill | None = None
        self.replay = self._judge.replay
        self.cluster = SimCluster(
            ClusterSettings(replicas=3, nodes=2, held_up_share=0.0, backups=True),
            random.Random(1),
            observe=self._observe,
        )
        self.import_witness = ImportWitness(self.cluster, self.replay)
        self.home, self.away = self.cluster.nodes
        self.kind = ""
        self.history: list[Operation] = []
        self.commits = 0
        self.killed = 0

    async def start(self) -> None:
        await self.cluster.start()
        await self.cluster.until_ready()
        await self.cordon(self.away, cordoned=True)

    async def vm(self, name: str, *pools: str, power: Power = Power.RUNNING) -> str:
        """Return the id of a new VM at home, in that power."""
        disks = tuple(DiskSpec(name=f"d{i}", size_gib=1, pool=p) for i, p in enumerate(pools))
        boot = BootSpec(kernel="tiny-kernel")
        spec = VmSpec(vcpus=1, memory_mib=256, boot=boot, disks=disks)
        view = await create_vm(self.cluster.context(), ADMIN, NewVm(name=name, spec=spec))
        await self.until(lambda: view.id in self.replay.finished)
        if power is Power.STOPPED:
            stop = await act_on_vm(self.cluster.context(), ADMIN, name, VmAction.STOP)
            await self.until(lambda: stop.id in self.replay.finished)
        return view.target

    async def run(self, kind: str, kill: Kill | None) -> Operation:
        """Set a saga up, ask for it, and return its record once it has ended and all is at rest."""
        setup = SETUPS[kind]
        await self.start()
        target = await setup.prepare(self)
        await self.cordon(self.away, cordoned=False)
        self.kind, self._kill = kind, kill
        leader = self._leader()
        assert leader.process is not None, "it leads"
        # In the leader's process: it may die before it answers.
        leader.process.spawn(setup.ask(self, target), "request")
        await self.until(lambda: self.history and self.history[-1].id in self.replay.finished)
        for node in self.cluster.nodes.values():
            if node.powered and node.process is None:
                node.start_agent()
        await self._rest()
        return self.history[-1]

    async def until(
        self,
        holds: Callable[[], object],
        limit_s: float = END_LIMIT_S,
        tell: Callable[[], object] | None = None,
    ) -> None:
        """Wait until something holds. Raises Violation, or AssertionError after ``limit_s``."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + limit_s
        while not holds():
            if self._violation is not None:
                raise self._violation
            assert loop.time() < end_s, tell() if tell else self.replay.operations
            await asyncio.sleep(POLL_S)

    async def _rest(self) -> None:
        """Wait until nothing is wrong, and for a while: what only passes through rest is not."""
        calm = 0

        def is_calm() -> bool:
            nonlocal calm
            calm = 0 if self.complaints() else calm + 1
            return calm >= CALM_LOOKS

        await self.until(is_calm, SETTLE_LIMIT_S, self.complaints)

    async def cancel(self) -> bool:
        """Ask for the saga to be cancelled; return whether that was accepted."""
        try:
            await cancel_operation(self.cluster.context(), ADMIN, self.history[-1].id)
        except StateConflict:
            return False
        return True

    def complaints(self) -> list[str]:
        found = [node.found() for node in self.cluster.nodes.values()]
        return [
            *everything_settles(self.replay, found),
            *self.import_witness.complaints(),
            *export_leftovers(self.cluster, self.replay),
        ]

    def places(self) -> dict[str, tuple[str, str]]:
        """Return where each VM is, by name, and in which power."""
        nodes = {node.id: node.name for node in self.replay.nodes.values()}
        return {
            vm.name: (nodes.get(vm.status.node or "", ""), vm.spec.power.value)
            for vm in self.replay.vms.values()
        }

    def cordoned(self) -> list[str]:
        return [node.name for node in self.replay.nodes.values() if node.cordoned]

    async def cordon(self, name: str, *, cordoned: bool) -> None:
        await set_cordon(self.cluster.context(), ADMIN, name, OPEN, cordoned=cordoned)

    def _observe(self, event: SimEvent) -> None:
        """Judge an event; whoever caused it must not be the one that a complaint is raised to."""
        if self._violation is not None:
            return
        try:
            self._judge.take(event)
        except Violation as violation:
            self._violation = violation
        self.import_witness.take(event)
        if isinstance(event, Committed) and self.kind:
            self._note(event)

    def _note(self, commit: Committed) -> None:
        """Keep the saga's record; count what is committed between its request and its end."""
        open_ones = [r for _, _, r in commit.records if isinstance(r, Operation)]
        ended = [e.operation for e in commit.history if isinstance(e, FinishedOperation)]
        known = len(self.history)
        for operation in (*open_ones, *ended):
            if operation.kind == self.kind and operation.parent is None:
                self.history.append(operation)
        over = self.history and self.history[-1].state in OPERATION_ENDS
        if not self.history or (over and known == len(self.history)):
            return
        self.commits += commit.changes_state
        if self._kill is not None and self.commits == self._kill.at_commit and not self.killed:
            self.killed += 1
            asyncio.get_running_loop().call_later(self._kill.after_s, self._kill_leader)

    def _leader(self) -> SimReplica:
        return next(
            replica
            for replica in self.cluster.replicas.values()
            if replica.control_plane is not None and replica.control_plane.leader.term is not None
        )

    def _kill_leader(self) -> None:
        replica = self._leader()
        replica.crash()
        asyncio.get_running_loop().call_later(RESTART_S, replica.start)


class Setup(Struct, frozen=True):
    """``prepare`` returns the saga's target; ``back`` are the names of VMs that an undo returns.

    ``cordoned`` are the nodes that were cordoned before the saga.
    """

    prepare: Callable[[SagaWorld], Awaitable[str]]
    ask: Callable[[SagaWorld, str], Coroutine[Any, Any, None]]
    back: tuple[str, ...] = ()
    cordoned: tuple[str, ...] = ()


async def _one_vm(world: SagaWorld) -> str:
    return await world.vm("web", "default", SHARED_POOL)


async def _migrate(world: SagaWorld, target: str) -> None:
    await migrate_vm(world.cluster.context(), ADMIN, target, MigrateOrder())


async def _one_disk(world: SagaWorld) -> str:
    return await world.vm("web", "default")


async def _clone(world: SagaWorld, target: str) -> None:
    order = CloneOrder(name="copy", destination=world.away)
    await clone_vm(world.cluster.context(), ADMIN, target, order)


async def _move_disk(world: SagaWorld, target: str) -> None:
    await move_disk(world.cluster.context(), ADMIN, target, "d0", DiskMoveOrder(pool=SHARED_POOL))


async def _with_snapshot(world: SagaWorld) -> str:
    vm_id = await world.vm("web", "default")
    view = await take_snapshot(world.cluster.context(), ADMIN, vm_id, NewSnapshot(name="then"))
    await world.until(lambda: view.id in world.replay.finished)
    return vm_id


async def _revert(world: SagaWorld, target: str) -> None:
    await revert_vm(world.cluster.context(), ADMIN, target, "then", RevertOrder(restart=True))


async def _full_node(world: SagaWorld) -> str:
    await world.vm("web", "default")
    await world.vm("db", SHARED_POOL)
    await world.vm("rest", power=Power.STOPPED)
    await world.vm("kept", SHARED_POOL, power=Power.STOPPED)
    return world.home


async def _drain(world: SagaWorld, target: str) -> None:
    await drain_node(world.cluster.context(), ADMIN, target, DrainOrder())


async def _uneven(world: SagaWorld) -> str:
    for name in ("web", "db"):
        await world.vm(name, SHARED_POOL)
    return world.home


async def _rebalance(world: SagaWorld, target: str) -> None:
    await rebalance(world.cluster.context(), ADMIN, NewRebalance())


async def _empty_node(world: SagaWorld) -> str:
    await _give_power(world)
    await world.cordon(world.home, cordoned=True)
    return world.home


async def _test_power(world: SagaWorld, target: str) -> None:
    await test_power(world.cluster.context(), ADMIN, target)


async def _with_daemon(world: SagaWorld) -> str:
    Watchdogs(world.cluster).boot_s = 5.0
    for node in world.cluster.nodes.values():
        node.lose_power()
        node.boot()
    await world.until(lambda: all(node.watchdog for node in world.replay.nodes.values()))
    await world.cordon(world.home, cordoned=True)
    return world.home


async def _test_watchdog(world: SagaWorld, target: str) -> None:
    await test_watchdog(world.cluster.context(), ADMIN, target)


async def _written_vm(world: SagaWorld) -> str:
    """Return a VM whose guest has written to its disk, in a cluster with a vault."""
    vm_id = await world.vm("web", "default")
    await add_vault(world.cluster)
    # What a new vault reports must not be counted among the commits of the saga.
    await asyncio.sleep(FIRST_REPORT_S)
    state = world.cluster.nodes[world.home].state
    for domain in state.domains.values():
        for file in domain.disks.values():
            state.storage.write(file, 1, 1)
    return vm_id


async def _back_up(world: SagaWorld, target: str) -> None:
    await back_up_vm(world.cluster.context(), ADMIN, target, NewBackup(target=TARGETS[0]))


async def _give_power(world: SagaWorld) -> str:
    """Give home power devices, and return its id."""
    leading = world.cluster.leading()
    assert leading is not None, "it has started"
    node_id = leading.state.node_id_by_name(world.home)
    assert node_id is not None, "it has joined"
    await leading.leader.apply(GivePower(node_id), 5.0)
    return node_id


async def _silent_node(world: SagaWorld) -> str:
    """Kill a node's agent; its VM runs on, and could run nowhere else."""
    await world.vm("web", "default")
    node_id = await _give_power(world)
    world.cluster.nodes[world.home].crash_agent()
    await world.until(lambda: world.replay.nodes[node_id].state is NodeState.SILENT)
    return world.home


async def _fence(world: SagaWorld, target: str) -> None:
    await fence_node(world.cluster.context(), ADMIN, target)


async def _backed_up(world: SagaWorld, power: Power) -> str:
    """Return the id of a backup of a VM at home, whose guest has written on since."""
    vm = world.replay.vms[await world.vm("web", "default", power=power)]
    boot = replace(vm.spec.boot, cmdline="nova.agent")
    archived = replace(vm, spec=replace(vm.spec, boot=boot))
    backup = await keep_backup(world.cluster, archived, {"d0": {1: 1}})
    write(world.cluster.nodes[world.home], vm, {1: 2})
    return backup


async def _backed_up_at_rest(world: SagaWorld) -> str:
    return await _backed_up(world, Power.STOPPED)


async def _restore_over(world: SagaWorld, target: str) -> None:
    order = RestoreOrder(into=RestoreInto.SAME_VM, start=False)
    await restore_backup(world.cluster.context(), ADMIN, target, order)


async def _backed_up_and_running(world: SagaWorld) -> str:
    return await _backed_up(world, Power.RUNNING)


async def _restore_volume(world: SagaWorld, target: str) -> None:
    order = RestoreOrder(into=RestoreInto.VOLUME, name="old", attach_to="web")
    await restore_backup(world.cluster.context(), ADMIN, target, order)


async def _verify(world: SagaWorld, target: str) -> None:
    await verify_backup(world.cluster.context(), ADMIN, target, VerifyOrder(boot=True))


async def _reported_backup(world: SagaWorld) -> str:
    backup = await _backed_up_and_running(world)
    await asyncio.sleep(FIRST_REPORT_S)
    return backup


async def _browse(world: SagaWorld, target: str) -> None:
    with suppress(NovacronError):
        await list_files(world.cluster.context(), ADMIN, target, FileListQuery())


async def _copied_to_a_bucket(world: SagaWorld) -> str:
    await _backed_up_and_running(world)
    order = BucketCopyOrder(url="s3://acme/main", access_key_id="id", secret_access_key="secret")
    return (await copy_target(world.cluster.context(), ADMIN, TARGET.id, order)).id


async def _recover(world: SagaWorld, target: str) -> None:
    order = BucketRecoveryOrder(
        name=TARGET.name,
        url="s3://acme/main",
        to="/recovered",
        access_key_id="id",
        secret_access_key="secret",
        passphrase=world.cluster.vaults.at[VAULT.address].passphrase_of(TARGET.url),
    )
    await recover_target(world.cluster.context(), ADMIN, order)


async def _lost_with_a_standby(world: SagaWorld) -> str:
    """Return a VM whose node is proven off, and of which the other one has a copy."""
    vm_id, context = await world.vm("web", "default"), world.cluster.context()
    await world.cordon(world.away, cordoned=False)
    await create_standby(context, ADMIN, NewStandby(name="web", vm=vm_id))
    await world.until(lambda: any(each.copies for each in world.replay.series.values()))
    await world.cordon(world.away, cordoned=True)
    home, node_id = world.cluster.nodes[world.home], world.replay.vms[vm_id].status.node or ""
    home.is_gone = True
    home.lose_power()
    await world.until(lambda: world.replay.nodes[node_id].state is NodeState.SILENT)
    world.cluster.observe(SaidOff(home.name, home.libvirtd.boot_id))
    await confirm_off(context, ADMIN, home.name)
    await world.until(lambda: not world.complaints(), tell=world.complaints)
    return vm_id


async def _start_from_standby(world: SagaWorld, target: str) -> None:
    await start_from_standby(world.cluster.context(), ADMIN, target, StandbyStartOrder())


async def _selftest(world: SagaWorld, target: str) -> None:
    new = NewSelftest(nodes=(world.home,), pools=("default",))
    await start_selftest(world.cluster.context(), ADMIN, new)


SETUPS: dict[str, Setup] = {
    MIGRATE: Setup(_one_vm, _migrate, back=("web",)),
    CLONE: Setup(_one_disk, _clone, back=("web",)),
    MOVE_DISK: Setup(_one_disk, _move_disk, back=("web",)),
    ENCRYPT: Setup(saga_encryption.clear_vm, saga_encryption.encrypt, back=("web",)),
    REVERT_RESTART: Setup(_with_snapshot, _revert, back=("web",)),
    DRAIN: Setup(_full_node, _drain),
    REBALANCE: Setup(_uneven, _rebalance),
    FENCE: Setup(_silent_node, _fence, back=("web",)),
    BACKUP: Setup(_written_vm, _back_up, back=("web",)),
    POWER_TEST: Setup(_empty_node, _test_power, cordoned=("node-1",)),
    WATCHDOG_TEST: Setup(_with_daemon, _test_watchdog, cordoned=("node-1",)),
    RESTORE: Setup(_backed_up_at_rest, _restore_over, back=("web",)),
    RESTORE_VOLUME: Setup(_backed_up_and_running, _restore_volume, back=("web",)),
    STANDBY_START: Setup(_lost_with_a_standby, _start_from_standby, back=("web",)),
    VERIFY: Setup(_backed_up_and_running, _verify, back=("web",)),
    BROWSE: Setup(_reported_backup, _browse, back=("web",)),
    RECOVER: Setup(_copied_to_a_bucket, _recover, back=("web",)),
    SELFTEST: Setup(_written_vm, _selftest, back=("web",)),
    EXPORT: Setup(_written_vm, saga_exports.export, back=("web",)),
    BACKUP_EXPORT: Setup(_backed_up_and_running, saga_exports.export_of_backup, back=("web",)),
    CAPTURE: Setup(_written_vm, saga_exports.make_template, back=("web",)),
    COPY: Setup(saga_imports.old_vm, saga_imports.copy),
    START: Setup(saga_imports.copied_vm, saga_imports.start),
    BACK: Setup(saga_imports.started_vm, saga_imports.take_back, back=("web",)),
    **{kind: Setup(*parts) for kind, parts in MOVES.items()},
}
Disturb = Callable[[SagaWorld], AbstractContextManager[object]]


def undisturbed(world: SagaWorld) -> AbstractContextManager[object]:
    return nullcontext()


class Played(Struct, frozen=True, kw_only=True):
    """The end of a saga: its last record, all earlier states of it, and the place of each VM."""

    ended: Operation
    history: tuple[Operation, ...]
    commits: int
    places: dict[str, tuple[str, str]]
    cordoned: list[str]
    killed: int

    @property
    def end(self) -> tuple[object, ...]:
        """Return the facts that must be equal in two runs of the same story."""
        error = None if self.ended.error is None else self.ended.error.code
        steps = tuple(step.state for step in self.ended.steps)
        return (self.ended.state, error, steps, self.places, self.cordoned)

    @property
    def undid(self) -> bool:
        return any(state.undoing for state in self.history)

    @property
    def turned(self) -> bool:
        """Return whether an undo found that its step had completed after all."""
        return any(
            before.undoing and not after.undoing
            for before, after in zip(self.history, self.history[1:], strict=False)
        )

    def check_undone(self, state: OperationState) -> None:
        """Assert that it ended in ``state``, and that every undo there is was done."""
        assert self.ended.state is state, self.ended
        for step in self.ended.steps:
            has_undo = SAGAS[self.ended.kind].step(step.name).undo is not None
            assert step.state is StepState.UNDONE or not has_undo or _untouched(step.state), step
        # A failure may leave a node closed; whoever cancels wants it as it was.
        setup = SETUPS[self.ended.kind]
        assert state is not OperationState.CANCELLED or tuple(self.cordoned) == setup.cordoned
        for name in setup.back:
            assert self.places[name][0] == "node-1"


def _untouched(state: StepState) -> bool:
    return state is StepState.PENDING


def play(kind: str, disturb: Disturb = undisturbed, kill: Kill | None = None) -> Played:
    """Play a saga from its request to rest."""

    async def story() -> Played:
        world = SagaWorld()
        with disturb(world):
            try:
                ended = await world.run(kind, kill)
            finally:
                await world.cluster.stop()
        return Played(
            ended=ended,
            history=tuple(world.history),
            commits=world.commits,
            places=world.places(),
            cordoned=world.cordoned(),
            killed=world.killed,
        )

    return run_virtual(story(), adopt_by_context)
