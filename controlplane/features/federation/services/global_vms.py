"""Plans and creates a VM in the cell that suits it best; see decision 77."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta
from http import HTTPStatus
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from controlplane.commands.preconditions import RequestKey, is_retained
from controlplane.features.federation.commands.choices import ChooseCell, ReleaseChoice, chosen_cell
from controlplane.features.federation.directory import roles_in_cell
from controlplane.features.federation.index.filters import Filter, Kind, Range
from controlplane.features.federation.index.slot import IndexSlot
from controlplane.features.federation.placement import Offer, Preference, ranked
from controlplane.features.federation.services import offers
from controlplane.features.federation.services.offers import NO_NODE, UNAVAILABLE, VmRequest
from controlplane.services import hub_assertions
from controlplane.services.authentication import account_of, limits_of, tenant_id, tenant_name
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.roles import role_within
from controlplane.services.schemas.requests import DryRunQuery, LabelTerm
from controlplane.services.schemas.views import OperationView
from controlplane.services.selection import carries
from controlplane.state.cluster_state import ClusterState
from shared.errors import (
    CellUnreachable,
    FieldErrors,
    Forbidden,
    NameTaken,
    NotFound,
    NovacronError,
    OutcomeUnknown,
    StateConflict,
    Unavailable,
)
from shared.model import DEFAULT_TENANT
from shared.records.federation import Cell, CellState
from shared.records.identity import Tenant

# A restore loses the choices made since the backup. For this long, which is far longer than clients
# retry by themselves, any cell may have the VM of a repeated request.
DOUBT_AFTER_RESTORE = timedelta(hours=1)
# Tells a choice from the record of the creation, which has the same key if the hub is chosen.
_CHOICE_SUFFIX = "-cell"

Latency = Annotated[str, Meta(pattern=r"^[^=]{1,63}=[0-9]{1,6}$", description="cell=milliseconds")]


class CellChoiceQuery(DryRunQuery, frozen=True, kw_only=True):
    """The cell must have every ``cell_label``. ``latency`` has the client's own measurements."""

    cell_label: Annotated[tuple[LabelTerm, ...], Meta(max_length=16)] = ()
    prefer: Preference = Preference.CAPACITY
    latency: Annotated[tuple[Latency, ...], Meta(max_length=256)] = ()


class CellOfferView(Struct, frozen=True, kw_only=True):
    """Whether a cell can take a VM; if not, ``code`` and ``reason`` say why.

    ``price`` is per month while the VM runs, and null without a price list. ``endpoints`` are for
    measuring latency.
    """

    cell: str
    fits: bool
    code: str
    reason: str
    price: str | None
    currency: str | None
    endpoints: tuple[str, ...]


class CellPlanView(Struct, frozen=True, kw_only=True):
    """The cell that would be chosen now, and the result for every cell, best first.

    ``problem`` says why ``cell`` is null.
    """

    cell: str | None
    problem: str
    cells: tuple[CellOfferView, ...]


class CellCreationView(Struct, frozen=True, kw_only=True):
    """The chosen cell, the name of the tenant at the hub, and the operation in that cell.

    ``unanswered`` are the cells that did not answer: they were passed over, and may have a VM of
    this name that the hub does not know of. A repeated request asks no other cell, and has none.
    """

    cell: str
    tenant: str
    operation: OperationView
    unanswered: tuple[str, ...] = ()


def tenant_for(state: ClusterState, principal: Principal, wanted: str) -> str:
    """Return the id of the hub's tenant that a request is for. Raises Forbidden, NotFound."""
    limits = limits_of(state, principal.credential) if principal.account else None
    if limits and limits.scopes is not None and Permission.VMS_WRITE not in limits.scopes:
        raise Forbidden(f"this needs the permission {Permission.VMS_WRITE}, which the token lacks")
    wanted = wanted or principal.scope.limit or principal.scope.tenant or DEFAULT_TENANT
    with suppress(NotFound):
        tenant = tenant_id(state, wanted)
        if principal.scope.limit in ("", tenant) and _cells_of(state, principal, tenant):
            return tenant
    raise NotFound(f"there is no tenant {wanted[:80]!r}")


async def plan_anywhere(
    context: Context, request: VmRequest, query: CellChoiceQuery
) -> CellPlanView:
    """Return each cell's offer.

    Raises ValidationFailed for prices that cannot be compared; Unavailable while the index of cells
    is needed and unreadable.
    """
    cells, found = await _offers(context, request, query)
    refusal = await _refusal(context, request, found)
    return CellPlanView(
        cell=None if refusal else found[0].cell,
        problem=str(refusal or ""),
        cells=tuple(_offer_view(cells[offer.cell], offer) for offer in found),
    )


async def create_anywhere(
    context: Context, request: VmRequest, query: CellChoiceQuery
) -> CellCreationView:
    """Record the choice of a cell, and have that cell create the VM.

    Raises NameTaken, StateConflict, CellUnreachable, OutcomeUnknown, and the chosen cell's errors.
    """
    key, attempt = request.known_as, context.new_id("attempt")
    if key is not None:
        key = replace(key, id=key.id + _CHOICE_SUFFIX)
    cell, unanswered = await _choose(context, request, query, key, attempt)
    try:
        operation = await offers.destination(context, cell, request).create()
    except NovacronError as error:
        raise await _after_failure(context, cell, error, key, attempt) from None
    tenant = tenant_name(context.state, request.tenant)
    return CellCreationView(
        cell=cell.name, tenant=tenant, operation=operation, unanswered=unanswered
    )


async def _choose(
    context: Context,
    request: VmRequest,
    query: CellChoiceQuery,
    key: RequestKey | None,
    attempt: str,
) -> tuple[Cell, tuple[str, ...]]:
    """Return the cell for a request, and the names of those that did not answer."""
    state, cell_id, found = context.state, "", list[Offer]()
    refusal: NovacronError | None = None
    known = None if key is None else state.idempotency.get(key.id)
    if known is not None and is_retained(state, known.record, context.clock.now()):
        cell_id = chosen_cell(known.record)
    else:
        cells, found = await _offers(context, request, query)
        refusal = await _refusal(context, request, found)
        cell_id = "" if refusal else cells[found[0].cell].cell_id
    if key is not None:
        # Also after a refusal: its cause may be the VM that another attempt has created meanwhile.
        try:
            cell_id = await context.execute(ChooseCell(key=key, cell_id=cell_id, attempt=attempt))
        except OutcomeUnknown as unknown:
            raise Unavailable(f"the hub cannot record its choice of a cell: {unknown}") from unknown
    if refusal is not None and not cell_id:
        raise refusal
    for cell in _joined(state):
        if cell.cell_id == cell_id:
            return cell, tuple(offer.cell for offer in found if offer.code == UNAVAILABLE)
    raise StateConflict(
        f"the request is bound to cell {cell_id}, which has left the federation: look for the VM "
        "there, or use a new idempotency key"
    )


async def _after_failure(
    context: Context, cell: Cell, error: NovacronError, key: RequestKey | None, attempt: str
) -> NovacronError:
    """Release the choice if nothing can have been created, and return the error for the client."""
    # A 404 can follow a commit that the cell's replica has not read yet.
    is_refusal = isinstance(error, CellUnreachable) or (
        error.http_status < HTTPStatus.INTERNAL_SERVER_ERROR and not isinstance(error, NotFound)
    )
    is_free = is_refusal and key is None
    if is_refusal and key is not None:
        with suppress(NovacronError):  # then the choice stays, which is safe
            is_free = not await context.execute(ReleaseChoice(key_id=key.id, attempt=attempt))
    if is_free or (is_refusal and not error.retryable):
        return _from_cell(cell, error)
    return OutcomeUnknown(
        f"the VM may have been created in cell {cell.name}: repeat the request with the same "
        f"idempotency key, or see novacron --cell {cell.name} vm ls ({error})"
    )


def _from_cell(cell: Cell, error: NovacronError) -> NovacronError:
    if isinstance(error, FieldErrors):
        error.summary = f"cell {cell.name}: {error.summary}"
    elif not isinstance(error, CellUnreachable):
        error.args = (f"cell {cell.name}: {error}",)
    return error


async def _offers(
    context: Context, request: VmRequest, query: CellChoiceQuery
) -> tuple[dict[str, Cell], list[Offer]]:
    """Return the user's cells by name, and their offers, best first."""

    async def offer_of(cell: Cell) -> Offer | None:
        missing = [term for term in query.cell_label if not carries(cell.labels, (term,))]
        if missing:
            return Offer(cell=cell.name, code="labels", reason=f"it lacks {', '.join(missing)}")
        return await offers.offer_of(context, cell, request)

    cells = _cells_of(context.state, request.principal, request.tenant)
    found = [offer for offer in await asyncio.gather(*map(offer_of, cells)) if offer is not None]
    measured = (term.partition("=") for term in query.latency)
    fitting = ranked(found, query.prefer, {name: int(ms) for name, _, ms in measured})
    return {cell.name: cell for cell in cells}, fitting + [offer for offer in found if offer.code]


async def _refusal(
    context: Context, request: VmRequest, found: list[Offer]
) -> NovacronError | None:
    """Return why no cell is chosen; None if the first offer is."""
    name = request.order.name
    if taken := ", ".join(offer.cell for offer in found if offer.code == NameTaken.code):
        return NameTaken(f"the tenant already has a VM {name!r} in {taken}: choose another name")
    if doubt := await _doubt_after_restore(context, request):
        return doubt
    # Only a cell that has planned the VM has checked its name.
    checked = {offer.cell for offer in found if offer.code in ("", NO_NODE, offers.NO_KEY)}
    if listed := await _cell_listed_with_name(context, request, checked):
        where = listed if any(offer.cell == listed for offer in found) else "another cell"
        return NameTaken(
            f"by the hub's list, the tenant already has a VM {name!r} in {where}: choose another "
            "name, or name a cell with --cell"
        )
    if found and not found[0].code:
        return None
    reasons = "; ".join(f"{offer.cell}: {offer.reason}" for offer in found)
    text = f"no cell can take {name}: {reasons or 'none has your tenant yet'}"
    is_temporary = any(offer.code == UNAVAILABLE for offer in found)
    return CellUnreachable(text) if is_temporary else StateConflict(text)


async def _cell_listed_with_name(context: Context, request: VmRequest, checked: set[str]) -> str:
    """Return a cell, besides the checked ones, in which the hub knows of a VM with that name."""
    index, name = context.ports[IndexSlot].index, request.order.name
    cells = {cell.cell_id: cell for cell in _joined(context.state) if cell.name not in checked}
    ranges: list[Range] = []
    for cell_id, cell in cells.items():
        if cell.is_hub:
            if context.state.vm_id_by_name(request.tenant, name):
                return cell.name
        elif index is not None and (feed := index.feeds.get(cell_id)) is not None:
            local = feed.state.tenants.shared.get(request.tenant)
            ranges += [] if local is None else [Range(cell_id, (local,))]
    if index is None or not ranges:
        return ""
    rows = await index.page(ranges, Filter(kind=Kind.VM, name=name), 1)
    return cells[rows[0][0]].name if rows else ""


async def _doubt_after_restore(context: Context, request: VmRequest) -> NovacronError | None:
    """Return an error unless every member says that it has no such VM.

    All are asked, since the roles and labels that led to a lost choice may be lost as well. So the
    errors name no cell.
    """
    name, cluster = request.order.name, context.state.cluster()
    restored = None if cluster is None else cluster.restored
    if restored is None or context.clock.now() - restored.at >= DOUBT_AFTER_RESTORE:
        return None
    if context.clock.now() - restored.at < hub_assertions.LIFETIME:
        # Until its assertion expires, a request from before the restore may still arrive.
        return Unavailable("the hub has just been restored: try again in a minute")
    members = (cell for cell in _joined(context.state) if not cell.is_hub)
    answers = await asyncio.gather(*(offers.has_vm(context, cell, request) for cell in members))
    if any(answers) or context.state.vm_id_by_name(request.tenant, name):
        return NameTaken(f"the tenant already has a VM {name!r} in a cell: choose another name")
    if None in answers:
        return CellUnreachable(
            "the hub was restored less than an hour ago, and cannot ask every cell whether it has "
            f"{name} already: try again later, or name a cell with --cell"
        )
    return None


def _cells_of(state: ClusterState, principal: Principal, tenant: str) -> list[Cell]:
    """Return the cells that have one of the hub's tenants, and give the user a role in it."""
    account, record = account_of(state, principal.account), state.find(Tenant, tenant)

    def counts(cell: Cell) -> bool:
        if account is None:
            return cell.is_hub  # a key of novacron init ends at its own cell
        has_tenant = cell.is_hub or (record is not None and cell.id in record.cells)
        return has_tenant and role_within(roles_in_cell(state, account, cell), tenant) is not None

    return list(filter(counts, _joined(state)))


def _joined(state: ClusterState) -> list[Cell]:
    cells = sorted((stored.record for stored in state.all_of(Cell)), key=lambda cell: cell.name)
    return [cell for cell in cells if cell.state is CellState.JOINED]


def _offer_view(cell: Cell, offer: Offer) -> CellOfferView:
    return CellOfferView(
        cell=offer.cell,
        fits=not offer.code,
        code=offer.code,
        reason=offer.reason,
        price=None if offer.price is None else str(offer.price.amount),
        currency=None if offer.price is None else offer.price.currency,
        endpoints=() if offer.code else cell.endpoints,
    )
