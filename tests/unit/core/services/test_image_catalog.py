"""Tests the catalog's routes, the change of names in an update, and the check of CPU levels."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.network.vm_allocation import parts_of
from controlplane.commands.resources.images import (
    DeleteImage,
    FailImage,
    ProtectImage,
    RegisterImage,
    ReleaseImage,
    UpdateImage,
)
from controlplane.commands.resources.shares import SetShare
from controlplane.commands.shared_objects import usable
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.services.spec.image_cpu import cpu_level_faults
from controlplane.services.spec.vm_copies import without_deleted_references
from shared.derived.problems import problem
from shared.errors import StateConflict
from shared.model import DiskSpec, VmSpec
from shared.parts.cluster.image_catalog import CatalogEntry
from shared.parts.cpu_models import CpuSettings
from shared.parts.spec_parts import Cdrom, DiskSource
from shared.parts.virtualization import KVM
from shared.records.images import Image
from tests.worlds.commands.images import Library
from tests.worlds.commands.vm_changes import ResizeWorld, world
from tests.worlds.core.world import LEADER, USER

__all__ = ["world"]

CATALOG = "/api/v1/image-catalog"
URL, V2, V3 = "https://images.invalid/disk", "x86-64-v2", "x86-64-v3"
ENTRY = CatalogEntry(name="debian", url=URL, checksum_url=URL, cpu_level=V3)
ROOT = DiskSpec(name="root", size_gib=1, source=DiskSource(image="debian"))
SPEC = VmSpec(vcpus=1, memory_mib=128, disks=(ROOT,))
REGISTER = RegisterImage(
    id="image-1",
    name="debian",
    tenant="default",
    source=URL,
    importer="r1",
    sha256="",
    catalog=ENTRY,
    by=USER,
)


@pytest.fixture
def library() -> Library:
    library = Library()
    library.apply(REGISTER)
    library.apply(library.content())
    library.release()
    return library


def download_update(library: Library, name: str = "debian") -> str:
    """Return the id of a new build that one replica has."""
    build, current = library.ids.new("image"), library.record(name).id
    library.apply(UpdateImage(id=build, image_id=current, catalog=ENTRY, importer="r1", by=USER))
    library.apply(replace(library.content(), image_id=build))
    return build


def test_build_takes_over_name_share_and_protection_when_ready(library: Library) -> None:
    library.apply(SetShare(kind="image", object_id="image-1", tenants=(), by=USER))
    library.apply(ProtectImage(image_id="image-1", protected=True, by=USER))
    for _ in range(2):
        old, build = library.record().id, download_update(library)
        assert parts_of(library.state, "default", "", SPEC).origins[0].image == old
        assert usable(library.state, Image, build, "other") is None
        library.apply(ReleaseImage(image_id=build, by=LEADER))
        assert parts_of(library.state, "default", "", SPEC).origins[0].image == build
        assert usable(library.state, Image, "debian", "other") is None
        assert library.record().protected
        assert not library.state.images[old].record.protected
        assert library.record().first_build == "image-1"
    with pytest.raises(StateConflict, match="old build"):
        download_update(library, f"debian.{library.clock.now():%Y%m%d}-2")


def test_copy_of_a_vm_keeps_the_build_in_its_cd_drive(library: Library) -> None:
    library.apply(ReleaseImage(image_id=download_update(library), by=LEADER))
    spec = replace(SPEC, cdroms=(Cdrom(image="debian", pinned="image-1"),))
    assert without_deleted_references(library.state, "default", spec).cdroms[0].image == "image-1"


def test_failed_update_changes_nothing(library: Library) -> None:
    before, fault = library.record(), problem("deadline_exceeded", "no majority")
    library.apply(FailImage(image_id=download_update(library), importer="", fault=fault))
    assert [stored.record for stored in library.state.images.values()] == [before]


def test_update_in_progress_blocks_another_and_ends_with_its_image(library: Library) -> None:
    download_update(library)
    with pytest.raises(StateConflict, match="already being"):
        download_update(library)
    library.apply(DeleteImage(image_id="image-1", by=USER))
    assert (len(library.state.images), len(library.state.operations)) == (0, 0)


@pytest.mark.parametrize(
    ("offered", "default", "own", "remedy"),
    [
        ((V2, V3), "", None, None),
        ((V2, V3), V2, None, f"--cpu {V3}"),
        ((V2, V3), V2, V3, None),
        ((V2, V3), V3, "Nehalem-IBRS", f"--cpu {V3}"),
        ((V2,), "", None, "choose another image"),
    ],
)
def test_vm_below_the_cpu_level_of_its_image_is_refused(
    world: ResizeWorld, offered: tuple[str, ...], default: str, own: str | None, remedy: str | None
) -> None:
    world.apply(REGISTER)
    (cluster,) = world.state.clusters.values()
    world.state.put(replace(cluster.record, cpu=CpuSettings(model=default)), cluster.revision)
    for node in list(world.state.nodes.values()):
        inventory = node.record.inventory
        assert inventory is not None
        cpu = replace(inventory.cpu, models=offered)
        inventory = replace(inventory, cpu=cpu, virtualization=KVM)
        world.state.put(replace(node.record, inventory=inventory), node.revision)
    faults = list(cpu_level_faults(world.state, "default", replace(SPEC, cpu=own)))
    assert remedy in faults[0].message if remedy else not faults


async def test_custom_entry_hides_a_built_in_one_until_it_is_removed(world: ResizeWorld) -> None:
    entry = {"name": "debian-13", "url": URL, "checksum_url": URL}
    async with world.client() as client:
        before = (await client.get(CATALOG)).json()
        for _ in range(2):
            headers = {"Idempotency-Key": "a-repeated-request"}
            added = await client.post(f"{CATALOG}/entries", json=entry, headers=headers)
            assert added.json()["entries"][0]["url"] == URL
        assert (await client.delete(f"{CATALOG}/entries/debian-13")).json() == before


async def test_unknown_name_gets_the_nearest_ones(world: ResizeWorld) -> None:
    async with world.client() as client:
        refused = await client.post("/api/v1/images", json={"name": "a", "catalog": "debain-13"})
    assert "did you mean debian-13" in refused.text


async def test_catalog_waits_for_the_end_of_the_upgrade(world: ResizeWorld) -> None:
    (stored,) = world.state.clusters.values()
    world.state.put(replace(stored.record, schema_level=STORAGE_LEVEL), stored.revision)
    async with world.client() as client:
        imported = await client.post("/api/v1/images", json={"name": "a", "catalog": "debian-13"})
        mirrored = await client.put(f"{CATALOG}/mirror", json={"url": URL})
    assert imported.json()["code"] == mirrored.json()["code"] == "upgrade_unfinished"
