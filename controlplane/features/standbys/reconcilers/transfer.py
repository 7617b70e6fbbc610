"""Runs one replication transfer, which adds a copy of a VM's disks on the standby node.

The VM's node *captures* the blocks that changed since the *base* (the previous copy) into files.
The standby node fetches these files, the leader records the new copy, and the VM's node deletes the
capture. Orders to agents are idempotent, so the leader polls by repeating them.

The only commit happens after the copy is complete. A crash before it leaves the earlier copies and
the base's dirty bitmaps intact, so the next transfer includes all changes. A transfer in progress
has no record in etcd; if the leader dies, both agents clean up by themselves. A direct copy
resumes after a restart of either agent, as long as this leader waits for it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.migration_paths import migration_path, with_path
from controlplane.commands.tpm import current_firmware, require_tpm_state
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level, is_direct_copy
from controlplane.crypto.encryption import encrypt_firmware
from controlplane.features.standbys.commands.series import RecordCopy
from controlplane.features.standbys.sagas.jobs import ask_standby_node
from controlplane.reconcilers.term_parts import TermParts
from controlplane.sagas.preflight import path_fault
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import settings_hold
from shared.errors import (
    HypervisorError,
    LeadershipLost,
    NodeUnreachable,
    NovacronError,
    Overloaded,
    StateConflict,
)
from shared.journals.standby_starts import StandbyJournal
from shared.messages.standby_orders import (
    CaptureDisks,
    EndCapture,
    OfferCapture,
    ReceiveCopy,
    StandbyJobState,
    StandbyOrder,
)
from shared.messages.vault import Stage
from shared.model import AttemptState, Node, Problem, Vm
from shared.parts.tpm import EncryptedFirmware, FirmwareState
from shared.records.pools import Pool
from shared.records.standbys import SETTINGS_IN_COPY_BYTES_MAX, StandbyCopy, StandbySeries
from shared.runtime.codec import pack
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger("controlplane.reconcilers.standby.transfer")

# Most transfers take a second or two, so polling starts fast and backs off.
POLL_FIRST_S = 0.05
POLL_MAX_S = 1.0
POLL_GROWTH = 1.3
# A job without progress for this long is stuck on storage or network. A flush may take minutes.
STALL_LIMIT_S = 300.0 * TIMEOUT_FACTOR
# Rides out a brief disconnection. A longer wait gains little: a restarted agent has lost its job.
UNREACHABLE_LIMIT_S = 20.0 * TIMEOUT_FACTOR
# Replaces both limits while a direct copy travels: it resumes after a reboot of either node.
RESUME_LIMIT_S = 600.0 * TIMEOUT_FACTOR
# A receiver that was cut off finds a new token at its next attempt.
OFFER_PERIOD_S = 4.0


class JobFailed(HypervisorError):
    """A node reported that its part of a transfer failed."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem.detail)
        self.problem = problem


class Interrupted(StateConflict):
    """The VM or its series has changed, so that a transfer has to be repeated later."""


class Transfer(Struct, frozen=True, kw_only=True):
    """The parameters of a transfer, with the records as they were when it was scheduled.

    ``base`` is the copy on which an incremental transfer builds. Without a base, ``why_whole`` says
    why a full copy is needed. ``keep`` is the number of copies to retain afterwards.
    """

    vm: Vm
    source: Node
    series: StandbySeries
    destination: Node
    base: StandbyCopy | None
    why_whole: str
    keep: int
    mib_per_s: int
    compress: bool


def starts_from_copy(state: ClusterState, vm_id: str) -> bool:
    """Return whether the VM is failing over to a copy; its copies must not change meanwhile."""
    sagas = (state.operations[saga_id].record.saga for saga_id in state.operation_ids_on(vm_id))
    return any(isinstance(saga, StandbyJournal) for saga in sagas)


async def send_copy(term: TermParts, transfer: Transfer) -> None:
    """Make a copy and record it. Raises NovacronError."""
    vm, base = transfer.vm, transfer.base
    copy_id = term.ids.new("copy")
    # Retain the base's dirty bitmaps until the new copy is recorded: a retry needs them.
    bitmaps = () if base is None else (base.id,)
    try:
        await _record(term, await _copy(term, transfer, copy_id))
        bitmaps = (copy_id,)
    except LeadershipLost:
        raise
    except NovacronError:
        await end_capture(term, vm, bitmaps)
        raise
    await end_capture(term, vm, bitmaps)


async def end_capture(term: TermParts, vm: Vm, bitmaps: tuple[str, ...]) -> None:
    """Have the VM's node delete its capture, retaining the dirty bitmaps named in ``bitmaps``.

    This is best effort: a node that misses the order deletes the capture by itself.
    """
    order = EndCapture(vm=vm.id, domain_name=vm.domain_name, keep=bitmaps)
    try:
        await await_job(term, vm.status.node or "", order)
    except NovacronError as error:
        log.info("%s: its node has not ended its capture: %s", vm.name, error, extra={"vm": vm.id})


async def await_job(
    term: TermParts,
    node_id: str,
    order: StandbyOrder | Callable[[], StandbyOrder],
    is_wanted: Callable[[], bool] = lambda: True,
    *,
    resumes: bool = False,
) -> StandbyJobState:
    """Poll an order, or its newest form, until its job is done.

    Raises JobFailed, Interrupted, NodeUnreachable.
    """
    unreachable_limit_s = RESUME_LIMIT_S if resumes else UNREACHABLE_LIMIT_S
    stall_limit_s = RESUME_LIMIT_S if resumes else STALL_LIMIT_S
    loop = asyncio.get_running_loop()
    pause_s, job = POLL_FIRST_S, StandbyJobState(stage=Stage.WAITING)
    answered_s = progressed_s = loop.time()
    while is_wanted():
        newest = order() if callable(order) else order
        try:
            before, job = job, await ask_standby_node(term.sessions.ask, node_id, newest)
            answered_s = loop.time()
            progressed_s = progressed_s if job.bytes_done == before.bytes_done else answered_s
        except (NodeUnreachable, Overloaded):
            if loop.time() - answered_s > unreachable_limit_s:
                raise
        if job.stage is Stage.DONE:
            return job
        if job.problem is not None and job.stage is Stage.FAILED:
            raise JobFailed(job.problem)
        if loop.time() - progressed_s > stall_limit_s:
            raise HypervisorError(f"nothing was copied for {stall_limit_s / 60:.0f} minutes")
        await asyncio.sleep(pause_s)
        pause_s = min(POLL_MAX_S, pause_s * POLL_GROWTH)
    raise Interrupted("the VM or its standby has changed")


async def _copy(term: TermParts, transfer: Transfer, copy_id: str) -> RecordCopy:
    """Have the VM's node capture the disks, and the standby node fetch the captured files."""
    vm, series, base = transfer.vm, transfer.series, transfer.base
    attempt = vm.status.attempt
    generation = attempt.generation if attempt and attempt.state is AttemptState.RUNNING else 0
    began_at = term.clock.now()

    def is_wanted() -> bool:
        latest_vm, latest = term.state.find(Vm, vm.id), term.state.find(StandbySeries, series.id)
        if latest_vm is None or latest is None or latest.superseded or latest.deleting:
            return False
        if starts_from_copy(term.state, vm.id):
            return False
        # Its capture would occupy the VM's node until the wait for a resumption ends.
        if (destination := term.state.find(Node, series.node)) is None or destination.is_off:
            return False
        source = term.state.find(Node, latest_vm.status.node or "")
        return source is not None and source.id == transfer.source.id and not source.is_off

    if any(disk.key != vm.disks.key_of(disk.name) for disk in series.disks):
        raise StateConflict("the VM's disks have just been encrypted")
    in_base = {(d.name, d.pool, d.volume, d.key) for d in (() if base is None else base.disks)}
    capture = CaptureDisks(
        vm=vm.id,
        copy=copy_id,
        domain_name=vm.domain_name,
        generation=generation,
        spec=vm.spec,
        disks=vm.disks,
        peer=transfer.destination.name,
        base="" if base is None else base.id,
        based=tuple(d.name for d in series.disks if (d.name, d.pool, d.volume, d.key) in in_base),
        direct=_is_direct(term.state, transfer),
    )
    ends = (transfer.source, transfer.destination)
    if down := await path_fault(term.sessions.ask, copy_id, term.state, *ends):
        raise down
    captured = await await_job(term, transfer.source.id, capture, is_wanted)
    assert captured.offer is not None, "captured files are offered"
    firmware = _firmware(term, vm, captured.firmware)
    receive = ReceiveCopy(
        vm=vm.id,
        series=series.id,
        copy=copy_id,
        base=capture.base,
        disks=series.disks,
        captured=captured.captured,
        peer=transfer.source.name,
        offer=captured.offer,
        mib_per_s=transfer.mib_per_s,
        compress=transfer.compress,
    )
    received = await _receive(term, transfer, capture, receive, is_wanted)
    copy = _describe(term, transfer, capture, captured, received, began_at)
    return RecordCopy(series_id=series.id, copy=copy, keep=transfer.keep, firmware=firmware)


def _is_direct(state: ClusterState, transfer: Transfer) -> bool:
    """Return whether the nodes copy directly; captured files are always in directories."""
    pools = (stored.record for stored in state.all_of(Pool))
    from_to = (("", disk.pool) for disk in transfer.series.disks)
    return is_direct_copy(state, (transfer.source, transfer.destination), pools, from_to)


async def _receive(
    term: TermParts,
    transfer: Transfer,
    capture: CaptureDisks,
    receive: ReceiveCopy,
    is_wanted: Callable[[], bool],
) -> StandbyJobState:
    """Have the standby node fetch the files, and keep them offered: else their node deletes them.

    ``CaptureDisks`` would make a restarted agent capture again, so its offers are never forwarded.
    """
    resumes = receive.offer.direct
    reminder = _offer_again(capture, receive) if resumes else capture
    offered = StandbyJobState(stage=Stage.DONE)
    path = migration_path(term.state, transfer.destination, transfer.source)

    async def keep_offered() -> None:
        nonlocal offered
        while True:
            await asyncio.sleep(OFFER_PERIOD_S)
            try:
                offered = await ask_standby_node(term.sessions.ask, transfer.source.id, reminder)
            except NovacronError as error:
                log.info("%s: its captured files may be gone: %s", capture.vm, error)

    def newest() -> ReceiveCopy:
        if resumes and offered.problem is not None:
            raise JobFailed(offered.problem)
        offer = offered.offer if resumes and offered.offer else receive.offer
        return replace(receive, offer=with_path(offer, path))

    keepalive = asyncio.create_task(keep_offered())
    try:
        return await await_job(term, transfer.destination.id, newest, is_wanted, resumes=resumes)
    finally:
        keepalive.cancel()


def _offer_again(capture: CaptureDisks, receive: ReceiveCopy) -> StandbyOrder:
    return OfferCapture(
        vm=capture.vm, copy=capture.copy, peer=capture.peer, captured=receive.captured
    )


def _describe(
    term: TermParts,
    transfer: Transfer,
    capture: CaptureDisks,
    captured: StandbyJobState,
    received: StandbyJobState,
    began_at: datetime,
) -> StandbyCopy:
    vm = transfer.vm
    reasons = (disk.why_whole for disk in captured.captured if disk.why_whole)
    copy = StandbyCopy(
        id=capture.copy,
        at=began_at,
        disks=transfer.series.disks,
        generation=vm.status.generation,
        change=vm.disks.change,
        at_rest=not capture.generation,
        tpm=vm.spec.hardware.tpm,
        secure_boot=vm.spec.boot.secure_boot,
        why_whole=transfer.why_whole or next(reasons, ""),
        sent_bytes=received.figures.bytes_sent if received.figures else received.bytes_total,
        took_s=round((term.clock.now() - began_at).total_seconds(), 3),
    )
    container = None if settings_hold(vm) else vm.spec.container
    is_recorded = container is not None and has_level(term.state, REVIEW_LEVEL)
    if is_recorded and len(pack(container)) <= SETTINGS_IN_COPY_BYTES_MAX:
        copy = replace(copy, container=container, seed=vm.seed)
    return copy


def _firmware(term: TermParts, vm: Vm, read: FirmwareState | None) -> EncryptedFirmware:
    """Complete a node's read from the records now: they may change during the transfer."""
    if read is None:
        return EncryptedFirmware()
    require_tpm_state(term.state, vm, read)
    fresh, recorded = encrypt_firmware(term.encryptor, read), current_firmware(term.state, vm)
    return EncryptedFirmware(
        tpm=fresh.tpm or recorded.tpm,
        uefi_variables=fresh.uefi_variables or recorded.uefi_variables,
    )


async def _record(term: TermParts, command: RecordCopy) -> None:
    """Retry the commit until its outcome is known, which decides the bitmaps to retain."""
    while True:
        try:
            return await term.applier.submit(command)
        except LeadershipLost:
            raise
        except NovacronError as error:
            if not error.retryable:
                raise
        await asyncio.sleep(POLL_MAX_S)
