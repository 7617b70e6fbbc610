"""A vault with backups, and a node that fetches disks from it, in memory.

Leaders that may die drive the sagas. The node starts a VM as soon as the records permit it, and
complains if one of its disks is not whole.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from controlplane.commands.transaction import Command
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.backups.commands.backup_index import Source
from controlplane.features.backups.commands.restore_over import RestoreOver
from controlplane.features.backups.commands.restores import Course, RestoreAsVm, RestoreDisk
from controlplane.features.backups.commands.verification import RequestVerify
from controlplane.features.backups.sagas.restore import RESTORING
from controlplane.features.backups.sagas.verify import VERIFYING
from controlplane.features.backups.simulated import SimulatedVaults
from controlplane.ports.vaults import CALL_LIMIT_S
from controlplane.registry import SAGAS
from controlplane.sagas.context import SagaDependencies
from controlplane.sagas.engine import SagaEngine
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import Snapshot, build_snapshot
from shared.derived.problems import problem
from shared.derived.vm_properties import attempt_generation, written_files
from shared.errors import LeadershipLost, NodeUnreachable, NovacronError
from shared.messages.backup_orders import (
    BackupJobState,
    BackupOrder,
    EndFetching,
    FetchDisks,
    FollowDisks,
)
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import (
    OfferDisks,
    Stage,
    VaultAnswer,
    VaultJobState,
    VaultRequest,
    VerifyBackup,
)
from shared.model import DiskSpec, ObservedPower, Operation, Power, Problem, Vm
from shared.parts.attachments import DiskState
from shared.parts.guests import GuestAnswer, GuestFacts
from shared.records.backups import Vault, series_id
from shared.runtime.codec import pack, unpack
from shared.runtime.executor import inline
from tests.worlds.core.archived import TARGET, VAULT, Blocks, archive
from tests.worlds.core.fence_world import LoopClock
from tests.worlds.core.world import USER, CoreWorld

R = TypeVar("R")

DISKS = (DiskSpec(name="root", size_gib=2), DiskSpec(name="data", size_gib=1))
FETCH_S = 30.0
END_LIMIT_S = 3 * 86400.0


class RestoreWorld(CoreWorld):
    """``n1`` has run ``web-1``, which was backed up as ``backup`` with ``saved`` on its disks.

    ``files`` are the whole volumes on the node. ``met_damage`` is what its reads fail on. ``fault``
    is why the vault's checks fail. ``dies(commit, written)`` ends the leader.
    """

    def __init__(self) -> None:
        super().__init__()
        self.clock = cast(Any, LoopClock())
        self.vaults = SimulatedVaults(self.clock)
        self.state.put(VAULT, self.state.revision + 1)
        self.state.put(TARGET, self.state.revision + 1)
        self.files: dict[str, Blocks] = {}
        self.works: dict[str, tuple[float, dict[str, Blocks]]] = {}
        self.saved: dict[str, Blocks] = {"root": {0: 1, 7: 2}, "data": {3: 4}}
        self.is_connected = True
        self.refuses_disks = False
        self.answers = True
        self.copies = True
        self.fault: Problem | None = None
        self.can_start = True
        self.offers: list[OfferDisks] = []
        self.met_damage: Problem | None = None
        self.takes_s = FETCH_S
        self.dies: Callable[[int, bool], bool] = lambda commit, written: False
        self.commits = 0
        self.pictures: list[str] = []
        self.followed = 0
        self.vm_id = ""
        self.backup = ""

    async def begin(self) -> None:
        """Run a VM, back it up, let it write on, and stop it."""
        self.vm_id, _ = self.create(disks=DISKS)
        await self.tend()
        series = archive(self.vaults, self.vm(self.vm_id), self.ids.new("backup"), self.saved)
        self.state.put(series, self.state.revision + 1)
        self.backup = series.backups[0].id
        for name in self.saved:
            self.files[f"{self.vm_id}-{name}.qcow2"] = {0: 99}
        vm = self.vm(self.vm_id)
        self.put_vm(replace(vm, spec=replace(vm.spec, power=Power.STOPPED)))
        self.report(self.vm_id, ObservedPower.STOPPED)

    # Requests.

    @property
    def source(self) -> Source:
        return Source(series=series_id(self.vm_id, TARGET.id), backup=self.backup)

    def as_new(self, name: str = "web-2", **course: Any) -> str:
        vm = CreateVm(
            name=name,
            tenant="default",
            labels={},
            spec=replace(self.vm(self.vm_id).spec, power=Power.RUNNING, disks=DISKS),
            by=USER,
        )
        return self.apply(RestoreAsVm(source=self.source, vm=vm, course=_course(**course)))

    def over(self, *disks: str, **course: Any) -> str:
        return self.apply(self.over_order(*disks, **course))

    def over_order(self, *disks: str, **course: Any) -> RestoreOver:
        sizes = {each.name: each.size_gib for each in DISKS if each.name in (disks or self.saved)}
        return RestoreOver(
            source=self.source, sizes_gib=sizes, volumes={}, course=_course(**course), by=USER
        )

    def as_volume(self, attach_to: str = "") -> str:
        return self.apply(
            RestoreDisk(
                source=self.source,
                disk="data",
                name="old-data",
                pool="default",
                size_gib=1,
                attach_to=attach_to,
                course=_course(),
                by=USER,
            )
        )

    def verify(self, *, boots: bool = False) -> str:
        return self.apply(
            RequestVerify(
                series_id=self.source.series,
                backup=self.backup,
                boots=boots,
                steps=VERIFYING.names,
                no_return=VERIFYING.no_return,
                by=USER,
            )
        )

    # The cluster around the sagas.

    async def play(self, operation_id: str, limit_s: float = END_LIMIT_S) -> Operation:
        """Let leaders drive all sagas until one ends; one that dies is replaced after 7 s."""
        async with asyncio.timeout(limit_s):
            engine = self.lead()
            while operation_id in self.state.operations:
                try:
                    moved = [await engine.advance(each) for each in self.state.saga_ids()]
                except LeadershipLost:
                    await asyncio.sleep(7)
                    engine, moved = self.lead(), [True]
                except NovacronError:  # The engine tries again.
                    moved = [False]
                await self.tend()
                if not any(moved):
                    await asyncio.sleep(1)
        return self.ended(operation_id)

    def lead(self) -> SagaEngine:
        """Return the saga engine of a new leader."""
        parts = SagaDependencies(
            state=self.state,
            nodes=cast(Any, self),
            capacity=cast(Any, self),
            submit=self._submit,
            clock=self.clock,
            file_limits=MigrationLimits(),
            offload=inline,
            since=self.clock.now(),
            fencing=cast(Any, None),
            vaults=self._call_vault,
            screenshot=self._picture,
        )
        return SagaEngine(parts, SAGAS.__getitem__)

    async def tend(self) -> None:
        """Do what the other loops of the leader and the node's agent do."""
        for vm_id in self.state.vm_ids_to_place():
            self.bind(vm_id)
        for vm in [stored.record for stored in self.state.vms.values()]:
            self._change_disks(vm)
        for vm_id in self.state.vm_ids_to_start():
            self.permit(vm_id)
            self._check_whole(self.vm(vm_id))
            if self.can_start:
                self.report(vm_id, ObservedPower.RUNNING)

    def content(self, vm: Vm, disk: str) -> Blocks:
        names = [each.name for each in vm.spec.disks]
        written = written_files(vm.id, vm.spec, vm.disks)[names.index(disk)]
        return self.files.get(written.name, {})

    def put_vm(self, vm: Vm) -> None:
        self.state.put(vm, self.state.revision + 1)

    def _change_disks(self, vm: Vm) -> None:
        """Report a change of a VM's disks, or its deletion, as its node does."""
        if vm.status.node is None or not self.is_connected:
            return
        generation = attempt_generation(vm)
        runs = vm.status.power_seen is ObservedPower.RUNNING
        power = ObservedPower.RUNNING if runs else ObservedPower.ABSENT
        if vm.deleting:
            for name in [name for name in self.files if name.startswith(vm.id)]:
                del self.files[name]
            self.report(vm.id, ObservedPower.ABSENT, removed=True, generation=generation)
        elif vm.disks_before is not None:
            reverts = vm.disks_before.state == vm.disks
            fault = problem("disks_refused", "the pool is full")
            refused = fault if self.refuses_disks and not reverts else None
            if vm.disks.lazy and vm.disks.lazy == vm.disks_before.state.lazy:
                if not self.copies:
                    return
                self._copy(vm, vm.disks_before.state)
            for file in () if refused else vm.disks.discarded:
                self.files.pop(file.name, None)
            self.report(
                vm.id,
                power,
                generation=generation,
                disk_change=vm.disks.change,
                disk_fault=refused,
            )

    def _copy(self, vm: Vm, before: DiskState) -> None:
        """Copy what the guest has of its lazy disks into their new files."""
        old = written_files(vm.id, vm.spec, before)
        for earlier, now in zip(old, written_files(vm.id, vm.spec, vm.disks), strict=True):
            self.files.setdefault(now.name, dict(self.files[earlier.name]))

    def _check_whole(self, vm: Vm) -> None:
        if vm.id == self.vm_id and not self.backup:
            return  # Its first start makes its disks.
        for file in written_files(vm.id, vm.spec, vm.disks):
            assert file.name in self.files, f"{vm.name} starts without {file.name}"

    async def _submit(self, command: Command[R]) -> R:
        self.commits += 1
        commit = self.commits
        if self.dies(commit, False):
            raise LeadershipLost("died before the write")
        result = self.apply(command)
        if self.dies(commit, True):
            raise LeadershipLost("died after the write")
        return result

    async def _call_vault(
        self, vault: Vault, request: VaultRequest, limit_s: float = CALL_LIMIT_S
    ) -> VaultAnswer:
        if self.fault is not None and isinstance(request, VerifyBackup):
            return VaultJobState(stage=Stage.FAILED, problem=self.fault)
        answer = await self.vaults(vault, request, limit_s)
        if isinstance(request, OfferDisks) and isinstance(answer, VaultJobState):
            self.offers.append(request)
            return replace(answer, problem=self.met_damage)
        return answer

    async def _picture(self, vm: Vm) -> bytes:
        self.pictures.append(vm.id)
        return b"PNG"

    # The parts of the agent sessions and the scheduler that sagas use.

    def current(self) -> Snapshot:
        nodes = [stored.record for stored in self.state.nodes.values()]
        vms = [stored.record for stored in self.state.vms.values()]
        return build_snapshot(nodes, vms, SchedulerSettings())

    def trusts(self, node_id: str) -> bool:
        return self.is_connected

    async def ask(self, node_id: str, query: Query) -> bytes:
        if not self.is_connected:
            raise NodeUnreachable("the node's agent is not connected")
        if query.kind is QueryKind.GUEST:
            silence = "" if self.answers else "no agent"
            return pack(GuestAnswer(facts=GuestFacts() if self.answers else None, silence=silence))
        if query.kind is QueryKind.CONSOLE_LOG:
            return b"GRUB"
        order = unpack(query.payload, cast(Any, BackupOrder))
        match order:
            case FetchDisks():
                return pack(self._fetch(order))
            case FollowDisks():
                assert order.tokens, "a relay needs them"
                self.followed += 1
                return pack(BackupJobState(stage=Stage.WORKING, bytes_done=1, bytes_total=2))
        return pack(self._end(order))

    def _fetch(self, order: FetchDisks) -> BackupJobState:
        """Fetch what is new; the files appear all at once, when they are whole."""
        now_s = asyncio.get_running_loop().time()
        if self.met_damage is not None:
            fault = problem("restore_failed", "qemu-img: Input/output error")
            return BackupJobState(stage=Stage.FAILED, problem=fault)
        if order.work not in self.works:
            if not order.tokens:
                return BackupJobState(stage=Stage.FAILED, problem=problem("lost", "no token"))
            found = {
                each.file: dict(self.vaults.fetch(order.vault, order.tokens[each.disk]))
                for each in order.disks
            }
            self.works[order.work] = now_s + self.takes_s * (not order.lazily), found
        due_s, found = self.works[order.work]
        if now_s < due_s:
            return BackupJobState(stage=Stage.WORKING)
        self.files |= {name: blocks for name, blocks in found.items() if name not in self.files}
        return BackupJobState(stage=Stage.DONE)

    def _end(self, order: EndFetching) -> BackupJobState:
        self.works.pop(order.work, None)
        for each in order.disks:
            self.files.pop(each.file, None)
        return BackupJobState(stage=Stage.DONE)


def _course(**changes: Any) -> Course:
    return Course(steps=RESTORING.names, no_return=RESTORING.no_return, **changes)
