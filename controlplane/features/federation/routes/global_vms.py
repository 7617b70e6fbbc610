"""Serves ``POST /federation/vms``. At a hub the router hands it to ``serve_creation``.

The hub does not authorize it in its own tenants, since the user may have roles only in other cells.
"""

from __future__ import annotations

import functools

from msgspec.structs import replace

from controlplane.api import plan_only
from controlplane.api.answer import Response, json_answer
from controlplane.api.body import Reader, read_body
from controlplane.api.other_cells import ForeignRequest
from controlplane.api.preconditions import request_key
from controlplane.api.route import Route, post
from controlplane.features.federation.services import global_vms
from controlplane.features.federation.services.global_vms import (
    CellChoiceQuery,
    CellCreationView,
    CellPlanView,
)
from controlplane.features.federation.services.offers import VmRequest
from controlplane.services.authentication import has_reduced_rights
from controlplane.services.context import Context, Permission, Principal, Scope
from controlplane.services.schemas.requests import VmOrder
from controlplane.services.scope import needs
from shared.errors import StateConflict


@needs(Permission.VMS_WRITE)
async def _outside_hub(
    context: Context, principal: Principal, query: CellChoiceQuery, order: VmOrder
) -> CellCreationView:
    raise StateConflict("only the hub of a federation chooses among cells: omit --all-cells")


CREATE: Route = post(
    "/federation/vms",
    _outside_hub,
    "Create a VM in the cell that suits it best",
    status=202,
    plans=True,
    plan_view=CellPlanView,
)


@functools.cache
def _readers() -> tuple[Reader[CellChoiceQuery], Reader[VmOrder]]:
    return Reader(CellChoiceQuery), Reader(VmOrder)


async def serve_creation(foreign: ForeignRequest) -> Response:
    context, principal, scope = foreign.context, foreign.principal, foreign.scope
    tenant = global_vms.tenant_for(context.state, principal, foreign.tenant)
    queries, bodies = _readers()
    query = queries.query(scope["query_string"])
    body = await read_body(foreign.receive, None)
    order = bodies.body(body)
    if principal.plan_only:
        plan_only.check_write(foreign.route, query, order)
    key = foreign.header("idempotency-key")
    known_as = request_key(
        None if key is None else key.encode("latin-1"),
        replace(principal, scope=Scope(tenant)),
        "POST",
        (scope["path"], scope["query_string"]),
        body,
        is_upgraded=True,
        is_reduced=has_reduced_rights(context.state, principal),
    )
    request = VmRequest(
        principal=principal, tenant=tenant, order=order, body=body, key=key, known_as=known_as
    )
    if query.dry_run:
        return json_answer(200, await global_vms.plan_anywhere(context, request, query))
    return json_answer(202, await global_vms.create_anywhere(context, request, query))
