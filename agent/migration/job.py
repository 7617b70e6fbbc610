"""Monitors a live migration's transfer on the source.

The monitor polls libvirt's job statistics and reports the progress. As ``convergence.py`` decides,
it raises the allowed downtime in steps, or aborts the transfer.

Cancelling the monitor does not abort libvirt's job, and a restarted agent resumes monitoring.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from agent.hypervisor.port import Hypervisor, Transfer
from agent.migration.convergence import AbortReason, Convergence, downtime_limit_ms
from agent.relay.port import Relays, require_path
from shared.derived.problems import problem, problem_of
from shared.errors import HypervisorUnavailable, NovacronError
from shared.journals.migration import EndState
from shared.messages.protocol import Desired, MigrationOrder, MigrationProgress
from shared.messages.queries import MigrationNetworkDown, MigrationPath, PathTest
from shared.model import Problem
from shared.parts.spec_parts import USUAL_DOWNTIME_MS
from shared.parts.virtualization import KVM

log = logging.getLogger(__name__)

# QEMU needs 5 to 100 ms for its statistics, sometimes seconds: faster polling would disturb it.
POLL_PERIOD_S = 0.5
# After this long without a byte, the migration network is checked. TCP would wait for minutes.
PATH_PERIOD_S = 5.0
# TCP also works between nodes with different MTUs, so a short stall is not blamed on that.
STALLS_BEFORE_MTU = 4
# Before the first byte, a slow preparation looks like a TLS handshake whose packets are too large.
STALLS_BEFORE_MTU_AT_START = 60
# An abort that takes more polls is waiting for its disk copies, for as long as TCP does.
ABORT_POLLS = 20
_TLS_REMEDY = (
    ". Migrate it while it is stopped or less busy, or set migrations.connections. If it has 8 GiB "
    "or more, upgrade the destination's agent, or see its log"
)

ReportProgress = Callable[[MigrationProgress], None]
MigrationCall = Callable[[], Awaitable[None]]


class MigrationJob:
    """A monitored transfer.

    ``fault`` is libvirt's error or the reason for an abort; it does not prove where the guest is.
    ``cancel_requested``: the transfer is aborted as soon as libvirt allows. ``allowed_ms`` is the
    downtime that was last set. ``throttle_percent`` is the highest one seen; libvirt's final
    statistics do not have it.
    """

    task: asyncio.Future[None]

    def __init__(self) -> None:
        self.fault: Problem | None = None
        self.cancel_requested = False
        self.allowed_ms = self.throttle_percent = 0

    @property
    def in_progress(self) -> bool:
        return not self.task.done()


async def monitor(
    job: MigrationJob,
    hypervisor: Hypervisor,
    relays: Relays,
    desired: Desired,
    order: MigrationOrder,
    migrate: MigrationCall | None,
    progress: ReportProgress,
) -> None:
    """Run ``migrate`` and monitor it to its end; with None, monitor a job that already runs."""
    watch = asyncio.ensure_future(_watch(job, hypervisor, desired, order, progress))
    path = None if order.target is None else order.target.path
    guard = None
    if path is not None:
        guard = asyncio.ensure_future(_watch_path(job, hypervisor, relays, desired, order, path))
    try:
        if migrate is None:
            await _until_no_job(hypervisor, desired.domain_name)
        else:
            await migrate()
    except NovacronError as error:
        log.warning("%s: the transfer ended: %s", desired.name, error)
        if not (job.fault or job.cancel_requested):
            await _note_path_fault(job, relays, path, PathTest.CONNECTION)
        job.fault = job.fault or problem_of(error)
    finally:
        watch.cancel()
        if guard is not None:
            guard.cancel()
    if order.max_downtime_ms or job.allowed_ms > USUAL_DOWNTIME_MS:
        # libvirt restores the limit that QEMU had when the transfer began, which may be the first
        # step; and a step may have been set after the job's end.
        with contextlib.suppress(NovacronError):
            name, generation = desired.domain_name, order.source_generation
            await hypervisor.set_max_downtime(name, generation, USUAL_DOWNTIME_MS)


async def _watch_path(
    job: MigrationJob,
    hypervisor: Hypervisor,
    relays: Relays,
    desired: Desired,
    order: MigrationOrder,
    path: MigrationPath,
) -> None:
    """Have a transfer aborted that stands still because the migration network is down."""
    before = stalls = 0
    while True:
        await asyncio.sleep(PATH_PERIOD_S)
        try:
            transfer = await hypervisor.transfer(desired.domain_name)
        except NovacronError:
            # QEMU does not answer while it is blocked at the switchover. An abort would reach it
            # only after it has failed, or has got through, so only the reason is recorded.
            await _note_path_fault(job, relays, path, PathTest.CONNECTION)
            continue
        if transfer is not None and transfer.bytes_done != before:
            before, stalls = transfer.bytes_done, 0
            continue
        stalls = 0 if transfer is None else stalls + 1
        is_long = stalls >= (STALLS_BEFORE_MTU if before else STALLS_BEFORE_MTU_AT_START)
        test = PathTest.MTU if is_long else PathTest.CONNECTION
        if await _note_path_fault(job, relays, path, test):
            # First, since QEMU would wait for the dead connections during the abort.
            with contextlib.suppress(NovacronError):
                await hypervisor.close_migration_disks(desired.domain_name, order.source_generation)
            job.cancel_requested = True


async def _note_path_fault(
    job: MigrationJob, relays: Relays, path: MigrationPath | None, test: PathTest
) -> bool:
    """Return whether the migration network is down, which then is the job's fault."""
    try:
        await require_path(relays, path, test)
    except MigrationNetworkDown as down:
        job.fault = job.fault or problem_of(down)
        return True
    return False


async def _until_no_job(hypervisor: Hypervisor, name: str) -> None:
    while True:
        await asyncio.sleep(POLL_PERIOD_S)
        with contextlib.suppress(HypervisorUnavailable):
            end = await hypervisor.migration_end(name)
            if end is None or end.state is not EndState.MOVING:
                return


async def _limits(
    hypervisor: Hypervisor, desired: Desired, order: MigrationOrder
) -> tuple[int, bool]:
    """Return the longest downtime, and whether QEMU may throttle the guest.

    QEMU corrupts the memory of an emulated guest that is helped to converge.
    """
    own_ms = downtime_limit_ms(desired.spec.migration, rebalances=order.rebalances)
    while order.auto_converge or order.max_downtime_ms or own_ms > USUAL_DOWNTIME_MS:
        with contextlib.suppress(NovacronError):
            # ``domain()`` cannot tell an agent that has started during the migration.
            guest = await hypervisor.check_source(desired.domain_name, order.source_generation)
            if guest.virtualization != KVM:
                break
            return order.max_downtime_ms or own_ms, order.auto_converge
        await asyncio.sleep(POLL_PERIOD_S)
    return min(own_ms, USUAL_DOWNTIME_MS), False


async def _watch(
    job: MigrationJob,
    hypervisor: Hypervisor,
    desired: Desired,
    order: MigrationOrder,
    progress: ReportProgress,
) -> None:
    """Report progress, raise the allowed downtime, and abort a transfer that does not converge."""
    loop = asyncio.get_running_loop()
    name, generation = desired.domain_name, order.source_generation
    target = order.target  # a restarted agent may not know it
    limit_ms, throttles = await _limits(hypervisor, desired, order)
    convergence = Convergence(
        max_downtime_ms=limit_ms,
        throttles=throttles,
        timeout_s=order.timeout_s,
        began_s=loop.time(),
        may_rekey=target is None or (target.tls and target.layout.tls_policy is None),
    )
    abort_polls = 0
    while True:
        await asyncio.sleep(POLL_PERIOD_S)
        abort_polls += job.cancel_requested
        # Disk copies are closed only without a transfer, or after libvirt has accepted the abort.
        # It ends them before QEMU sends the guest's last state, so then that is either never sent,
        # or no copy is left.
        is_stuck = bool(order.copied) and abort_polls > ABORT_POLLS
        try:
            transfer = await hypervisor.transfer(name)
            # libvirt reports no transfer once it has cancelled one by itself.
            if order.connections > 1 and (transfer is None or job.cancel_requested):
                await hypervisor.close_cancelled_migration(name, generation)
            if transfer is None:
                if is_stuck:
                    await hypervisor.close_migration_disks(name, generation)
                continue
            progress(_progress_of(order, transfer))
            job.throttle_percent = max(job.throttle_percent, transfer.throttle_percent)
            abort_reason = convergence.take(transfer, loop.time())
            if abort_reason is not None and not job.cancel_requested:
                detail = f"the transfer {abort_reason.value}"
                if job.throttle_percent:
                    detail += f", although the guest was throttled by {job.throttle_percent}%"
                detail += "; the guest stays on the source node"
                detail += _TLS_REMEDY if abort_reason is AbortReason.TLS_LIMIT else ""
                job.fault = problem(f"migration_{abort_reason.name.lower()}", detail)
                job.cancel_requested = True
            if job.cancel_requested:
                await hypervisor.abort_migration(name, generation)
                if is_stuck:
                    await hypervisor.close_migration_disks(name, generation)
            elif convergence.downtime_ms != job.allowed_ms:
                job.allowed_ms = convergence.downtime_ms
                await hypervisor.set_max_downtime(name, generation, job.allowed_ms)
        except NovacronError as error:
            # The job may have ended between two calls, or libvirtd is down. A failed poll does not
            # fail the transfer.
            log.info("%s: %s", name, error)


def _progress_of(order: MigrationOrder, transfer: Transfer) -> MigrationProgress:
    # Backing files that the destination has copied before count, too.
    fetched = 0 if order.target is None else order.target.fetched_bytes
    total = transfer.bytes_total + fetched
    share = 1 - min(1.0, transfer.bytes_remaining / total) if total else 0.0
    return MigrationProgress(
        operation=order.operation,
        percent=round(100.0 * share, 1),
        eta_s=transfer.bytes_remaining / transfer.bytes_per_s if transfer.bytes_per_s else None,
        bytes_done=transfer.bytes_done + fetched,
        bytes_total=total,
    )
