"""One seed: a cluster, users, faults, then healing; judged at every step and at its end."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

from msgspec import Struct
from msgspec.structs import replace

from shared.model import SCHEMA_LEVEL
from shared.parts.hardware import HardwareSpec
from shared.runtime.tasks import until_one_ends
from tests.sim.aim import Aim
from tests.sim.cluster import SimCluster
from tests.sim.components.images import add_image
from tests.sim.components.process import adopt_by_context
from tests.sim.encryption.workload import Encryption
from tests.sim.faults.healing import heal
from tests.sim.faults.injector import Faults, Pair
from tests.sim.faults.kinds import FAULTS, FAULTS_OF_MOVES
from tests.sim.invariants import (
    INVARIANTS,
    Check,
    Judge,
    Violation,
    everything_settles,
    replicas_agree,
)
from tests.sim.invariants.decisions import DATED
from tests.sim.invariants.ledger import LEDGER_CHECKS
from tests.sim.observers.acknowledged import forgotten_operations
from tests.sim.observers.events import Died, SimEvent
from tests.sim.observers.sizes import sizes
from tests.sim.settings import (
    EVERYTHING,
    RESTORES_CYCLE,
    SimulationSettings,
    cluster_shape,
    has_copies,
    has_encryption,
    has_imports,
    has_rebalances,
    has_routers,
    has_start_order,
)
from tests.sim.trace import Tell, Trace
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.automation import Automation
from tests.sim.workloads.backups import Backups
from tests.sim.workloads.browsing.files import BackupFiles
from tests.sim.workloads.bulk.batches import Batches
from tests.sim.workloads.ceph_images import BaseImages
from tests.sim.workloads.clones import Clones
from tests.sim.workloads.direct_copies import CopyTrouble
from tests.sim.workloads.disk_moves import DiskMoves, MovedDisks
from tests.sim.workloads.exports import Exports
from tests.sim.workloads.imports import Imports
from tests.sim.workloads.ledger import DiskTrouble, audit, before_midnight
from tests.sim.workloads.live_changes import change_guests
from tests.sim.workloads.losses import Losses
from tests.sim.workloads.memory import MemorySnapshots
from tests.sim.workloads.merges import Merges
from tests.sim.workloads.next_sizes import NextSizes
from tests.sim.workloads.overlays import Overlays
from tests.sim.workloads.qemu_releases import upgrade_qemus
from tests.sim.workloads.rebalances import VMS_MAX, Rebalances
from tests.sim.workloads.restarts import Restarts
from tests.sim.workloads.restores import Restores
from tests.sim.workloads.reverts import Reverts
from tests.sim.workloads.routers import Routers
from tests.sim.workloads.sign_ons import SignOns
from tests.sim.workloads.standbys import Standbys, outlast_transfers
from tests.sim.workloads.stopped_moves import StoppedMoves
from tests.sim.workloads.teams import Teams, recounts
from tests.sim.workloads.tpms import Tpms
from tests.sim.workloads.undeletes import Undeletes
from tests.sim.workloads.upgrade import EVERY, Upgrade, first_level
from tests.sim.workloads.virtual_ips import delete_unplaced_vms, share_addresses
from tests.sim.workloads.vms import START_ORDER, Workload
from tests.sim.workloads.webhooks import Webhooks

# After healing: the longest back-off of a VM that crashed a few times, agents' reconnects, a
# greeting. Operations' own deadline is later, so that one that hangs is seen.
SETTLE_LIMIT_S = 600.0
SETTLE_LOOK_S = 5.0
# From the proof that a node is off until its VMs run elsewhere, in a cluster without other faults.
# Calls to libvirt may take seconds, and a node that has refused a VM is asked again after 30 s.
RESTART_LIMIT_S = 90.0
# A run waits for so long after the loss of a node.
REBALANCE_PAUSE_S = 900.0
MEASURE_PERIOD_S = 20.0


class Outcome(Struct, frozen=True, kw_only=True):
    """The result of a seed; ``violated`` is the invariant's name, empty when all held."""

    seed: int
    violated: str
    complaint: str
    digest: str
    virtual_s: float
    trace_lines: int
    outcomes: Counter[str]
    coverage: Counter[Pair]


def simulate(
    seed: int,
    settings: SimulationSettings | None = None,
    *,
    tell: Tell | None = None,
    only: Check | None = None,
) -> Outcome:
    """Run one seed to its end or to its first violation.

    ``tell`` is given what happens, line by line; ``only`` judges by one invariant, or by what must
    hold at rest.
    """
    settings = settings or EVERYTHING
    with ExitStack() as stack:
        if not settings.markers:
            stack.enter_context(patch("agent.hypervisor.pool_space._DEADBAND", 0.0))
            for module in ("node.nodes", "upgrade"):
                stack.enter_context(patch(f"controlplane.commands.{module}.record_markers"))
        return run_virtual(Run(seed, settings, tell, only).main(), adopt_by_context)


class Run:
    def __init__(
        self, seed: int, settings: SimulationSettings, tell: Tell | None, only: Check | None
    ) -> None:
        self._seed = seed
        self._upgrades = seed % EVERY == EVERY - 1 and not settings.tpms
        self._has_restores = seed % RESTORES_CYCLE in settings.restores and not self._upgrades
        self._settings = settings.before_restores() if self._has_restores else settings
        if only is None:
            self._judge = Judge()
        else:
            self._judge = Judge(each for each in INVARIANTS if each is only)
        self._must_settle = only in (None, everything_settles)
        self._audits = [each for each in LEDGER_CHECKS if only in (None, each)]
        self._has_midnight = settings.midnights_every > 0 and seed % settings.midnights_every == 0
        self._trace = Trace(tell)
        self._violation: Violation | None = None
        self._stopped = asyncio.Event()
        self._aim: Aim | None = None
        self._faults: Faults | None = None
        self._losses: Losses | None = None
        self._clones: Clones | None = None
        self._moved: MovedDisks | None = None
        self._merges: Merges | None = None
        self._standbys: Standbys | None = None
        self._stopped_moves: StoppedMoves | None = None
        self._restarts: Restarts | None = None
        self._imports: Imports | None = None
        self._overlays: Overlays | None = None
        self._routers: Routers | None = None
        self._sign_ons: SignOns | None = None
        self._rebalances: Rebalances | None = None
        self._webhooks: Webhooks | None = None
        self._base_images: BaseImages | None = None
        self._tpms: Tpms | None = None
        self._automation: Automation | None = None
        self._restores: Restores | None = None
        self._undeletes: Undeletes | None = None
        self._exports: Exports | None = None
        self._files: BackupFiles | None = None
        self._copies: CopyTrouble | None = None
        self._keys: Encryption | None = None

    async def main(self) -> Outcome:
        asyncio.get_running_loop().set_exception_handler(self._callback_failed)
        rng = random.Random(self._seed)
        upgrades, level = self._upgrades, self._settings.first_level or first_level(self._seed)
        backups, every = self._settings.backups and not upgrades, self._settings.overlays_every
        ovn = backups and every > 0 and self._seed % every == 0
        balances = has_rebalances(self._seed, self._settings.rebalances_every)
        shape = cluster_shape(rng, backups=backups, ovn=ovn, kvm=balances)
        shape = replace(shape, direct_copies=self._settings.direct_copies)
        if self._has_restores:  # Room for the small VMs of ``Automation``.
            shape = replace(shape, node_cpus=3, node_memory_mib=5120)
        if self._has_midnight:
            shape = before_midnight(shape, self._seed, self._settings.duration_s)
        cluster = SimCluster(
            shape,
            rng,
            trace=self._trace,
            observe=self._observe,
            schema_level=level if upgrades else SCHEMA_LEVEL,
        )
        replay = self._judge.replay
        workload = Workload(
            cluster,
            replay,
            cluster.part(),
            operations=self._settings.operations,
            duration_s=self._settings.duration_s,
            moves=self._settings.moves,
            crowded=self._settings.crowded,
        )
        self._aim = Aim(workload, replay)
        faults = self._faults = Faults(
            cluster,
            replay,
            cluster.part(),
            self._aim,
            self._seed,
            FAULTS_OF_MOVES if self._settings.moves else FAULTS,
        )
        self._losses = Losses(
            cluster, replay, workload.client, self._aim, self._seed, self._settings.losses
        )
        upgrade = Upgrade(cluster, workload.client, cluster.part()) if upgrades else None
        if self._settings.teams.has_sign_ons(self._seed):
            self._sign_ons = SignOns(cluster, replay, self._seed)
            self._sign_ons.company.outcomes = workload.client.outcomes
        if balances:
            self._rebalances = Rebalances(cluster, replay, self._seed)
            self._rebalances.client.outcomes = workload.client.outcomes
            workload.vms_max = VMS_MAX
        story = self._story(cluster, workload, (faults, self._losses), upgrade)
        await self._unless_stopped(self._watched(cluster, workload, story))
        return await self._end(cluster, workload, faults)

    def _watched(self, cluster: SimCluster, workload: Workload, story: Any) -> Any:
        """Return the story, with the witnesses that run beside it."""
        replay = self._judge.replay
        if self._has_restores:
            self._automation = Automation(cluster, replay, self._seed, workload.client.outcomes)
            story = until_one_ends(story, self._automation.witness.watch())
        if cluster.settings.ovn:
            self._overlays = Overlays(cluster, replay, self._seed)
            self._overlays.outcomes = workload.client.outcomes
            story = until_one_ends(story, self._overlays.witness.watch())
        if cluster.settings.ovn and has_routers(self._seed, self._settings.routers_every):
            self._routers = Routers(cluster, replay, self._seed, workload.client.outcomes)
            story = until_one_ends(story, self._routers.witness.watch())
        every = self._settings.undeletes_every
        if every > 0 and (self._seed + 1) % every == 0 and not self._upgrades:
            outcomes = workload.client.outcomes
            self._undeletes = Undeletes(cluster, replay, self._seed, outcomes, self._settings)
        every = self._settings.exports_every
        if cluster.settings.backups and every > 0 and (self._seed - 9) % every == 0:
            self._exports = Exports(cluster, replay, self._seed, workload.client.outcomes)
        every = self._settings.files_every
        if cluster.settings.backups and every > 0 and (self._seed - 14) % every == 0:
            self._files = BackupFiles(cluster, replay, self._seed, workload.client.outcomes)
        if cluster.settings.backups and has_encryption(self._seed, self._settings.encryption_share):
            self._keys = Encryption(cluster, replay, self._seed, workload.client.outcomes)
            story = until_one_ends(story, self._keys.witness.watch())
        if self._settings.direct_copies:
            self._copies = CopyTrouble(cluster, replay, self._seed, workload.client.outcomes)
            every = self._settings.migration_network_every
            if every > 0 and (self._seed - 4) % every == 0 and not self._upgrades:
                self._copies.add_migration_network()
        if self._settings.webhooks:
            story = self._with_webhooks(cluster, workload, story)
        return story

    async def _with_webhooks(self, cluster: SimCluster, workload: Workload, story: Any) -> None:
        webhooks = self._webhooks = Webhooks(cluster, self._judge.replay, self._seed, self._stop)
        webhooks.client.outcomes = workload.client.outcomes
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(webhooks.run(self._settings.duration_s))
            await story
        await webhooks.be_away_for_days()
        await webhooks.settle()

    async def _end(self, cluster: SimCluster, workload: Workload, faults: Faults) -> Outcome:
        virtual_s = asyncio.get_running_loop().time()
        digest, lines = self._trace.digest(), self._trace.lines
        for node in cluster.nodes.values():
            node.crash_agent()
        for replica in cluster.replicas.values():
            replica.crash()
        await cluster.stop()
        return Outcome(
            seed=self._seed,
            violated="" if self._violation is None else self._violation.name,
            complaint="" if self._violation is None else str(self._violation),
            digest=digest,
            virtual_s=virtual_s,
            trace_lines=lines,
            outcomes=workload.client.outcomes,
            coverage=faults.coverage,
        )

    async def _begin(self, cluster: SimCluster, workload: Workload) -> None:
        await cluster.start()
        if not self._upgrades:  # images come only after an upgrade's end
            await cluster.until_ready()
            await add_image(cluster)
            await self._add_ceph_pool(cluster, workload)
            workload.is_new = True
            workload.has_start_order = has_start_order(self._seed, self._settings)
        if self._rebalances is not None:
            await self._rebalances.begin()
        if self._automation is not None:
            await self._automation.begin()

    async def _story(
        self,
        cluster: SimCluster,
        workload: Workload,
        trouble: tuple[Faults, Losses],
        upgrade: Upgrade | None,
    ) -> None:
        faults, losses = trouble
        await self._begin(cluster, workload)
        measuring = asyncio.ensure_future(self._measure(cluster))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(workload.run())
            tasks.create_task(faults.run(self._settings.faults, self._settings.duration_s))
            tasks.create_task(
                losses.run(self._settings.duration_s, faults.note, errors=upgrade is None)
            )
            if upgrade is None and self._settings.restarts:
                restarts = Restarts(cluster, self._judge.replay, self._seed)
                restarts.client.outcomes = workload.client.outcomes
                self._restarts = restarts
                tasks.create_task(restarts.run(self._settings.restarts, self._settings.duration_s))
            if cluster.settings.backups:
                backups = Backups(cluster, self._judge.replay, self._seed)
                backups.client.outcomes = workload.client.outcomes
                tasks.create_task(backups.run(self._settings.duration_s))
            if cluster.settings.backups and self._settings.clones:
                self._clones = Clones(cluster, self._judge.replay, self._seed)
                self._clones.client.outcomes = workload.client.outcomes
                tasks.create_task(self._clones.run(self._settings.duration_s))
            if cluster.settings.backups and self._settings.disk_moves:
                self._moved = MovedDisks(cluster, self._judge.replay)
                disk_moves = DiskMoves(cluster, self._judge.replay, self._seed)
                disk_moves.client.outcomes = workload.client.outcomes
                tasks.create_task(disk_moves.run(self._settings.duration_s))
            every = self._settings.merges_every
            if cluster.settings.backups and every > 0 and (self._seed + 1) % every == 0:
                self._merges = Merges(cluster, self._judge.replay, self._seed)
                self._merges.client.outcomes = workload.client.outcomes
                tasks.create_task(self._merges.run(self._settings.duration_s))
            if cluster.settings.backups and self._seed % 3 in self._settings.standbys:
                self._standbys = Standbys(cluster, self._judge.replay, self._seed)
                self._standbys.client.outcomes = workload.client.outcomes
                tasks.create_task(self._standbys.run(self._settings.duration_s))
            if cluster.settings.backups and self._settings.stopped_moves:
                self._stopped_moves = StoppedMoves(cluster, self._judge.replay, self._seed)
                self._stopped_moves.client.outcomes = workload.client.outcomes
                tasks.create_task(self._stopped_moves.run(self._settings.duration_s))
            if cluster.settings.backups and has_imports(self._seed, self._settings.imports_every):
                self._imports = Imports(cluster, self._judge.replay, self._seed)
                self._imports.client.outcomes = workload.client.outcomes
                tasks.create_task(self._imports.run(self._settings.duration_s))
            if self._overlays is not None:
                tasks.create_task(self._overlays.run(self._settings.duration_s, faults.note))
            if self._sign_ons is not None:
                tasks.create_task(self._sign_ons.run(self._settings.duration_s))
            if self._rebalances is not None:
                tasks.create_task(self._rebalances.run(self._settings.duration_s))
            tasks.create_task(
                self._further_workloads(cluster, workload, upgrades=upgrade is not None)
            )
            if upgrade is not None:
                tasks.create_task(upgrade.run(self._settings.duration_s))
            elif self._settings.teams.tenants:  # until an upgrade's end there is one tenant
                teams = Teams(cluster, self._judge.replay, self._seed, self._settings.teams)
                teams.outcomes = workload.client.outcomes
                tasks.create_task(teams.run(self._settings.duration_s))
        measuring.cancel()
        await self._come_to_rest(cluster, workload, losses)

    async def _add_ceph_pool(self, cluster: SimCluster, workload: Workload) -> None:
        every = self._settings.ceph_every
        if every > 0 and (self._seed - 5) % every == 0:
            self._base_images = BaseImages(cluster, self._judge.replay, self._seed)
            self._base_images.client.outcomes = workload.client.outcomes
            await self._base_images.begin()

    async def _further_workloads(
        self, cluster: SimCluster, workload: Workload, *, upgrades: bool
    ) -> None:
        async with asyncio.TaskGroup() as tasks:
            if self._settings.tpms:
                workload.hardware = HardwareSpec(tpm=True)
                self._tpms = Tpms(cluster, self._judge.replay, self._seed, workload.client.outcomes)
                tasks.create_task(self._tpms.run(self._settings.duration_s))
            if self._routers is not None and self._faults is not None:
                tasks.create_task(self._routers.run(self._settings.duration_s, self._faults.note))
            if self._automation is not None:
                tasks.create_task(self._automation.run(self._settings.duration_s))
            for part in filter(None, (self._undeletes, self._exports, self._files, self._keys)):
                tasks.create_task(part.run(self._settings.duration_s))
            if self._copies is not None:
                tasks.create_task(self._copies.run(self._settings.duration_s))
            if self._base_images is not None:
                tasks.create_task(self._base_images.run(self._settings.duration_s))
            if has_copies(self._seed, self._settings.copies_every) and self._faults is not None:
                tasks.create_task(self._faults.copy_nodes(self._settings.duration_s))
            if self._has_midnight:
                tasks.create_task(DiskTrouble(cluster, self._seed).run(self._settings.duration_s))
            every = self._settings.reverts_every
            if every > 0 and self._seed % every == 0 and not upgrades:
                reverts = Reverts(cluster, self._judge.replay, self._seed, workload.client.outcomes)
                tasks.create_task(reverts.run(self._settings.duration_s))
            every = self._settings.batches_every
            if every > 0 and (self._seed - 3) % every == 0 and not upgrades:
                batches = Batches(cluster, self._judge.replay, self._seed, workload.client.outcomes)
                tasks.create_task(batches.run(self._settings.duration_s))
            every = self._settings.memory_every
            if every > 0 and self._seed % every == every - 1 and not upgrades:
                outcomes = workload.client.outcomes
                memory = MemorySnapshots(cluster, self._judge.replay, self._seed, outcomes)
                tasks.create_task(memory.run(self._settings.duration_s))
            if not upgrades:
                tasks.create_task(self._change_guests(cluster, workload, self._settings.duration_s))
            every, duration_s = self._settings.new_qemu_every, self._settings.duration_s
            if every > 0 and self._seed % every == 0 and not upgrades:
                tasks.create_task(
                    upgrade_qemus(cluster, self._judge.replay, self._seed, duration_s)
                )
            every = self._settings.next_sizes_every
            if every > 0 and self._seed % every == 0 and not upgrades:
                next_sizes = NextSizes(cluster, self._judge.replay, self._seed)
                next_sizes.client.outcomes = workload.client.outcomes
                tasks.create_task(next_sizes.run(self._settings.duration_s))

    async def _change_guests(self, cluster: SimCluster, workload: Workload, for_s: float) -> None:
        every, outcomes = self._settings.live_changes_every, workload.client.outcomes
        parts = ((every, 2, change_guests), (self._settings.virtual_ips_every, 1, share_addresses))
        due = [
            part for period, first, part in parts if period and (self._seed - first) % period == 0
        ]
        runs = [part(cluster, self._judge.replay, self._seed, outcomes, for_s) for part in due]
        await (runs[0] if len(runs) == 1 else asyncio.gather(*runs))

    async def _come_to_rest(self, cluster: SimCluster, workload: Workload, losses: Losses) -> None:
        heal(cluster)
        if self._undeletes is not None:
            await self._undeletes.replace_large_vm()
        if self._must_settle:
            pause_s = 0.0 if self._rebalances is None else REBALANCE_PAUSE_S
            await self._settle(cluster, workload, SETTLE_LIMIT_S + pause_s)
            if self._violation is None and await losses.lose_for_ever():
                delays_s = sum(ha.start_delay_s for ha in START_ORDER) * workload.has_start_order
                await self._settle(cluster, workload, RESTART_LIMIT_S + delays_s)
        if self._violation is None and self._automation is not None:
            await self._restore(cluster, workload, self._automation)
        if self._violation is None and self._audits:
            witness = self._judge.replay.holdings
            self._judge.retire(DATED)  # The audit may put all clocks forward.
            if (violation := await audit(cluster, witness, self._audits)) is not None:
                self._stop(violation)
            workload.client.outcomes["ledger: day closed"] += len(witness.closed)

    async def _restore(
        self, cluster: SimCluster, workload: Workload, automation: Automation
    ) -> None:
        """Go on in the same cluster, with all that the workloads have left in it."""
        faults = self._faults
        assert faults is not None, "the story has begun"

        async def load(duration_s: float) -> None:
            workload.client.forget_revisions()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(workload.run())
                tasks.create_task(faults.run(self._settings.faults, duration_s))
                tasks.create_task(self._change_guests(cluster, workload, duration_s))
                for part in filter(None, (self._undeletes, self._exports, self._files, self._keys)):
                    tasks.create_task(part.run(duration_s))
                if has_copies(self._seed, self._settings.copies_every):
                    tasks.create_task(faults.copy_nodes(duration_s))

        self._restores = Restores(cluster, self._judge.replay, self._seed, automation, load)
        await self._restores.run(faults.note)
        if self._must_settle:
            await self._settle(cluster, workload, SETTLE_LIMIT_S)

    async def _measure(self, cluster: SimCluster) -> None:
        while True:
            await asyncio.sleep(MEASURE_PERIOD_S)
            for measured in sizes(cluster, self._judge.replay):
                self._observe(measured)
            for counted in recounts(cluster):
                self._observe(counted)

    async def _settle(self, cluster: SimCluster, workload: Workload, limit_s: float) -> None:
        end_s = asyncio.get_running_loop().time() + limit_s
        while complaints := await self._complaints(cluster):
            if asyncio.get_running_loop().time() >= end_s:
                if lasting := await outlast_transfers(
                    complaints, lambda: self._complaints(cluster)
                ):
                    self._stop(Violation("everything_settles", "; ".join(lasting)))
                return
            if self._automation is not None:
                await self._automation.help_waiting_vms()
            await workload.delete_what_does_not_fit()
            await delete_unplaced_vms(cluster, self._judge.replay)
            if self._tpms is not None:
                await self._tpms.reset_missing_states()
            if self._imports is not None:
                self._imports.end_watches()
            if self._exports is not None:
                await self._exports.cancel_stuck_cleanings()
            if self._overlays is not None:
                await self._overlays.delete_what_does_not_fit()
            if self._keys is not None:
                await self._keys.leaver.tidy_up()
            await asyncio.sleep(SETTLE_LOOK_S)

    async def _complaints(self, cluster: SimCluster) -> list[str]:
        """Look twice, so that what only passes through rest does not count as settled."""
        for _ in range(2):
            found = [node.found() for node in cluster.nodes.values()]
            states = {
                name: replica.control_plane.state
                for name, replica in cluster.replicas.items()
                if replica.control_plane is not None
            }
            complaints = [
                *everything_settles(self._judge.replay, found),
                *replicas_agree(self._judge.replay, states),
                *await forgotten_operations(cluster, self._judge.replay),
                *(() if self._imports is None else self._imports.witness.complaints()),
                *(() if self._overlays is None else self._overlays.witness.complaints()),
                *(() if self._routers is None else self._routers.witness.complaints()),
                *(() if self._exports is None else self._exports.complaints()),
                *(() if self._files is None else self._files.complaints()),
                *(() if self._copies is None else self._copies.complaints()),
                *(() if self._tpms is None else self._tpms.witness.complaints()),
                *(() if self._keys is None else self._keys.witness.complaints()),
            ]
            if self._restores is not None:
                complaints = self._restores.needs_no_operator(complaints)
            if complaints:
                return complaints
            await asyncio.sleep(SETTLE_LOOK_S)
        return []

    async def _unless_stopped(self, work: Any) -> None:
        story = asyncio.ensure_future(work)
        stopped = asyncio.ensure_future(self._stopped.wait())
        await asyncio.wait({story, stopped}, return_when=asyncio.FIRST_COMPLETED)
        for task in (story, stopped):
            task.cancel()
        ended = (await asyncio.gather(story, stopped, return_exceptions=True))[0]
        if isinstance(ended, Exception) and self._violation is None:
            raise ended

    def _observe(self, event: SimEvent) -> None:
        """Judge an event; whoever caused it must not be the one that a complaint is raised to."""
        if self._standbys is not None and self._violation is None:
            self._standbys.witness.take(event)
        if self._violation is None:
            try:
                self._judge.take(event)
            except Violation as violation:
                self._stop(violation)
        sources = (self._clones, self._moved, self._merges, self._stopped_moves, self._exports)
        for source in (*sources, self._copies, self._files):
            if source is not None and self._violation is None:
                for fault in source.faults(event):
                    self._observe(fault)
        if self._imports is not None and self._violation is None:
            self._imports.take(event)
        parts = (self._overlays, self._routers, self._webhooks, self._tpms, self._automation)
        for part in (*parts, self._undeletes, self._keys):
            if part is not None and self._violation is None:
                part.witness.take(event)
        if self._aim is not None:
            self._aim.take(event)
        if self._faults is not None:
            self._faults.happened()
        if self._losses is not None:
            self._losses.happened()
        if self._restarts is not None:
            self._restarts.happened()
        if self._rebalances is not None:
            self._rebalances.happened()

    def _stop(self, violation: Violation) -> None:
        self._trace.note(f"violation: {violation}")
        self._violation = violation
        self._stopped.set()

    def _callback_failed(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if "future" not in context and "task" not in context:
            self._observe(Died("a callback", f"{context['message']}: {error!r}"))
