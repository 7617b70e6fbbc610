"""The hub follows a member through the rotation of its CA."""

from __future__ import annotations

import copy

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from tests.worlds.api.world import an_issuer
from tests.worlds.features.joined_cells import Federation, ok, roles, send


@pytest.fixture
async def cells() -> Federation:
    cells = Federation()
    await cells.join(cells.rome)
    return cells


def old_and_new(cells: Federation) -> tuple[str, str]:
    return an_issuer(cells.rome.cell_id).ca.decode(), an_issuer().ca.decode()


def restart_rome(cells: Federation, *bundle: str) -> None:
    """Give Rome's replica a file of CAs, of which the first has signed its certificate."""
    rome = cells.rome
    issuer = copy.copy(an_issuer(rome.cell_id))
    issuer.ca = "".join(bundle).encode()
    rome.context = replace(rome.context, issuer=issuer)
    rome.link.app, rome.link.ca = rome.app(), bundle[0]


async def is_pending(cells: Federation) -> bool:
    pending: bool = (await ok(cells.rome, "GET /federation/membership"))["ca_pending"]
    return pending


async def test_hub_reaches_the_member_after_each_step(cells: Federation) -> None:
    old, new = old_and_new(cells)
    for number, bundle in enumerate(((old, new), (new, old), (new,))):
        restart_rome(cells, *bundle)
        await cells.user(f"user-{number}", "viewer", cell="rome")

        assert await roles(cells.rome, f"user-{number}") == {None: "viewer"}
    assert cells.cell("rome").ca == new


async def test_member_waits_until_the_hub_has_stored_both_cas(cells: Federation) -> None:
    old, new = old_and_new(cells)
    assert not await is_pending(cells)
    restart_rome(cells, old, new)

    await cells.visit()
    assert await is_pending(cells)
    cells.change_leader()
    await cells.visit()
    assert not await is_pending(cells)

    restart_rome(cells, new, old)
    assert not await is_pending(cells)
    restart_rome(cells, new, an_issuer(cells.oslo.cell_id).ca.decode())
    assert await is_pending(cells)


async def test_hub_keeps_its_ca_if_the_member_reports_a_broken_one(cells: Federation) -> None:
    old, _ = old_and_new(cells)
    restart_rome(cells, old, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")

    await cells.settle()

    assert (cells.cell("rome").ca, cells.cell("rome").problem) == (old, "")


async def test_missed_rotation_is_repaired_without_joining_again(cells: Federation) -> None:
    old, new = old_and_new(cells)
    restart_rome(cells, new)
    await cells.user("ada", "viewer", cell="rome")
    assert (cells.cell("rome").ca, await roles(cells.rome, "ada")) == (old, None)

    for name, ca in (("rome", "no certificate"), ("berlin", new)):
        assert (await send(cells.berlin, f"PATCH /cells/{name}", {"ca": ca})).status_code == 422
    await ok(cells.berlin, "PATCH /cells/rome", {"ca": new})
    await cells.settle()

    assert await roles(cells.rome, "ada") == {None: "viewer"}


async def test_member_stays_pending_until_its_upgrade_is_finalized(cells: Federation) -> None:
    state = cells.rome.state
    state.put(replace(state.cluster(), schema_level=TOPOLOGY_LEVEL), state.revision)
    restart_rome(cells, *old_and_new(cells))

    await cells.settle()

    assert await is_pending(cells)
    assert "finalize-upgrade" in cells.cell("rome").problem
