"""Brings each VM of this node to its desired state, one action at a time, and reports the result.

A new desired state, a libvirt event or the periodic resync puts the VM's id into a work queue. Only
one worker holds an id at a time: that is *the VM's lock*. The worker hands migrations and adoptions
to their own modules. Otherwise it loops until the VM is settled or has to wait:

1. Read the domain from the hypervisor.
2. Ask ``next_action.py`` for one action.
3. Execute the action (``actions.py``), or report the state (``reporter.py``).

Invariants: before each action, the fence is checked for a later term or revision, and the driver
compares the generation in the domain's metadata. A call with an unknown outcome is never reported:
the domain is read again first.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace

from agent.fence import Fence
from agent.guest.tpm_states import TpmStates
from agent.guest.uefi_variables import is_nvram_lost
from agent.hypervisor.disks import DiskUntracked
from agent.hypervisor.port import DomainInfo, Hypervisor
from agent.inventory import NodeFacts
from agent.migration.migrations import Migrations
from agent.migration_order import may_have_written
from agent.node_health import NodeHealth
from agent.storage.disk_changes import DISKS_PERIOD_S
from agent.storage.disks import Disks
from agent.telemetry.span_buffer import SpanBuffer
from agent.vm.actions import VmActions
from agent.vm.adoption import ADOPTION_INTENTS, Adoptions
from agent.vm.adoption_reports import AdoptionReports
from agent.vm.domain_report import describe_domains
from agent.vm.io_pauses import IoPauses
from agent.vm.leader_probe import LeaderProbe
from agent.vm.next_action import Action, next_action
from agent.vm.optional_parts import OptionalParts
from agent.vm.outside_migrations import OutsideMigrations
from agent.vm.own_reboots import OwnReboots
from agent.vm.power_requests import PowerRequests
from agent.vm.reporter import VmReporter
from agent.vm.restarts import Restarts
from agent.vm.starts import START_POLL_S, WAITS, Starts
from agent.vm.strays import Strays
from agent.vm.tap_checks import TapChecks
from agent.vm.unused_networks import UnusedNetworks
from agent.vm.vm_reports import VmReports
from agent.vm.workers import WORKERS, VmWorkers
from agent.workqueue import WorkQueue
from shared.derived.problems import problem_of
from shared.derived.snapshot_memory import memory_to_write
from shared.derived.states import RUNNING_POWERS
from shared.errors import (
    FieldError,
    HypervisorError,
    HypervisorUnavailable,
    PoolSilent,
)
from shared.messages.protocol import Desired, Intent, MigrationReport, VmReport
from shared.messages.queries import Survey
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from shared.runtime.ids import looks_like_id
from shared.runtime.spans import Parent, below
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# From absent to running takes one action, from running to removed four; more means a loop.
STEPS_MAX = 8
# Events can be lost, so every VM is also reconciled periodically.
RESYNC_PERIOD_S = 30.0
# Spreads a resync. One VM takes a few milliseconds; queueing all at once would occupy a thread and
# a connection for each worker.
POLL_GAP_S = 0.01
# Running reconciliations end within this time unless libvirt hangs; the leader then asks again.
DOMAIN_REPORT_LIMIT_S = 8.0 * TIMEOUT_FACTOR


class KnownVm(Struct, frozen=True):
    """A VM that the leader binds here, and the last known power state of its domain."""

    desired: Desired
    power: ObservedPower


class VmReconciler:
    def __init__(
        self,
        hypervisor: Hypervisor,
        fence: Fence,
        node: NodeFacts,
        report: Callable[[VmReport], None],
        migrations: Migrations,
        disks: Disks,
        queue: WorkQueue,
        rng: random.Random,
        health: NodeHealth,
    ) -> None:
        self._hypervisor = hypervisor
        self._desired: dict[str, Desired] = {}
        self._tpms = tpms = TpmStates(hypervisor, fence, self._desired, queue.add)
        self._starts = Starts(hypervisor, fence, disks, health, tpms)
        self._fence = fence
        self._node = node
        self.leader = LeaderProbe()
        self._restarts = Restarts(fence, self.leader)
        self._migrations = migrations
        self._adoptions = Adoptions(hypervisor, fence, disks.changes, tpms)
        self._power_requests = PowerRequests(hypervisor, fence, queue)
        self.own_reboots = OwnReboots(hypervisor)
        self._disks = disks
        self._reports = VmReports(fence, disks, self._power_requests)
        self._io_pauses = IoPauses(
            disks.changes.port, hypervisor.pools, self.leader, queue, self._desired
        )
        self._reporter = VmReporter(
            hypervisor,
            fence,
            disks.changes,
            self._starts,
            self._restarts,
            self._io_pauses,
            self._reports,
            lambda outgoing: report(
                self._optional.add_to(self._taps.add_to(tpms.add_to(outgoing)))
            ),
        )
        self._actions = VmActions(
            hypervisor, fence, disks, self._starts, self._power_requests, self._reporter, tpms
        )
        self._queue = queue
        self._optional = OptionalParts(hypervisor, fence, queue)
        self._taps = TapChecks(hypervisor)
        health.bridges_changed = self._queue_filtered_vms
        self._vm_of_domain: dict[str, str] = {}
        # Log fields of the operation that works on a VM, until its desired state is reached.
        self._operations: dict[str, dict[str, str]] = {}
        self.spans = SpanBuffer()
        # The parents of their spans, for as long.
        self._parents: dict[str, Parent | None] = {}
        self._workers = VmWorkers(
            queue, self._desired, self._operations, self._reconcile_traced, rng, hypervisor.pools
        )
        self._adoption_reports = AdoptionReports(
            hypervisor, self._adoptions, self._reports, self._reporter.send
        )
        self._outside = OutsideMigrations(hypervisor, fence, health.note_unread_logs)
        self._strays = Strays(
            hypervisor, fence, self._outside, self._reports, self._reporter.send, self._desired
        )
        self._networks = UnusedNetworks(hypervisor, self._desired.values)
        # Set when a foreign domain, watched or not, was started, stopped, adopted or released.
        self.foreign_changed = asyncio.Event()
        hypervisor.listen(self._domain_changed)

    async def run(self) -> None:
        """Run the workers and the background loops until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(WORKERS):
                    tasks.create_task(self._workers.run())
                tasks.create_task(self._resync())
                tasks.create_task(self._networks.run())
                tasks.create_task(self.own_reboots.run())
                tasks.create_task(self._strays.run())
                tasks.create_task(self._tpms.run())
        finally:
            self._queue.close()
            self._optional.close()

    def plug_nics_once(self, is_recorded: Callable[[str], bool]) -> None:
        """Let a VM's new NIC or virtual IP wait until its record copy is stored, for restores."""
        self._optional.is_recorded = is_recorded

    def take(self, desired: Desired) -> None:
        """Store a desired state and queue its VM, unless a newer desired state is known."""
        known = self._desired.get(desired.vm_id)
        if known is not None and (known.term, known.revision) > (desired.term, desired.revision):
            extra = {"vm": desired.vm_id, "trace": desired.trace}
            log.info("an older desired state of %s is ignored", desired.vm_id, extra=extra)
            return
        self._desired[desired.vm_id] = desired
        self.own_reboots.take(desired)
        self._strays.forget(desired.domain_name)
        self._operations[desired.vm_id] = {"operation": desired.operation, "trace": desired.trace}
        self._parents[desired.vm_id] = self.spans.parent(desired.trace, desired.span)
        self._vm_of_domain[desired.domain_name] = desired.vm_id
        self._queue.add(desired.vm_id)

    def retry_encrypted(self) -> None:
        """Queue the VMs that may have waited for a key."""
        for vm_id, desired in self._desired.items():
            if desired.disks.keys:
                self._queue.add(vm_id)

    def known(self) -> tuple[KnownVm, ...]:
        """Return the VMs that have a desired state, and whose power state has been reported."""
        return tuple(
            KnownVm(self._desired[vm_id], power)
            for vm_id, power in self._reporter.powers.items()
            if vm_id in self._desired
        )

    def domain_of(self, vm_id: str) -> str | None:
        """Return the name of a VM's domain here."""
        desired = self._desired.get(vm_id)
        return None if desired is None else desired.domain_name

    def desired(self) -> dict[str, Desired]:
        """Return the desired states of this node's VMs by id."""
        return self._desired

    def is_here(self, vm_id: str) -> bool:
        """Return whether a VM belongs to this node, and is not to leave it."""
        desired = self._desired.get(vm_id)
        return desired is not None and desired.intent is not Intent.LEAVE

    def is_paused(self, vm_id: str) -> bool:
        """Return whether a VM's guest was last reported as paused."""
        return self._reporter.powers.get(vm_id) is ObservedPower.PAUSED

    def may_use(self, vm_id: str, file: PoolFile) -> bool:
        """Return whether a VM's guest may have written to a volume."""
        desired = self._desired.get(vm_id)
        return desired is not None and may_have_written(desired, file)

    async def check_move(self, vm_id: str) -> tuple[FieldError, ...]:
        """Return what prevents a VM's migration: changes by other tools, or a dead swtpm."""
        desired = self._desired.get(vm_id)
        if desired is None:
            return ()
        changed = await self._disks.changes.drift.check_move(desired)
        return changed + await self._tpms.check_move(desired)

    async def list_domains(self) -> tuple[tuple[VmReport, ...], tuple[DomainInfo, ...]]:
        """Return reports on the managed domains, and the foreign domains."""
        return await self._reporter.list_domains(self._queue, self._outside)

    async def report_domains(self) -> Survey:
        """Describe every domain, so that the leader can rebuild its state after a restore.

        First drops the desired states of earlier epochs, which the fence refuses, and waits for
        running reconciliations. A migration that libvirt is executing continues, and is reported.
        Raises HypervisorUnavailable.
        """
        epoch = self._fence.term.epoch
        for vm_id, desired in list(self._desired.items()):
            if desired.term.epoch < epoch:
                self._drop(vm_id)
        self._restarts.forget_all()
        try:
            async with asyncio.timeout(DOMAIN_REPORT_LIMIT_S):
                await self._queue.finished()
                domains, others = await describe_domains(
                    self._hypervisor, self._migrations, self._fence, self._disks.changes
                )
        except TimeoutError:
            raise HypervisorUnavailable(
                f"running jobs on {self._node.name} did not finish within "
                f"{DOMAIN_REPORT_LIMIT_S:g} s"
            ) from None
        self._restarts.forget_all()
        return Survey(boot_id=self._node.boot_id, epoch=epoch, domains=domains, others=others)

    async def drop_all_but(self, vm_ids: tuple[str, ...]) -> None:
        """Stop reconciling the VMs that the leader does not bind here; leave their domains alone.

        A VM without a desired state of the current term is dropped too: a new leader sends none
        while the VM's node is uncertain.
        """
        known, term = self._desired, self._fence.term
        bound = {vm_id for vm_id in vm_ids if vm_id in known and known[vm_id].term >= term}
        for vm_id in sorted(set(self._desired) - bound):
            self._drop(vm_id)
        self.leader.note_in_sync()
        self._networks.note_all_vms_known()
        await self._strays.sync(vm_ids)

    async def _resync(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            next_s = loop.time() + RESYNC_PERIOD_S
            # Also right at startup: libvirt may have resumed a migrating guest while no agent ran.
            self._migrations.domain_changed("")
            for vm_id in sorted(self._desired):
                self._queue.add(vm_id)
                await asyncio.sleep(POLL_GAP_S)
            await asyncio.sleep(next_s - loop.time())

    def _domain_changed(self, name: str) -> None:
        """Queue the VM of a domain; an empty name means that events were lost, and queues all."""
        self._migrations.domain_changed(name)
        if name not in self._vm_of_domain:
            self._strays.changed(name)
        if name:
            vm_id = self._vm_of_domain.get(name)
            if vm_id is not None:
                self._queue.add(vm_id)
            if vm_id is None or not looks_like_id(name):
                self.foreign_changed.set()
            return
        for vm_id in sorted(self._desired):
            self._queue.add(vm_id)

    async def _reconcile_traced(self, desired: Desired) -> None:
        with below(self._parents.get(desired.vm_id)):
            await self._reconcile(desired)

    async def _reconcile(self, desired: Desired) -> None:
        await self._fence.accept_revision(desired.term, desired.vm_id, desired.revision)
        if desired.mark or self._fence.facts(desired.vm_id).marked:
            from agent.vm.departures import follow_mark

            await follow_mark(self._fence, desired)
        self._optional.sync_firewalls(desired)
        await self._disks.changes.precedence.interrupt_conflicting(desired)
        desired = await self._settle_merge(desired)
        self._outside.ignore_own(desired)
        if desired.migration is not None or desired.intent is Intent.RELEASE:
            await self.own_reboots.before_leaving(desired.domain_name)
        if desired.migration is not None:
            await self._migrate(desired)
            return
        await self._migrations.settle(desired.vm_id)
        if desired.intent in ADOPTION_INTENTS:
            await self._adopt(desired)
            return
        try:
            await self._settle(desired)
        except (PoolSilent, DiskUntracked, *WAITS) as error:
            await self._reporter.report_wait(desired, error)
            raise
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            await self._reporter.report_refusal(desired, error)
            raise

    async def _settle_merge(self, desired: Desired) -> Desired:
        """Return the desired state with its pivot's result, which the leader has yet to get."""
        self._disks.changes.helper_merges.cancel_conflicting(desired)
        settled = await self._disks.changes.pivots.settle(desired)
        if self._desired.get(desired.vm_id) is desired:
            self._desired[desired.vm_id] = settled
        return settled

    def _queue_filtered_vms(self) -> None:
        for vm_id, desired in self._desired.items():
            if desired.firewalls:
                self._queue.add(vm_id)

    async def _adopt(self, desired: Desired) -> None:
        if desired.intent is Intent.WATCH:
            await self._taps.check(desired, repair=False)
        if not await self._adoption_reports.reconcile(desired):
            return
        if desired.intent is Intent.RELEASE:
            await self._forget(desired)
        if desired.intent is not Intent.WATCH:
            self.foreign_changed.set()

    async def _settle(self, desired: Desired) -> None:
        """Execute actions until the VM is settled or must wait. Raises HypervisorError."""
        for _ in range(STEPS_MAX):
            domain = await self._hypervisor.domain(desired.domain_name)
            if await self._disks.changes.helper_merges.end_with_guest(desired, domain):
                continue
            if domain and domain.migrated and (memory := memory_to_write(desired.disks)):
                domain = await self._disks.changes.memory.recover(domain, memory)
            ran = self._reporter.powers.get(desired.vm_id) in RUNNING_POWERS
            if await self._outside.has_departed(desired, domain, ran=ran):
                self._reporter.report_state(desired, domain, Action.SETTLED)
                return
            if self._starts.follow(desired, domain):
                self._queue.add_after(desired.vm_id, START_POLL_S)
                return
            if desired.departure or self._fence.facts(desired.vm_id).left_for:
                from agent.vm.departures import follow_departure

                vms = self._desired.values()
                domain = await follow_departure(self._hypervisor, self._fence, desired, domain, vms)
            if await self._awaits_memory(desired, domain):
                return
            if await self._adoptions.repair(desired, domain):
                continue
            await self._starts.read_generation_id(desired, domain)
            await self._tpms.observe(desired, domain)
            if await self._restart(desired, domain):
                self._queue.add(desired.vm_id)
                return
            action = await self._next_action(desired, domain)
            if action is None:
                return
            await self._optional.follow_program(desired, domain, action)
            if action in (Action.SETTLED, Action.AWAIT_SHUTDOWN, Action.MERGE, Action.RESUME):
                await self._optional.change_guest(desired, domain)
            changes_cd = action is Action.SETTLED and desired.disks_change
            if action is not Action.START and not changes_cd:
                self._disks.stop_waiting(desired.vm_id)
            if action in (Action.SETTLED, Action.AWAIT_SHUTDOWN, Action.CONFLICT):
                if action is Action.SETTLED:
                    await self._taps.check(desired, repair=True)
                    await self._power_requests.follow(desired, domain)
                    await self._change_disks(desired, domain)
                    await self._disks.changes.compare(desired)
                self._reporter.report_state(desired, domain, action)
                if action is Action.SETTLED:
                    self._end_operation(desired)
                return
            if action is Action.MERGE and not await self._actions.merge(desired):
                await self._taps.check(desired, repair=False)
                self._reporter.report_state(desired, domain, action)
                self._queue.add_after(desired.vm_id, DISKS_PERIOD_S)
                return
            log.info("%s: %s", desired.name, action.value)
            if action is Action.REMOVE:
                await self._remove(desired, domain)
                return
            if not await self._actions.execute(action, desired, domain):
                return
            if self._desired.get(desired.vm_id) is not desired:
                self._queue.add(desired.vm_id)  # a newer desired state arrived meanwhile
                return
        raise HypervisorError(
            f"{desired.name} did not reach its desired state in {STEPS_MAX} steps"
        )

    async def _awaits_memory(self, desired: Desired, domain: DomainInfo | None) -> bool:
        """Return whether libvirt is writing a guest's memory; it then accepts little but a stop."""
        memory = memory_to_write(desired.disks)
        if memory is None or (action := self._plan(desired, domain)) is Action.STOP:
            return False
        yields = action not in (Action.SETTLED, Action.RESUME, Action.CONFLICT)
        if not await self._disks.changes.memory.supervise(desired, memory, domain, yields=yields):
            return False
        self._reporter.report_state(desired, domain, action)
        self._queue.add_after(desired.vm_id, DISKS_PERIOD_S)
        return True

    def _plan(self, desired: Desired, domain: DomainInfo | None) -> Action:
        facts, shutdown = self._fence.facts(desired.vm_id), self._power_requests.shutdown_state
        return next_action(desired, domain, facts, self._node.boot_id, shutdown(desired))

    async def _next_action(self, desired: Desired, domain: DomainInfo | None) -> Action | None:
        """Return the next action; None if the VM waits until it is queued again."""
        planned = self._plan(desired, domain)
        if planned in (Action.SETTLED, Action.REBOOT, Action.RESET):
            await self.own_reboots.arm(domain)
        action = await self._io_pauses.filter(planned, desired, domain)
        if planned is Action.RESUME and action is Action.SETTLED:
            # At once: the work on its disks may wait for the failed pool.
            self._reporter.report_state(desired, domain, action)
        return action

    async def _restart(self, desired: Desired, domain: DomainInfo | None) -> bool:
        """Restart a guest whose reboot has ended its QEMU, if no leader answers.

        Returns whether the domain must be read again.
        """
        await self._restarts.end(desired, domain)
        if not await self._restarts.is_due(desired, domain):
            return False
        if await is_nvram_lost(self._hypervisor, desired):
            return False  # only a start permit carries the recorded variables
        # The leader may have been told of the guest's end during that call.
        if self._desired.get(desired.vm_id) is desired and self._restarts.is_withheld(domain):
            log.warning(
                "%s: rebooted while the leader is unreachable, so it keeps its size", desired.name
            )
            await self._power_requests.follow(desired, domain)
            await self._restarts.begin(desired)
            self.own_reboots.note_restart(desired.domain_name)
            await self._starts.start(desired, is_new=False, has_seed=True)
        return True

    def _end_operation(self, desired: Desired) -> None:
        """Stop tagging a VM's log lines with its operation, once the desired state is reached."""
        if self._desired.get(desired.vm_id) is desired and not desired.disks_change:
            self._operations.pop(desired.vm_id, None)
            self._parents.pop(desired.vm_id, None)

    async def _change_disks(self, desired: Desired, domain: DomainInfo | None) -> None:
        self._fence.check(desired.term, desired.vm_id, desired.revision)
        power = ObservedPower.ABSENT if domain is None else domain.power
        was_pending = self._disks.changes.is_pending(desired)
        if not await self._disks.change(desired, power):
            self._queue.add_after(desired.vm_id, DISKS_PERIOD_S)
        elif was_pending:
            await self._tpms.read_for_snapshot(desired)

    async def _migrate(self, desired: Desired) -> None:
        """Do this node's part in a migration; nothing else happens to the domain meanwhile."""
        if desired.intent is Intent.LEAVE:
            self._disks.before_leaving(desired)
        try:
            part = await self._migrations.reconcile(desired)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            await self._report_migration(
                desired, await self._migrations.report_fault(desired, error)
            )
            raise
        await self._report_migration(desired, part)

    async def _report_migration(self, desired: Desired, part: MigrationReport) -> None:
        domain = await self._hypervisor.domain(desired.domain_name)
        report = self._reports.answer(desired, desired.generation, domain)
        if desired.intent is Intent.RUN and report.power is ObservedPower.RUNNING:
            await self._tpms.observe(desired, domain)
        left = desired.intent is Intent.LEAVE and part.settled
        if left:
            try:
                await self._disks.changes.pivots.before_leaving(desired)
                await self._disks.moves.leave(desired)
                purge = desired.migration is not None and desired.migration.purge
                left = await self._tpms.discard(desired, purge=purge and not desired.keeps_disks)
                part = replace(part, settled=left)
            except HypervisorError as error:
                # Only files are left, so the VM may start elsewhere.
                part = replace(part, settled=False, fault=problem_of(error))
                self._reporter.send(replace(report, migration=part))
                raise
        if left and self._desired.get(desired.vm_id) is desired:
            # The report was built above, because it needs the facts that are dropped here.
            self._drop(desired.vm_id)
            await self._fence.forget(desired.vm_id, keeps_disks=desired.keeps_disks)
        self._reporter.send(replace(report, migration=part))

    async def _remove(self, desired: Desired, domain: DomainInfo | None) -> None:
        if (retained_files := await self._actions.remove(desired, domain)) is None:
            self._queue.add_after(desired.vm_id, DISKS_PERIOD_S)
        else:
            await self._forget(desired, retained_files)

    async def _forget(self, desired: Desired, retained_files: tuple[str, ...] = ()) -> None:
        """Forget a VM that has nothing left on this node, and report it as removed."""
        report = self._reports.removed(desired, retained_files)
        self._drop(desired.vm_id)
        await self._fence.forget(desired.vm_id, keeps_disks=desired.keeps_disks)
        self._reporter.send(report)

    def _drop(self, vm_id: str) -> None:
        self._disks.forget(vm_id)
        desired = self._desired.pop(vm_id, None)
        if desired is not None:
            self._vm_of_domain.pop(desired.domain_name, None)
            self.own_reboots.drop(desired.domain_name)
        self._power_requests.forget(vm_id)
        self._restarts.forget(vm_id)
        self._actions.forget(vm_id)
        self._io_pauses.forget(vm_id)
        self._taps.forget(vm_id)
        self._starts.generation_ids.pop(vm_id, None)
        self._tpms.forget(vm_id)
        self._optional.forget(vm_id)
        for known in (self._starts.faults, self._reporter.powers, self._operations, self._parents):
            known.pop(vm_id, None)
        self._adoption_reports.forget(vm_id)
        self._networks.note_vm_removed()
