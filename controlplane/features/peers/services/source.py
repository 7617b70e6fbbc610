"""Answers a destination's calls about its operations. Each begins by reading the latest state."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.tpm import current_firmware, require_tpm_state
from controlplane.commands.transaction import Author, Command
from controlplane.crypto.encryption import decrypt_firmware
from controlplane.crypto.tokens import matches
from controlplane.features.peers import wire
from controlplane.features.peers.client import nodes_ca, printable
from controlplane.features.peers.commands.departures import (
    LATE_START,
    AskToStop,
    BeginCapture,
    CancelDeparture,
    NoteCaptured,
    NoteHeard,
    OpenDeparture,
    ReleaseToPeer,
)
from controlplane.features.peers.rules import OVERTAKEN, decision_of, is_start_in_doubt
from controlplane.features.standbys.sagas.jobs import ask_standby_node
from controlplane.services.authentication import check_current
from controlplane.services.conditional_write import ConditionalWrite
from controlplane.services.context import Context
from controlplane.services.revisions import catch_up_with_leader
from controlplane.services.scope import open_to_everyone
from shared.errors import NotFound, NovacronError, StateConflict, TpmStateMissing, Unauthenticated
from shared.journals.peers import Counterpart, TransitStage
from shared.messages.protocol import ForeignNode
from shared.messages.standby_orders import (
    FOREIGN_COPY,
    CapturedDisk,
    CaptureDisks,
    OfferCapture,
    StandbyJobState,
    StandbyOrder,
)
from shared.messages.vault import Stage
from shared.model import Node, Vm
from shared.parts.tpm import FirmwareState
from shared.records.peering.peers import (
    Capture,
    CapturedFile,
    Decision,
    Departure,
    Peer,
    PeerGrant,
    Replication,
    departure_id,
)
from shared.transport.tls import Identity, ProcessRole

HEARD_PERIOD = timedelta(minutes=1)


class Caller(Struct, frozen=True):
    name: str
    grant: PeerGrant

    @property
    def author(self) -> Author:
        return Author(f"peer:{self.name}")


async def caller_of(context: Context, call: wire.Call) -> Caller:
    """Return the peer that has made a call, as of now. Raises Unauthenticated, Unavailable."""

    def find() -> Caller:
        for peer in (stored.record for stored in context.state.all_of(Peer)):
            if peer.grant and peer.grant.sha256 and matches(call.secret, peer.grant.sha256):
                return Caller(peer.name, peer.grant)
        check_current(context)
        raise Unauthenticated("the credential is not that of a peer: create a new peer token")

    find()  # A stranger's request does not reach the leader.
    await catch_up_with_leader(_repeatable(context))
    return find()


@open_to_everyone
async def open_departure(context: Context, call: wire.Open) -> wire.Answer:
    """Begin a VM's departure. Raises Unauthenticated, NotFound, Unavailable."""
    caller = await caller_of(context, call)
    vm = context.state.find(Vm, call.vm)
    if vm is None or vm.tenant not in caller.grant.tenants:
        raise NotFound(f"there is no VM {call.vm}")
    command = OpenDeparture(
        vm_id=vm.id,
        to=_counterpart(caller, call, call.new_vm),
        machine=call.machine,
        epoch=call.epoch,
        by=caller.author,
        mark=call.mark,
        uses_earlier_copy=call.uses_earlier_copy,
    )
    answer = await _answer(context, _id(caller, call), command)
    # Otherwise a plan's release waits, with all its guests down.
    waits = answer.decision is Decision.OPEN and is_start_in_doubt(vm, context.clock.now())
    return replace(answer, why=LATE_START) if waits else answer


@open_to_everyone
async def copy_disks(context: Context, call: wire.Copy) -> wire.Answer:
    """Have the VM's node capture a copy, and offer it. Raises Unauthenticated, Unavailable."""
    caller = await caller_of(context, call)
    record_id = await heard(context, caller, call)
    begin = BeginCapture(departure_id=record_id, copy=call.copy, base=call.base)
    answer = await _answer(context, record_id, begin)
    departure = context.state.find(Departure, record_id)
    vm = None if departure is None else context.state.find(Vm, departure.vm)
    if answer.decision is not Decision.OPEN or answer.why or departure is None or vm is None:
        return replace(answer, has_failed=answer.why == OVERTAKEN)
    noted = partial(NoteCaptured, departure_id=record_id, copy=call.copy)
    return await offer_capture(context, caller, call, vm, departure, noted)


async def offer_capture(
    context: Context,
    caller: Caller,
    call: wire.Copy,
    vm: Vm,
    holder: Departure | Replication,
    noted: Callable[..., Command[str]],
) -> wire.Answer:
    """Advance the capture that ``holder`` has begun; ``noted(files=…)`` records its end."""
    answer = wire.Answer(decision=Decision.OPEN)
    capture, node = holder.capture, context.state.find(Node, vm.status.node or "")
    if capture is None or node is None or (capture.copy, capture.node) != (call.copy, node.id):
        return replace(answer, has_failed=True, why="the VM has moved to another node")
    if not capture.files and (capture.generation, capture.change) != _numbers(vm):
        return replace(answer, has_failed=True, why="the VM has restarted, or its disks changed")
    foreign = ForeignNode(str(Identity(caller.grant.cell, ProcessRole.AGENT, call.node)), call.ca)
    order = _order(caller.name, holder.base, capture, vm, foreign)
    try:
        job = await ask_standby_node(context.ask, node.id, order)
    except NovacronError as error:
        return replace(answer, has_failed=not error.retryable, why=str(error))
    if job.stage is Stage.FAILED:
        return replace(answer, has_failed=True, why=job.problem.detail if job.problem else "")
    if job.stage is not Stage.DONE or job.offer is None:
        return replace(answer, why=wire.CAPTURING, captured_bytes=job.bytes_done)
    files = capture.files or tuple(CapturedFile(d.disk, d.file, d.why_whole) for d in job.captured)
    try:
        firmware = _firmware(context, vm, job) if capture.at_rest or vm.replicated_to else None
        if not capture.files:
            await execute(context, noted(files=files))
    except (StateConflict, TpmStateMissing) as error:
        return replace(answer, has_failed=True, why=str(error))
    offered = wire.Offered(
        node=node.name,
        ca=nodes_ca(context.issuer),
        offer=job.offer,
        files=files,
        at_rest=capture.at_rest,
        firmware=firmware,
    )
    return replace(answer, offered=offered)


@open_to_everyone
async def stop_guest(context: Context, call: wire.About) -> wire.Answer:
    """Ask the guest to shut down. Raises Unauthenticated, Unavailable."""
    caller = await caller_of(context, call)
    record_id = await heard(context, caller, call)
    stop = AskToStop(departure_id=record_id, by=caller.author)
    return await _answer(context, record_id, stop)


@open_to_everyone
async def release_vm(context: Context, call: wire.Release) -> wire.Answer:
    """Decide for the migration, if that is safe. Raises Unauthenticated, Unavailable."""
    record_id = await heard(context, await caller_of(context, call), call)
    release = ReleaseToPeer(departure_id=record_id, copy=call.copy)
    return await _answer(context, record_id, release)


@open_to_everyone
async def cancel_departure(context: Context, call: wire.Cancel) -> wire.Answer:
    """Decide against the migration, unless it is decided. Raises Unauthenticated, Unavailable."""
    caller = await caller_of(context, call)
    why = f"{caller.name}: {printable(call.why)}"
    cancel = CancelDeparture(to=_counterpart(caller, call), epoch=call.epoch, why=why)
    return await _answer(context, _id(caller, call), cancel)


def capture_name(copy: str) -> str:
    """Return a copy's name on the VM's node, which tells it from those of the VM's standby."""
    return copy and FOREIGN_COPY + copy.removeprefix("copy-")


def _repeatable(context: Context) -> Context:
    """A peer's call may commit several commands: each can be repeated, and needs no key."""
    write = context.execute
    return write.unconditional() if isinstance(write, ConditionalWrite) else context


async def execute(context: Context, command: Command[str]) -> None:
    await _repeatable(context).execute(command)


def in_parts(entries: dict[str, str], size: int) -> Iterator[dict[str, str]]:
    items = list(entries.items())
    return (dict(items[start : start + size]) for start in range(0, len(items), size))


def _id(caller: Caller, call: wire.About) -> str:
    return departure_id(caller.grant.cell, call.operation)


def _counterpart(caller: Caller, call: wire.About, vm: str = "") -> Counterpart:
    return Counterpart(operation=call.operation, peer=caller.name, cell=caller.grant.cell, vm=vm)


def _numbers(vm: Vm) -> tuple[int, int]:
    return vm.status.generation, vm.disks.change


async def heard(context: Context, caller: Caller, call: wire.About) -> str:
    """Record that the peer is at work, and return the departure's id."""
    departure = context.state.find(Departure, record_id := _id(caller, call))
    if departure is None or departure.decision is not Decision.OPEN:
        return record_id
    vm = context.state.find(Vm, departure.vm)
    if vm is not None and vm.tenant not in caller.grant.tenants:
        why = "the peer may no longer pull this tenant's VMs"
        await execute(context, CancelDeparture(to=departure.to, epoch=-1, why=why))
    elif abs(context.clock.now() - departure.heard_at) > HEARD_PERIOD:
        await execute(context, NoteHeard(departure_id=record_id))
    return record_id


async def _answer(context: Context, record_id: str, command: Command[str]) -> wire.Answer:
    """Execute a command, and return the departure's state after it."""
    waits = ""
    try:
        await execute(context, command)
    except StateConflict as conflict:
        waits = str(conflict)
    departure = context.state.find(Departure, record_id)
    decision = decision_of(context.state, departure)
    if departure is None or decision is not Decision.OPEN:
        why = "" if departure is None else departure.why
        reclaimed = departure is not None and departure.reclaimed
        return wire.Answer(decision=decision, why=why or waits, reclaimed=reclaimed)
    vm = context.state.find(Vm, departure.vm)
    transit = None if vm is None else vm.transit
    return wire.Answer(
        decision=decision,
        why=waits,
        is_stopped=transit is not None and transit.stage is TransitStage.STOPPED,
        was_running=transit is not None and transit.was_running,
    )


def _order(
    peer: str, base: Capture | None, capture: Capture, vm: Vm, foreign: ForeignNode
) -> StandbyOrder:
    name = capture_name(capture.copy)
    if capture.files:
        files = (
            CapturedDisk(disk=f.disk, file=f.file, why_whole=f.why_whole) for f in capture.files
        )
        return OfferCapture(vm=vm.id, copy=name, peer=peer, captured=tuple(files), foreign=foreign)
    attempt = vm.status.attempt
    return CaptureDisks(
        vm=vm.id,
        copy=name,
        domain_name=vm.domain_name,
        generation=0 if capture.at_rest or attempt is None else attempt.generation,
        spec=vm.spec,
        disks=vm.disks,
        peer=peer,
        base="" if base is None else capture_name(base.copy),
        based=tuple(n for n, v in capture.disks.items() if base and base.disks.get(n) == v),
        direct=True,
        foreign=foreign,
        mark=vm.replicated_to,
    )


def _firmware(context: Context, vm: Vm, job: StandbyJobState) -> FirmwareState | None:
    """Complete what the node has read from the records; None if its agent has restarted since."""
    if (read := job.firmware) is None:
        return None
    require_tpm_state(context.state, vm, read)
    recorded = decrypt_firmware(context.encryptor, current_firmware(context.state, vm))
    return FirmwareState(
        tpm=(read.tpm or recorded.tpm) if vm.spec.hardware.tpm else b"",
        uefi_variables=read.uefi_variables or recorded.uefi_variables,
    )
