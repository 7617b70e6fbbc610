"""Executes the stages of a live migration on this node, as the source or the destination.

The leader's saga sends both nodes, the two *ends*, an order with the current stage:

- PREPARE: the source offers its backing files, and the destination creates volumes.
- TRANSFER: the source has libvirt migrate the guest, through a relay to the destination.
- FINALIZE, after a success: the source deletes its domain and the copied disks.
- ABORT, CLEAN and RESUME, after a failure: the source aborts the transfer, the destination deletes
  what it has prepared, and the source resumes the guest.

Handlers run under the VM's lock, and can be repeated after a crash, since they start from the state
in libvirt and the fence. The transfer runs in the background (``job.py``).

Invariants: a transfer begins at most once. Only the leader decides where the guest is; this module
reports the state of its own end. If libvirt resumes the guest on the source by itself, the guest is
paused until the destination is proven empty.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from agent.definition import definition_of, delete_remains
from agent.fence import Fence, OutgoingMigration
from agent.files.offers import FileOffers
from agent.guest.uefi_variables import are_variables_stored, keeps_last_variables
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.image_pool import image_of_file
from agent.hypervisor.port import Hypervisor, MigrationEnd, MigrationParameters
from agent.inventory import NodeFacts
from agent.migration.destination import MigrationDestination
from agent.migration.file_fetch import FileFetches, fetched_files
from agent.migration.image_disks import ImageDisks
from agent.migration.job import MigrationCall, MigrationJob, monitor
from agent.migration_order import delete_copies, end_of, relay_name
from agent.relay.port import Relays, RelayTarget, require_path
from agent.storage.disk_changes import DiskChanges
from shared.derived.problems import problem_of
from shared.derived.vm_properties import arrives_paused, files_of, moves_by_file
from shared.errors import (
    DomainNotFound,
    HypervisorError,
    HypervisorUnavailable,
    NovacronError,
    PoolAtWork,
    StateConflict,
)
from shared.journals.migration import EndState, MigrationFigures, MigrationStage
from shared.messages.file_orders import EndFileFetch, FileJobState
from shared.messages.protocol import (
    Desired,
    FilesOffer,
    Intent,
    MigrationOrder,
    MigrationProgress,
    MigrationReport,
    MigrationRole,
    MigrationTarget,
)
from shared.messages.queries import PathTest
from shared.messages.vault import Stage
from shared.model import Problem
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.runtime.tracing import bound

log = logging.getLogger(__name__)

# After merges have failed for this long, the files are migrated unmerged.
MERGE_RETRY_LIMIT_S = 10.0 * TIMEOUT_FACTOR
# How soon a destination gets a new token for a direct offer, with which it could resume.
TOKEN_PERIOD_S = 5.0


class Migrations:
    """``wake(vm_id)`` queues a VM for reconciliation; ``progress`` gets a transfer's progress.

    ``end_fetch`` deletes the files that were copied here for a stopped VM whose move has failed.
    """

    def __init__(
        self,
        hypervisor: Hypervisor,
        fence: Fence,
        relays: Relays,
        node: NodeFacts,
        disks: GuestDisks,
        changes: DiskChanges,
        files: FileFetches,
        offers: FileOffers,
        images: ImageDisks,
        end_fetch: Callable[[EndFileFetch], Awaitable[FileJobState]],
        wake: Callable[[str], None],
        progress: Callable[[MigrationProgress], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._fence = fence
        self._relays = relays
        self._disks = disks
        self._changes = changes
        self._files = files
        self._end_fetch = end_fetch
        self._destination = MigrationDestination(hypervisor, fence, relays, node, files, images)
        self._offers = offers
        self._token_checks: dict[str, asyncio.TimerHandle] = {}
        self._offered: dict[str, str] = {}
        self._wake = wake
        self._progress = progress
        self._jobs: dict[str, MigrationJob] = {}
        self._pauses: dict[asyncio.Task[None], None] = {}
        self._unmerged_s: dict[str, float] = {}  # since when files cannot be merged, by VM

    async def reconcile(self, desired: Desired) -> MigrationReport:
        """Advance the order's stage as far as possible now, and return this end's state.

        Raises HypervisorUnavailable, StaleTerm, StaleRevision and GenerationMismatch.
        """
        order = desired.migration
        assert order is not None, "the desired state has a migration order"
        self._fence.check(desired.term, desired.vm_id, desired.revision)
        if order.stage is not MigrationStage.PREPARE:
            await self._withdraw_offer(desired.vm_id)
            if order.role is MigrationRole.DESTINATION:
                await self._destination.destroy_if_hung(desired, order)
        handler = _STAGE_HANDLERS.get((order.role, order.stage), Migrations._report)
        return await handler(self, desired, order)

    async def report_fault(self, desired: Desired, error: HypervisorError) -> MigrationReport:
        """Return the present state, with the hypervisor's error as its fault."""
        assert desired.migration is not None, "the desired state has a migration order"
        return await self._report(desired, desired.migration, fault=error)

    def is_transferring(self, vm_id: str) -> bool:
        """Return whether a transfer away from this node is being monitored."""
        job = self._jobs.get(vm_id)
        return job is not None and job.in_progress

    async def settle(self, vm_id: str) -> None:
        """Close a VM's migration on this node: drop its targets, exports, job and record."""
        await self._destination.forget(vm_id)
        await self._withdraw_offer(vm_id)
        self._unmerged_s.pop(vm_id, None)
        job = self._jobs.pop(vm_id, None)
        if job is not None:
            job.task.cancel()
        await self._fence.end_outgoing(vm_id)

    def domain_changed(self, name: str) -> None:
        """Pause a guest that libvirt has resumed during its migration, without awaiting its lock.

        An empty name means that events were lost: every outgoing migration is checked.
        """
        for vm_id, outgoing in self._fence.outgoing_migrations().items():
            if name in ("", outgoing.domain_name):
                with bound(vm=vm_id):
                    pause = asyncio.ensure_future(self._pause_if_resumed(outgoing))
                self._pauses[pause] = None
                pause.add_done_callback(self._pauses.pop)

    def close(self) -> None:
        """Stop monitoring; running transfers continue, but fetches of files end."""
        self._files.close()
        for task in (*self._pauses, *(job.task for job in self._jobs.values())):
            task.cancel()

    async def _pause_if_resumed(self, outgoing: OutgoingMigration) -> None:
        with contextlib.suppress(NovacronError):  # tried again under the VM's lock
            await self._pause(outgoing)

    async def _pause(self, outgoing: OutgoingMigration) -> None:
        paused = await self._hypervisor.pause_if_resumed(
            outgoing.domain_name, outgoing.source_generation
        )
        if paused:
            log.error(
                "%s was resumed although it may be running on its new node: paused until that is "
                "known",
                outgoing.domain_name,
            )

    # The source.

    async def _export(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        """Offer the disks' backing files to the destination, once they no longer change.

        Unneeded files are merged first, and the offer waits until the leader has removed them from
        the record. If each disk is flattened into one file, nothing is offered, and a running
        merge is aborted: libvirt migrates no guest during a merge.
        """
        by_file = moves_by_file(desired.disks, order.copied)
        if self._offer_for(desired, order) is None and not await self._has_merged(
            desired, begins=by_file
        ):
            raise PoolAtWork(f"disk files of {desired.name} are being merged")
        if by_file and not self._changes.outcome(desired.vm_id).merged:
            name = self._offered[desired.vm_id] = relay_name(desired.vm_id, order.generation)
            files = [file.original for file in fetched_files(desired, order)]
            if (await self._offers.offer(name, order.peer, files if order.direct else None)).direct:
                self._check_token_later(desired.vm_id)
        return await self._report(desired, order)

    def _check_token_later(self, vm_id: str) -> None:
        def check() -> None:
            del self._token_checks[vm_id]
            self._wake(vm_id)

        if vm_id not in self._token_checks:
            self._token_checks[vm_id] = asyncio.get_running_loop().call_later(TOKEN_PERIOD_S, check)

    def _offer_for(self, desired: Desired, order: MigrationOrder) -> FilesOffer | None:
        return self._offers.known(relay_name(desired.vm_id, order.generation))

    async def _withdraw_offer(self, vm_id: str) -> None:
        if vm_id in self._offered:
            await self._offers.withdraw(self._offered[vm_id])
            del self._offered[vm_id]

    async def _has_merged(self, desired: Desired, *, begins: bool) -> bool:
        """Return whether a VM's backing files are stable; with ``begins``, start pending merges.

        A failing merge delays the migration for MERGE_RETRY_LIMIT_S; then the files stay separate.
        """
        await self._changes.helper_merges.give_way(desired)
        try:
            if not begins:
                return not await self._changes.interrupt_merges(desired)
            if not await self._changes.merge_unneeded(desired):
                return False
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            now_s = asyncio.get_running_loop().time()
            if now_s < self._unmerged_s.setdefault(desired.vm_id, now_s) + MERGE_RETRY_LIMIT_S:
                return False
            log.warning("%s: its files move without being merged: %s", desired.name, error)
        return True

    async def _transfer(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        if self._outgoing(desired, order) is None:
            if order.target is None:
                return await self._report(desired, order)
            await self._begin(desired, order, order.target)
        else:
            await self._resume_monitoring(desired, order)
        return await self._report(desired, order)

    async def _begin(
        self, desired: Desired, order: MigrationOrder, target: MigrationTarget
    ) -> None:
        """Begin the transfer. The fence records it first, so no restarted agent begins it again."""
        by_file = await self._copies_top_files(desired, order, target)
        no_resume = await self._needs_no_resume(desired)
        await self._record_outgoing(desired, order)
        self._fence.check(desired.term, desired.vm_id, desired.revision)
        parameters = MigrationParameters(
            definition=definition_of(desired, order.generation),
            uri="",
            address=target.address,
            node_name=target.node_name,
            layout=target.layout,
            copied=order.copied,
            by_file=by_file,
            tls=target.tls,
            paused=arrives_paused(desired.spec),
            connections=order.connections,
            auto_converge=order.auto_converge,
            no_resume=no_resume,
        )

        log.info("%s: migrating to %s", desired.name, target.node_name)
        job = MigrationJob()

        async def migrate() -> None:
            await require_path(self._relays, target.path, PathTest.ROUTE)
            uri = await self._relays.open(
                relay_name(desired.vm_id, order.generation),
                RelayTarget(target.relay, target.node_name),
                target.token,
            )
            if job.cancel_requested:
                raise StateConflict("the migration was cancelled before it began")
            await self._hypervisor.migrate(
                desired.domain_name,
                order.source_generation,
                replace(parameters, uri=uri),
            )

        self._start_job(job, desired, order, migrate)

    async def _needs_no_resume(self, desired: Desired) -> bool:
        """Return whether libvirt must be kept from resuming the guest here: RBD has no lock.

        The lease of a disk in a shared directory does that too, and the pause would drop it.
        """
        pools, used = self._hypervisor.pools, {disk.pool for disk in desired.spec.disks}
        directories = {pool for pool in used if not pools.is_ceph(pool)}
        if directories == used or arrives_paused(desired.spec):
            return False
        return not (directories & pools.shared and await self._has_leases(desired))

    async def _has_leases(self, desired: Desired) -> bool:
        in_ceph = (self._hypervisor.pools.is_ceph(disk.pool) for disk in desired.spec.disks)
        return not all(in_ceph) and (await self._hypervisor.facts()).disk_leases

    async def _lacks_leases(self, desired: Desired, order: MigrationOrder) -> bool:
        """Return whether ``no_resume`` may have left the guest running without its leases."""
        is_begun = self._outgoing(desired, order) is not None
        return is_begun and await self._needs_no_resume(desired) and await self._has_leases(desired)

    async def _copies_top_files(
        self, desired: Desired, order: MigrationOrder, target: MigrationTarget
    ) -> bool:
        """Return whether each copied disk has the same backing files at both ends.

        The actual backing chains are compared, because an agent or a leader of another release may
        have prepared the destination. Raises HypervisorError if they differ and must not.
        """
        by_file = moves_by_file(desired.disks, order.copied)
        if not (by_file or target.over_images):
            return False
        chains = await self._changes.files_of_guest(desired.domain_name, order.source_generation)
        here = {files[-1]: tuple(map(image_of_file, files[:-1])) for files in chains if files}
        differing = [
            chain.disk
            for chain in files_of(desired.vm_id, desired.spec, desired.disks)
            if chain.disk in order.copied
            and not (by_file and len(chain.files) > 1)
            and here.get(chain.files[-1])
            != tuple(filter(None, [target.over_images.get(chain.disk)]))
        ]
        if by_file and differing:
            raise HypervisorError(
                f"disk {differing[0]!r} may get another backing file on {target.node_name}: "
                "take a snapshot, or delete all snapshots, and migrate again"
            )
        return not differing

    async def _resume_monitoring(self, desired: Desired, order: MigrationOrder) -> None:
        """Start monitoring a transfer that runs unmonitored.

        That happens after a restart of the agent, or when libvirtd continues after a stall.
        """
        known = self._jobs.get(desired.vm_id)
        if known is not None and known.in_progress:
            return
        end = await self._end(desired, order)
        if end.state is EndState.MOVING:
            job = MigrationJob()
            job.fault = _fault_of(known)
            self._start_job(job, desired, order, None)

    def _start_job(
        self,
        job: MigrationJob,
        desired: Desired,
        order: MigrationOrder,
        migrate: MigrationCall | None,
    ) -> None:
        self._jobs[desired.vm_id] = job
        monitoring = monitor(
            job, self._hypervisor, self._relays, desired, order, migrate, self._progress
        )
        job.task = asyncio.ensure_future(monitoring)
        job.task.add_done_callback(lambda _: self._wake(desired.vm_id))

    async def _record_outgoing(self, desired: Desired, order: MigrationOrder) -> None:
        outgoing = OutgoingMigration(
            generation=order.generation,
            source_generation=order.source_generation,
            domain_name=desired.domain_name,
        )
        await self._fence.record_outgoing(desired.vm_id, outgoing)

    async def _abort(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        """Abort the transfer. The fence records it first, so that it cannot begin afterwards."""
        await self._record_outgoing(desired, order)
        await self._abort_transfer(desired, order)
        return await self._report(desired, order)

    async def _abort_transfer(self, desired: Desired, order: MigrationOrder) -> None:
        """Abort a transfer, at once or as soon as libvirt has begun it."""
        await self._resume_monitoring(desired, order)
        job = self._jobs.get(desired.vm_id)
        if job is not None and job.in_progress:
            job.cancel_requested = True
            with contextlib.suppress(DomainNotFound):
                await self._hypervisor.abort_migration(desired.domain_name, order.source_generation)

    async def _resume(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        """Resume the guest, whatever paused it here: the other end is proven empty."""
        await self._relays.close(relay_name(desired.vm_id, order.generation))
        end = await self._end(desired, order)
        if end.state is EndState.MOVING:
            # libvirt began the transfer late. Without its relay the transfer fails, and the guest
            # is resumed only after that.
            await self._abort_transfer(desired, order)
            return await self._report(desired, order)
        paused = end.state in (EndState.HELD, EndState.AWAY)
        if end.state is EndState.RUNNING and await self._lacks_leases(desired, order):
            # If the agent dies with the guest paused, this stage is repeated.
            self._fence.check(desired.term, desired.vm_id, desired.revision)
            await self._hypervisor.retake_leases(desired.domain_name, order.source_generation)
        if paused and desired.intent is Intent.RUN:
            self._fence.check(desired.term, desired.vm_id, desired.revision)
            log.info("%s: resumed here, where it stays", desired.name)
            await self._hypervisor.resume(desired.domain_name, order.source_generation)
        if order.copied and self._outgoing(desired, order) is not None:
            await self._delete_targets(desired, order)
        await self._fence.end_outgoing(desired.vm_id)
        return await self._report(desired, order, settled=True)

    async def _delete_targets(self, desired: Desired, order: MigrationOrder) -> None:
        """A failure does not hold up the rollback: the next migration tries again."""
        try:
            await self._hypervisor.delete_migration_targets(
                desired.domain_name, order.source_generation
            )
        except NovacronError as error:
            log.info("%s: its disk copies are not cleaned up: %s", desired.name, error)

    async def _leave(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        """Delete the VM's domain and copied disks here, now that another node owns the VM.

        The console log stays unless the order purges it. The domain is left alone while libvirt is
        finishing the migration: destroying it then could also kill the guest on the destination.
        """
        name = desired.domain_name
        if order.operation and await self._is_still_transferring(desired, order):
            return await self._report(desired, order)
        domain = await self._hypervisor.domain(name)
        if domain is not None:
            # Also remove a domain that was defined for a later start while an earlier attempt ran.
            newest = max(order.generation, order.source_generation)
            if domain.vm_id != desired.vm_id or domain.generation > newest:
                fault = StateConflict(f"this node has a newer domain named {name!r}")
                return await self._report(desired, order, fault=fault)
            self._fence.check(desired.term, desired.vm_id, desired.revision)
            log.info("%s: removed here, since another node has it", desired.name)
            await self._hypervisor.stop(name, domain.generation)
            is_last = keeps_last_variables(desired)
            if is_last and not await are_variables_stored(self._hypervisor, desired):
                return await self._report(desired, order)
            await self._hypervisor.undefine(name, domain.generation, keep_log=True)
        else:
            await self._hypervisor.flush_definitions()
            await delete_remains(self._hypervisor, desired, order.source_generation)
        await delete_copies(self._hypervisor, desired, order, self._disks)
        if order.purge:
            await self._hypervisor.delete_console_log(name)
        if order.operation:
            await self._relays.close(relay_name(desired.vm_id, order.generation))
        report = await self._report(desired, order, settled=True)
        await self.settle(desired.vm_id)
        return report

    async def _is_still_transferring(self, desired: Desired, order: MigrationOrder) -> bool:
        await self._resume_monitoring(desired, order)
        return self.is_transferring(desired.vm_id)

    # The destination.

    async def _prepare(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        try:
            ready = await self._destination.prepare(desired, order)
        except HypervisorUnavailable:
            raise
        except NovacronError as error:
            log.warning("%s cannot migrate to this node: %s", desired.name, error)
            return await self._report(desired, order, fault=error)
        return await self._report(desired, order, settled=ready)

    async def _receive(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        await self._destination.receive(desired, order)
        return await self._report(desired, order)

    async def _clean(self, desired: Desired, order: MigrationOrder) -> MigrationReport:
        if order.fetch:
            ending = EndFileFetch(work=order.fetch, vm=desired.vm_id, delete=order.left_files)
            if (await self._end_fetch(ending)).stage is Stage.WORKING:
                raise PoolAtWork(f"copies of the files of {desired.name} are still being written")
            return await self._report(desired, order, settled=True)
        try:
            settled = await self._destination.clean(desired, order)
        except StateConflict as conflict:
            return await self._report(desired, order, fault=conflict)
        return await self._report(desired, order, settled=settled)

    # Both.

    async def _report(
        self,
        desired: Desired,
        order: MigrationOrder,
        *,
        settled: bool = False,
        fault: NovacronError | None = None,
    ) -> MigrationReport:
        """Return this end's state, after pausing a guest that libvirt has resumed by itself."""
        job = self._jobs.get(desired.vm_id)
        end = await self._end(desired, order)
        # In the stage RESUME the guest may run; and without a transfer it cannot have moved.
        outgoing = self._outgoing(desired, order)
        if (
            end.resumed_by_libvirt
            and outgoing is not None
            and order.stage is not MigrationStage.RESUME
        ):
            await self._pause(outgoing)
            end = await self._end(desired, order)
        return MigrationReport(
            generation=order.generation,
            role=order.role,
            stage=order.stage,
            end=end.state,
            over=self._is_over(desired, order, end),
            settled=settled,
            target=self._destination.target(desired, order),
            fault=_fault_of(job) if fault is None else problem_of(fault),
            figures=await self._figures(desired),
            files=self._offer_for(desired, order),
        )

    async def _figures(self, desired: Desired) -> MigrationFigures | None:
        """Return the figures of the finished transfer, if libvirt has reported any."""
        job = self._jobs.get(desired.vm_id)
        if job is None or job.in_progress:
            return None
        figures = await self._hypervisor.figures(desired.domain_name)
        return figures and replace(figures, throttle_percent=job.throttle_percent)

    async def _end(self, desired: Desired, order: MigrationOrder) -> MigrationEnd:
        return await end_of(self._hypervisor, desired, order)

    def _is_over(self, desired: Desired, order: MigrationOrder, end: MigrationEnd) -> bool:
        """Return whether the order's transfer has ended or was aborted, and cannot begin again."""
        started = self._outgoing(desired, order) is not None
        in_progress = self.is_transferring(desired.vm_id)
        return started and not in_progress and end.state is not EndState.MOVING

    def _outgoing(self, desired: Desired, order: MigrationOrder) -> OutgoingMigration | None:
        """Return the record of the order's transfer from here; None if it has not begun."""
        outgoing = self._fence.facts(desired.vm_id).outgoing
        started = outgoing is not None and outgoing.generation >= order.generation
        return outgoing if started else None


_Role, _Stage = MigrationRole, MigrationStage
_StageHandler = Callable[[Migrations, Desired, MigrationOrder], Awaitable[MigrationReport]]
# Every other (role, stage) pair only reports the current state.
_STAGE_HANDLERS: dict[tuple[MigrationRole, MigrationStage], _StageHandler] = {
    (_Role.SOURCE, _Stage.PREPARE): Migrations._export,
    (_Role.SOURCE, _Stage.TRANSFER): Migrations._transfer,
    (_Role.SOURCE, _Stage.ABORT): Migrations._abort,
    (_Role.SOURCE, _Stage.RESUME): Migrations._resume,
    (_Role.SOURCE, _Stage.FINALIZE): Migrations._leave,
    (_Role.DESTINATION, _Stage.PREPARE): Migrations._prepare,
    (_Role.DESTINATION, _Stage.TRANSFER): Migrations._receive,
    (_Role.DESTINATION, _Stage.CLEAN): Migrations._clean,
}


def _fault_of(job: MigrationJob | None) -> Problem | None:
    return None if job is None else job.fault
