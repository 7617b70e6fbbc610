"""Asks cells, the hub included, about a new VM, and has one of them create it."""

from __future__ import annotations

import asyncio
import re
from decimal import Decimal
from typing import Annotated, Protocol, TypeVar
from urllib.parse import quote

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import asdict, replace

from controlplane.commands.preconditions import RequestKey
from controlplane.features.federation.assertions import assertion_for
from controlplane.features.federation.member_calls import ask
from controlplane.features.federation.placement import Offer, Price
from controlplane.features.federation.wire import TenantMap
from controlplane.outbound.cells.port import CellAddress, CellCalls, CellRequest, address_of, call
from controlplane.services.authentication import rights_of
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import DryRun
from controlplane.services.hub_assertions import HUB_TENANT_PREFIX
from controlplane.services.placement.fit import fit_vms
from controlplane.services.placement.plans import plan_create
from controlplane.services.preconditions import carry_out
from controlplane.services.schemas.capacity_views import FitOrder
from controlplane.services.schemas.requests import VmOrder
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import authorize
from controlplane.services.spec.vm_defaults import resolved_vm
from controlplane.services.vm.vms import create_vm
from shared.derived.key_uses import present_key
from shared.derived.problems import error_of
from shared.errors import (
    CellUnreachable,
    FieldError,
    NotFound,
    NovacronError,
    OutcomeUnknown,
    RuleViolated,
    Unauthenticated,
    Unavailable,
    ValidationFailed,
)
from shared.model import Problem
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.federation import Cell

T = TypeVar("T")

# A cell of 10,000 nodes plans in 0.4 s; a slower one is passed over.
OFFER_LIMIT_S = 3.0
# A reason stays one line, whatever a cell sends.
FAULTS_LISTED_MAX = 4
# A rule's name and message.
RULE_CHARS_MAX = 340
UNAVAILABLE = CellUnreachable.code
NO_NODE = "no_node"
NO_KEY = "no_key"
# A cell's messages may name nodes, so reasons are made of its codes. Only the messages of admission
# rules, which are written for tenants, are passed on.
_REASONS = {
    UNAVAILABLE: "it does not answer",
    NO_KEY: "its disks would be in clear: run novacron tenant key create in that cell",
    "forbidden": "your role there does not allow creating VMs",
    "name_taken": "it already has a VM of this name",
    "quota_exceeded": "the tenant's quota there would be exceeded",
    "upgrade_unfinished": "its release lacks something that the VM needs",
}
_Code = Annotated[str, Meta(pattern=r"^[a-z_]{1,40}\Z")]
_PLAIN = re.compile(r"[\w/]{1,80}", re.ASCII)


class VmRequest(Struct, frozen=True, kw_only=True):
    """A request to create a VM in one of the hub's tenants, given by id.

    ``body`` and ``key`` are as the client sent them. ``known_as`` identifies the request at the
    hub; it is None without a key.
    """

    principal: Principal
    tenant: str
    order: VmOrder
    body: bytes
    key: str | None
    known_as: RequestKey | None

    def __repr__(self) -> str:
        return f"VmRequest({self.order.name})"  # cloud-init data stays out of logs


class _Price(Struct):
    running: Annotated[str, Meta(pattern=r"^[0-9]{1,20}(\.[0-9]{1,20})?\Z")]
    currency: Annotated[str, Meta(pattern=r"^\w{1,16}\Z")]
    unpriced: tuple[str, ...] = ()


class _Placement(Struct):
    node: str | None
    refusals: dict[_Code, int] = {}


class _PlannedVm(Struct):
    placement: _Placement | None = None
    price: _Price | None = None


class _Plan(Struct):
    vms: tuple[_PlannedVm]


class _Fit(Struct):
    count: Annotated[int, Meta(ge=0, lt=2**53)]


class _Key(Struct):
    id: str


class _Found(Struct):
    items: list[msgspec.Raw]


class Destination(Protocol):
    """One cell, for one request. The methods raise the cell's errors."""

    async def plan(self) -> _Plan: ...

    async def fit(self) -> _Fit: ...

    async def encrypts_like_hub(self) -> bool:
        """Return False if the tenant has a key at the hub, but none in this cell."""
        ...

    async def create(self) -> OperationView: ...


def destination(context: Context, cell: Cell, request: VmRequest) -> Destination:
    return _Hub(context, request) if cell.is_hub else _Member(context, cell, request)


async def offer_of(context: Context, cell: Cell, request: VmRequest) -> Offer | None:
    """Return a cell's offer; None if it does not have the tenant, or the user is not in it."""
    asked = destination(context, cell, request)
    try:
        async with asyncio.timeout(OFFER_LIMIT_S):
            (planned,) = (await asked.plan()).vms
            if planned.placement is not None and planned.placement.node is None:
                return _without_node(cell, planned.placement.refusals)
            if not await asked.encrypts_like_hub():
                return Offer(cell=cell.name, code=NO_KEY, reason=_REASONS[NO_KEY])
            # This also applies the rules to a VM that is created stopped, and so has no placement.
            count = (await asked.fit()).count
    except NotFound:
        return None
    except (TimeoutError, Unavailable, OutcomeUnknown):
        return Offer(cell=cell.name, code=UNAVAILABLE, reason=_REASONS[UNAVAILABLE])
    except ValidationFailed as refused:
        faults = dict.fromkeys(_fault_text(fault, request) for fault in refused.errors)
        reason = "; ".join(list(faults)[:FAULTS_LISTED_MAX])
        return Offer(cell=cell.name, code=refused.code, reason=reason)
    except RuleViolated as refused:
        messages = (fault.message[:RULE_CHARS_MAX] for fault in refused.errors[:FAULTS_LISTED_MAX])
        reason = "".join(filter(str.isprintable, "; ".join(messages)))
        return Offer(cell=cell.name, code=refused.code, reason=reason)
    except NovacronError as refused:
        reason = _REASONS.get(refused.code, f"it refuses the request ({refused.code})")
        return Offer(cell=cell.name, code=refused.code, reason=reason)
    if not count:
        return _without_node(cell, {})
    price = planned.price
    if price is None:
        return Offer(cell=cell.name, count=count)
    monthly = Price(Decimal(price.running), price.currency, not price.unpriced)
    return Offer(cell=cell.name, count=count, price=monthly)


async def has_vm(context: Context, cell: Cell, request: VmRequest) -> bool | None:
    """Return whether the tenant has a VM of that name in a member; None without an answer."""
    try:
        async with asyncio.timeout(OFFER_LIMIT_S):
            return await _Member(context, cell, request).has_vm()
    except NotFound:
        return False
    except (TimeoutError, NovacronError):
        return None


def _without_node(cell: Cell, refusals: dict[str, int]) -> Offer:
    codes = f" ({', '.join(list(refusals)[:FAULTS_LISTED_MAX])})" if refusals else ""
    return Offer(cell=cell.name, code=NO_NODE, reason=f"no node there can run the VM{codes}")


def _fault_text(fault: FieldError, request: VmRequest) -> str:
    if not (_PLAIN.fullmatch(fault.pointer) and _PLAIN.fullmatch(fault.code)):
        return "it refuses the request"
    steps = fault.pointer.split("/")[1:]
    value = msgspec.json.decode(request.body)
    try:
        for step in steps:
            value = value[int(step) if isinstance(value, list) else step]
    except (LookupError, TypeError, ValueError):
        value = None
    if fault.code == NotFound.code and isinstance(value, str):
        return f"it lacks {value!r} ({fault.pointer})"
    return f"it refuses {fault.pointer} ({fault.code})"


class _Member:
    def __init__(self, context: Context, cell: Cell, request: VmRequest) -> None:
        self._context = context
        self._cell = cell
        self._request = request

    async def plan(self) -> _Plan:
        return await self._send(_Plan, "vms?dry_run=true", self._request.principal, self._shape())

    async def fit(self) -> _Fit:
        # As the hub: a tenant's role does not allow reading a cell's capacity.
        return await self._send(_Fit, "capacity/fit", None, self._shape(only_now=True))

    async def encrypts_like_hub(self) -> bool:
        context, cell, tenant = self._context, self._cell, self._request.tenant
        if present_key((stored.record for stored in context.state.all_of(TenantKey)), tenant):
            calls, token = context.ports[CellCalls], assertion_for(context, cell, None)
            known = await ask(calls, address_of(cell), "/tenants", TenantMap, assertion=token)
            local = next((key for key, hub_id in known.tenants.items() if hub_id == tenant), tenant)
            try:
                await self._send(_Key, f"tenants/{quote(local, safe='')}/key", None, b"")
            except NotFound:
                return False
        return True

    async def create(self) -> OperationView:
        request = self._request
        return await self._send(OperationView, "vms", request.principal, request.body, request.key)

    async def has_vm(self) -> bool:
        path = f"vms?view=row&name={self._request.order.name}"
        return bool((await self._send(_Found, path, None, b"")).items)

    def _shape(self, **more: bool) -> bytes:
        """Return the body without cloud-init data, whose secrets only the chosen cell gets."""
        fields = msgspec.json.decode(self._request.body, type=dict[str, msgspec.Raw])
        fields.pop("cloud_init", None)
        return msgspec.json.encode(fields | more)

    async def _send(
        self,
        kind: type[T],
        path: str,
        sender: Principal | None,
        body: bytes,
        key: str | None = None,
    ) -> T:
        context, cell = self._context, self._cell
        headers = {
            "authorization": f"Bearer {assertion_for(context, cell, sender)}",
            "content-type": "application/json",
            "x-novacron-tenant": HUB_TENANT_PREFIX + self._request.tenant,
        }
        if key is not None:
            headers["idempotency-key"] = key
        address = CellAddress(cell.name, cell.endpoints, cell.ca)
        request = CellRequest("POST" if body else "GET", f"/api/v1/{path}", headers, body)
        response, answer = await call(context.ports[CellCalls], address, request)
        try:
            if response.status in (200, 202):
                return msgspec.json.decode(answer, type=kind)
            error = error_of(msgspec.json.decode(answer, type=Problem))
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as fault:
            raise OutcomeUnknown(f"its response ({response.status}) is not valid") from fault
        if isinstance(error, Unauthenticated):
            # The user's login at the hub is still valid.
            raise CellUnreachable(f"cell {cell.name} does not accept the hub: {error}")
        raise error


class _Hub:
    def __init__(self, context: Context, request: VmRequest) -> None:
        self._context = context
        self._request = request

    async def plan(self) -> _Plan:
        context, principal = self._context, self._principal()
        context = replace(context, execute=DryRun(context.state, context.clock))
        with resolved_vm(context, principal, self._request.order) as new:
            plan = await plan_create(context, principal, new)
        return msgspec.convert(plan, _Plan, from_attributes=True)

    async def fit(self) -> _Fit:
        counter = replace(self._principal(), permissions=frozenset({Permission.NODES_READ}))
        order = FitOrder(**asdict(self._request.order), only_now=True)
        return _Fit((await fit_vms(self._context, counter, order)).count)

    async def encrypts_like_hub(self) -> bool:
        return True

    async def create(self) -> OperationView:
        principal, request = self._principal(), self._request

        async def create_here(context: Context) -> OperationView:
            with resolved_vm(context, principal, request.order) as new:
                return await create_vm(context, principal, new)

        result, _ = await carry_out(
            self._context, principal, request.known_as, lambda: None, create_here
        )
        assert isinstance(result, OperationView), "the key's fingerprint is that of a creation"
        return result

    def _principal(self) -> Principal:
        principal = self._request.principal
        rights = rights_of(self._context.state, principal.credential, self._request.tenant)
        principal = replace(principal, permissions=rights.permissions, scope=rights.scope)
        authorize(principal, Permission.VMS_WRITE)
        return principal
