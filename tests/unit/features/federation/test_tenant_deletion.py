"""Tests the deletion of a tenant with cells, as Terraform, ``apply`` and Ansible request it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from controlplane.features.federation.services import shared_tenants
from sdk import objects
from sdk.errors import ApiError, ClientError, Problem
from sdk.objects import tenant_cells
from shared.errors import StateConflict
from tests.worlds.features.global_index import create_vm
from tests.worlds.features.joined_cells import Federation, ok, send


class HubTransport:
    """Sends a thread's requests to Berlin, in the test's event loop.

    The cells learn of a change late: after they have been asked once more, and after ``meanwhile``.
    """

    def __init__(self, cells: Federation, meanwhile: Callable[[], Awaitable[None]]) -> None:
        self._cells, self._loop = cells, asyncio.get_running_loop()
        self._meanwhile = meanwhile
        self._is_changed = False

    def request(self, method: str, path: str, body: Any = None, **_: Any) -> Any:
        sending = send(self._cells.berlin, f"{method} {path}", body)
        answer = asyncio.run_coroutine_threadsafe(sending, self._loop).result()
        if self._is_changed and path.startswith("/cells/oslo/"):
            self._is_changed = False
            asyncio.run_coroutine_threadsafe(self._meanwhile(), self._loop).result()
        self._is_changed |= method == "PATCH"
        if answer.is_error:
            raise ApiError(msgspec.json.decode(answer.content, type=Problem))
        return SimpleNamespace(body=answer.content)

    def items(self, path: str, **_: Any) -> list[bytes]:
        items = msgspec.json.decode(self.request("GET", path).body)["items"]
        return [msgspec.json.encode(item) for item in items]


def as_release_0_7(ask: Callable[..., Any]) -> Callable[..., Any]:
    async def without_query(calls: Any, cell: Any, path: str, *rest: Any, **options: Any) -> Any:
        if "?" in path:
            raise StateConflict("unknown parameter")
        return await ask(calls, cell, path, *rest, **options)

    return without_query


@pytest.mark.parametrize(
    ("case", "refusal"),
    [
        ("empty", ""),
        ("VM in a cell", "it still has vms in oslo"),
        ("template in a cell", "it still has templates in oslo"),
        ("VM in a cell that lags", "it still has vms in oslo"),
        ("VM at the hub", "it still has vms in berlin"),
        ("VM at the hub, after the check", "still has VM shop-1"),
        ("late VM in a cell", "it still has vms in oslo"),
        ("late loss of a cell", "cell oslo could not be asked"),
        ("late cell", "cell oslo has not taken the tenant out"),
        ("unreachable cell", "cell oslo could not be asked"),
        ("cell of 0.7", "cell oslo cannot tell"),
    ],
)
async def test_tenant_goes_only_if_every_cell_says_that_it_is_empty(
    case: str, refusal: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cells = Federation()
    hub, oslo = cells.berlin, cells.oslo
    for site in (hub, oslo):
        site.join(f"{site.name}-n1")
        await ok(site, "POST /tenants", {"name": "shop"})
    if case.startswith("VM"):
        await create_vm(hub if "at the hub" in case else oslo, "shop-1", "shop")
    elif case == "template in a cell":
        template = {"name": "small", "spec": {"vcpus": 1}}
        await send(oslo, "POST /templates", template, **{"x-novacron-tenant": "shop"})
    await cells.join(cells.rome)
    await cells.join(oslo, same=["shop"])
    tenant = await ok(hub, "PATCH /tenants/shop", {"cells": ["oslo", "rome"]})
    await cells.settle()
    if case == "VM in a cell that lags":
        await ok(hub, "PATCH /tenants/shop", {"cells": []})
        await cells.settle()
        assert (await send(hub, "PATCH /tenants/shop", {"cells": ["oslo", "rome"]})).is_success
        assert (await send(hub, "GET /cells/oslo/tenants/shop")).json()["name"] is None
    elif case == "unreachable cell":
        oslo.link.cut()
    elif case == "VM at the hub, after the check":
        monkeypatch.setattr(shared_tenants, "owned_kinds", lambda *_: ())
    elif case == "cell of 0.7":
        monkeypatch.setattr(shared_tenants, "ask", as_release_0_7(shared_tenants.ask))

    async def meanwhile() -> None:
        if case == "late VM in a cell":
            await create_vm(oslo, "shop-1", "shop")
        elif case == "late loss of a cell":
            oslo.link.cut()
        if case != "late cell":
            await cells.settle()

    monkeypatch.setattr(tenant_cells, "POLL_S", 0)
    monkeypatch.setattr(tenant_cells, "POLLS_MAX", 3)
    inventory = objects.Inventory(HubTransport(cells, meanwhile))
    deletion = asyncio.to_thread(objects.delete, inventory, objects.KINDS["tenant"], tenant["id"])
    if refusal:
        with pytest.raises(ClientError, match=refusal):
            await deletion
        assert (await ok(hub, "GET /tenants/shop"))["cells"] == ["oslo", "rome"]
    else:
        await deletion
        assert (await send(hub, "GET /tenants/shop")).status_code == 404
