"""A cell's labels outlast its federation, and no change of them strands a VM unasked."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.rules.masks import PlacementRules
from shared.model import Vm
from shared.version import VERSION
from tests.worlds.api.world import new_vm
from tests.worlds.features.federation import Site
from tests.worlds.features.joined_cells import Federation, ok, send

EU, US = {"region": "eu"}, {"region": "us"}
IN_EU = "!has(vm.labels.db) || has(cell.labels.region) && cell.labels.region == 'eu'"


@pytest.fixture
async def cells() -> Federation:
    """Berlin and Rome are in the EU, and each has a VM that must stay there."""
    cells = Federation()
    cells.rome.context = replace(cells.rome.context, version=VERSION)
    cells.rome.link.app = cells.rome.app()
    await cells.join(cells.rome)
    for site in (cells.berlin, cells.rome):
        await ok(cells.berlin, f"PATCH /cells/{site.name}", {"labels": EU})
        await cells.settle()
        site.join("n1")
        rule = {"name": "in-eu", "expression": IN_EU, "message": "EU only"}
        await ok(site, "POST /placement-rules", rule)
        for name in ("db", "web"):
            await ok(site, "POST /vms", new_vm(name) | {"labels": {name: "yes"}})
    return cells


def stranded(site: Site) -> list[str]:
    vms = [stored.record for stored in site.state.all_of(Vm)]
    return [vm.name for rule in PlacementRules(site.state).blocking_rules(vms) for vm in rule.vms]


async def leave(cells: Federation) -> None:
    await ok(cells.berlin, "DELETE /cells/rome")
    await cells.settle()


async def test_member_and_hub_keep_their_labels_after_the_federation(cells: Federation) -> None:
    await leave(cells)
    await ok(cells.berlin, "DELETE /cells/berlin")

    for site in (cells.rome, cells.berlin):
        assert stranded(site) == []
        assert await ok(site, "GET /federation/labels") == {"name": site.name, "labels": EU}

    await cells.join(cells.oslo)
    assert cells.cell("berlin").labels == EU


@pytest.mark.parametrize("name", ["berlin", "rome", "left"])
async def test_change_that_strands_a_vm_names_it_and_needs_force(
    cells: Federation, name: str
) -> None:
    site, asked, request = cells.berlin, cells.berlin, f"PATCH /cells/{name}"
    if name != "berlin":
        site = cells.rome
    if name == "left":
        await leave(cells)
        asked, request = site, "PATCH /federation/labels"

    await ok(asked, request, {"labels": EU | {"tier": "a"}})
    refusal = await send(asked, request, {"labels": US})
    await cells.settle()
    assert (refusal.status_code, stranded(site)) == (409, [])
    assert "1 VM (db)" in refusal.text

    await ok(asked, request, {"labels": US, "force": True})
    await cells.settle()
    assert stranded(site) == ["db"]
    await ok(asked, request, {"labels": {}})


async def test_labels_of_an_unreachable_cell_change_only_by_force(cells: Federation) -> None:
    cells.rome.link.cut()

    assert "--force" in (await send(cells.berlin, "PATCH /cells/rome", {"labels": US})).text
    await ok(cells.berlin, "PATCH /cells/rome", {"endpoints": ["https://rome.example.org"]})
    await ok(cells.berlin, "PATCH /cells/rome", {"labels": US, "force": True})


async def test_member_does_not_set_its_own_labels(cells: Federation) -> None:
    refusal = await send(cells.rome, "PATCH /federation/labels", {"labels": US, "force": True})
    assert "novacron cell set rome" in refusal.text


async def test_joining_again_needs_the_labels_that_vms_depend_on(cells: Federation) -> None:
    await leave(cells)
    body = {"name": "rome", "token": await cells.token(cells.rome)}

    assert "--label region=eu" in (await send(cells.berlin, "POST /cells", body)).text
    await ok(cells.berlin, "POST /cells", body | {"labels": EU})


async def test_no_labels_are_stored_before_the_upgrade_is_finalized(cells: Federation) -> None:
    state = cells.rome.state
    before = replace(state.cluster(), schema_level=TOPOLOGY_LEVEL)
    state.put(before, state.revision)

    await leave(cells)

    refusal = await send(cells.rome, "PATCH /federation/labels", {"labels": EU})
    assert (refusal.json()["code"], state.cluster()) == ("upgrade_unfinished", before)
