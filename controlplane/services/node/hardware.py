"""Shows the health of a node's hardware, and accepts its faults.

The record changes only with the counters, so a view asks the node's agent for its latest reading.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import asdict, replace

from controlplane.commands.node.hardware import AcceptFault
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.node.nodes import node_view
from controlplane.services.schemas.hardware_views import (
    FaultAcceptance,
    HardwarePartView,
    NodeHardwareView,
    PartHealth,
    SmartVerdict,
    WarningSignView,
)
from controlplane.services.schemas.node_views import NodeView
from controlplane.services.scope import find_node, needs
from shared.derived.hardware_signs import describe, is_failing, judge, part_id
from shared.errors import NovacronError
from shared.messages.hardware import (
    MEDIA_ERRORS,
    PENDING_SECTORS,
    REALLOCATED_SECTORS,
    SMART_FAILURES,
    UNCORRECTABLE_SECTORS,
    WEAR_PERCENT,
    HardwareReport,
    PartReading,
    ReadState,
)
from shared.messages.queries import Query, QueryKind
from shared.model import Node
from shared.records.node_hardware import KnownPart, NodeHardware, PartKind
from shared.runtime.codec import unpack


@needs(Permission.NODES_READ)
async def get_hardware(context: Context, principal: Principal, reference: str) -> NodeHardwareView:
    """Return a node's parts, as recorded if it does not answer. Raises Forbidden, NotFound."""
    return await _view(context, find_node(context, reference).record)


@needs(Permission.NODES_WRITE)
async def accept_fault(
    context: Context, principal: Principal, reference: str, acceptance: FaultAcceptance
) -> NodeView:
    """Accept a part's fault, and return the node. Raises Forbidden, NotFound, StateConflict."""
    node_id = find_node(context, reference).record.id
    await context.execute(AcceptFault(node_id=node_id, part=acceptance.part, by=principal.author))
    return node_view(context.state, find_node(context, node_id))


async def _view(context: Context, node: Node) -> NodeHardwareView:
    query = Query(id=context.new_id("query"), kind=QueryKind.HARDWARE, vm_id="", domain_name="")
    report, unknown = None, []
    try:
        report = unpack(await context.ask(node.id, query), HardwareReport)
    except NovacronError as error:
        unknown.append(f"the node's agent sent no reading: {error}")
    hardware = context.state.find(NodeHardware, node.id) or NodeHardware(id=node.id)
    now = context.clock.now()
    if report is not None:
        hardware = judge(hardware, report, now)
        unknown.extend(_gaps(report))
    known = {part.id: part for part in hardware.parts}
    parts = [
        _part_view(
            replace(reading, as_of=reading.as_of or (now if reading.counters else None)),
            known.pop(part_id(reading), None),
        )
        for reading in (() if report is None else report.parts)
    ]
    parts += [_part_view(_recorded_reading(part), part) for part in known.values()]
    order = list(PartKind)
    return NodeHardwareView(
        node=node.id,
        node_name=node.name,
        as_of=None if report is None else report.smart_as_of,
        unknown=tuple(unknown),
        parts=tuple(sorted(parts, key=lambda part: (order.index(part.kind), part.device))),
    )


def _gaps(report: HardwareReport) -> Iterator[str]:
    kinds = {reading.kind for reading in report.parts}
    if report.smart_error:
        yield f"disks: {report.smart_error}"
    elif report.smart_as_of is None:
        yield "disks: no SMART data yet; the node needs smartmontools and novacron-hardware.timer"
    elif PartKind.DISK not in kinds:
        yield "disks: smartctl found no physical disk"
    if PartKind.MEMORY not in kinds:
        yield "memory: no ECC counters; the node has no ECC memory, or no EDAC driver for it"


def _recorded_reading(part: KnownPart) -> PartReading:
    return PartReading(
        kind=part.kind,
        id=part.id,
        device=part.device,
        model=part.model,
        size_bytes=part.size_bytes,
        state=ReadState.FAILED,
        note="no longer present" if part.missing else "last recorded values",
        counters=part.counters,
        as_of=part.as_of,
    )


def _part_view(reading: PartReading, known: KnownPart | None) -> HardwarePartView:
    counters = reading.counters
    is_read = bool(counters) and reading.state in (ReadState.READ, ReadState.ASLEEP)
    verdict = SmartVerdict.UNKNOWN
    if counters.get(SMART_FAILURES):
        verdict = SmartVerdict.FAILED
    elif is_read and SMART_FAILURES in counters:
        verdict = SmartVerdict.PASSED
    return HardwarePartView(
        kind=reading.kind,
        id=part_id(reading),
        device=reading.device,
        model=reading.model,
        size_bytes=reading.size_bytes or None,
        health=_health(known, is_read=is_read),
        verdict=verdict if reading.kind is PartKind.DISK else None,
        bad_sectors=_bad_sectors(counters),
        wear_percent=counters.get(WEAR_PERCENT),
        counters=counters,
        signs=tuple(
            WarningSignView(**asdict(sign), message=describe(sign))
            for sign in (known.signs if known else ())
        ),
        note=reading.note,
        as_of=reading.as_of,
        accepted_by=known.accepted_by if known else "",
        accepted_at=known.accepted_at if known else None,
    )


def _health(known: KnownPart | None, *, is_read: bool) -> PartHealth:
    if known is not None and known.signs:
        return PartHealth.FAILING if is_failing(known) else PartHealth.WORN
    if known is None or not is_read:
        return PartHealth.UNKNOWN
    is_accepted = known.accepted_at is not None and any(known.counters.values())
    return PartHealth.ACCEPTED if is_accepted else PartHealth.OK


def _bad_sectors(counters: dict[str, int]) -> int | None:
    if not counters.keys() & {REALLOCATED_SECTORS, PENDING_SECTORS, UNCORRECTABLE_SECTORS}:
        return counters.get(MEDIA_ERRORS)
    # Most disks count an unreadable sector both as pending and as uncorrectable.
    unreadable = max(counters.get(PENDING_SECTORS, 0), counters.get(UNCORRECTABLE_SECTORS, 0))
    return counters.get(REALLOCATED_SECTORS, 0) + unreadable
