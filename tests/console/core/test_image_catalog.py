"""Tests that the console offers the image catalog, and shows how imports and updates end."""

from __future__ import annotations

from pathlib import Path

from playwright.sync_api import expect

from controlplane.commands.resources.images import FailImage, ReleaseImage, SkipUpdate, StoreContent
from shared.derived.problems import problem
from shared.records.images import Image, ImageFormat
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld, furnished
from tests.worlds.core.world import LEADER


def importing(cell: ServedWorld) -> Image:
    (image_id,) = cell.world.state.unready_image_ids()
    return cell.world.state.images[image_id].record


def test_first_image_is_imported_from_the_catalog_and_updated(
    certificate: Path, open_page: Open
) -> None:
    with furnished(certificate, lambda world: None) as cell:
        library = open_page(cell, "/library?tab=image")
        with library.expect_response("**/images"):
            library.get_by_role("button", name="Import rocky-9").click()
        image, fault = importing(cell), problem("checksum_mismatch", "the checksum is wrong")
        cell.apply(FailImage(image_id=image.id, importer=image.importer, fault=fault))
        expect(library.locator(".catalog")).to_contain_text("checksum is wrong")

        form = open_page(cell, "/vms")
        form.get_by_role("button", name="Create VM").click()
        with form.expect_response("**/images"):
            form.get_by_role("button", name="Import debian-13").click()
        image = importing(cell)
        cell.apply(
            StoreContent(
                image_id=image.id,
                replica=image.importer,
                format=ImageFormat.RAW,
                size_bytes=512,
                virtual_bytes=512,
                sha256="aa" * 32,
                segments_sha256="bb" * 32,
                by=LEADER,
            )
        )
        cell.apply(ReleaseImage(image_id=image.id, by=LEADER))
        expect(form.get_by_label("Source", exact=True)).to_have_value("image:debian-13")

        library.get_by_role("row").filter(has_text="debian-13").get_by_role("button").last.click()
        with library.expect_response("**/actions/update"):
            library.get_by_text("Update to the latest build").click()
        cell.apply(SkipUpdate(image_id=importing(cell).id, by=LEADER))
        expect(library.locator(".catalog")).to_contain_text("debian-13 is up to date")


def test_administrator_changes_mirror_and_entries(cell: ServedWorld, open_page: Open) -> None:
    page, url = open_page(cell, "/library?tab=image"), "https://images.invalid/base"
    page.locator(".catalog details").evaluate("details => details.open = true")
    for button, fields in (
        ("Set mirror", {"URL": url}),
        ("Add entry", {"Name": "base", "Image URL": url, "Checksum file URL": url}),
        ("Remove entry", {}),
    ):
        page.get_by_role("button", name=button).click()
        form = page.get_by_role("dialog")
        for label, value in fields.items():
            form.get_by_label(label).fill(value)
        form.locator(".primary").click()
        expect(form).not_to_be_visible()
    (cluster,) = cell.world.state.clusters.values()
    assert cluster.record.image_catalog.mirror.url == url
    assert not cluster.record.image_catalog.entries
