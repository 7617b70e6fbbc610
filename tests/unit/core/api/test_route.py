"""Routes that follow from the signatures of use cases."""

from __future__ import annotations

import pytest

from controlplane.api.route import get, post
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.schemas.requests import CordonOrder, DryRunQuery, PageQuery
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs


@needs(Permission.NODES_WRITE, Permission.VMS_READ)
async def move(
    context: Context, principal: Principal, vm: str, query: PageQuery, order: CordonOrder
) -> OperationView:
    raise NotImplementedError


async def undeclared(context: Context, principal: Principal) -> OperationView:
    raise NotImplementedError


@needs(Permission.VMS_READ)
async def picture(context: Context, principal: Principal) -> bytes:
    raise NotImplementedError


def test_route_follows_from_the_signature_of_its_use_case() -> None:
    route = post("/vms/{vm}/actions/move", move, "Move a VM")

    assert (route.query, route.body, route.view) == (PageQuery, CordonOrder, OperationView)
    assert (route.permission, route.status) == (Permission.NODES_WRITE, 202)
    assert post("/vms/{vm}", move, "Move a VM", query=DryRunQuery, status=200).status == 200


def test_use_case_without_a_declared_permission_cannot_be_a_route() -> None:
    with pytest.raises(AssertionError, match=r"undeclared.* has neither @needs"):
        get("/vms", undeclared, "List VMs")


def test_route_that_does_not_fit_its_use_case_fails_when_it_is_made() -> None:
    with pytest.raises(AssertionError, match=r"to move: the path has the parameters \[\]"):
        post("/vms", move, "Move a VM")
    with pytest.raises(AssertionError, match=r"to move: nothing is a .*PageQuery"):
        get("/vms/{vm}", move, "Move a VM")
    with pytest.raises(AssertionError, match="name its media type"):
        get("/picture", picture, "Take a picture")
