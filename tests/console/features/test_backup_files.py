"""Tests the dialog that browses and downloads the files of a backup."""

from __future__ import annotations

import json
import re
import tarfile
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import Locator, Page, Route, expect

from agent.simulated.file_helpers import SAMPLES
from controlplane.features.backup_files.services.files import _NTFS_NOTE
from sdk.replicas import DISKS_IDLE_TIMEOUT_S
from shared.records.identity import Role
from standalone.simulated import VAULT
from tests.console.accessibility import barriers
from tests.console.browser import HEADLESS_SHELL, chromium
from tests.console.conftest import Open
from tests.console.forms import press, row
from tests.console.served_world import ServedWorld
from tests.console.simulated_site import SPEC
from tests.worlds.console.cells import key_pin, open_console
from tests.worlds.console.pages import NARROW
from tests.worlds.integration.declared import Team, simulated_cluster

MARKUP = "<img src=x> `novacron vm ls`  &amp; \\xff"
NAMES = (MARKUP, "long" * 60)
DIRECTORY = "/root/2"
PASSWORD = "a long password 1"
RECORD_LIMITS = """() => {
  const timeout = AbortSignal.timeout.bind(AbortSignal);
  window.limits = [];
  AbortSignal.timeout = (ms) => (window.limits.push(ms), timeout(ms));
}"""


class Helper:
    """Holds each listing of a page until the test answers it."""

    def __init__(self, page: Page) -> None:
        self._page = page
        self.held: list[Route] = []
        page.route("**/files?*", self._hold)

    def _hold(self, route: Route) -> None:
        self.held.append(route)

    def asked(self) -> Route:
        for _ in range(1000):
            if self.held:
                return self.held.pop(0)
            self._page.wait_for_timeout(20)
        raise AssertionError("the page asks for no listing")

    def answer(self, **fields: Any) -> dict[str, str]:
        """Return the request's query."""
        route = self.asked()
        empty = {"file_systems": [], "entry": None, "items": [], "next_cursor": None, "notes": []}
        route.fulfill(json=empty | fields)
        return dict(parse_qsl(urlsplit(route.request.url).query))

    def refuse(self, status: int, code: str, detail: str = "") -> None:
        self.asked().fulfill(status=status, json={"code": code, "detail": detail})


def entry(name: str, kind: str = "file", target: str = "") -> dict[str, Any]:
    fields = {"name": name, "path": f"{DIRECTORY}/{name}", "type": kind, "target": target}
    rest = {"size_bytes": 2049, "modified_at": "2026-01-01T12:00:00Z", "uid": 0, "gid": 0}
    return fields | rest | {"mode": "0640"}


def browse(page: Page) -> Locator:
    page.get_by_role("button", name="Files of web-1 as of").first.click()
    return page.get_by_role("dialog")


def go(dialog: Locator, path: str) -> None:
    dialog.get_by_label("Path", exact=True).fill(path)
    dialog.page.keyboard.press("Enter")


def test_pages_of_hostile_names_are_text(
    sights: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected += ["503 for GET", "409 for GET"]
    page = open_page(sights, "/vms/web-1?tab=backups", viewport=NARROW)
    helper, dialog = Helper(page), browse(page)
    helper.refuse(503, "helper_starting")
    expect(dialog.get_by_role("status")).to_contain_text("Waiting for the helper")
    system = {"path": DIRECTORY, "type": "ntfs", "label": MARKUP, "size_bytes": 1024, "reason": ""}
    locked = system | {"path": "/root/3", "reason": MARKUP}
    helper.answer(file_systems=[system, locked], notes=["the journal is not replayed"])
    expect(dialog.get_by_role("status")).to_have_text("The journal is not replayed")
    expect(row(page, "/root/3").get_by_role("rowheader")).to_have_text(f"/root/3: {MARKUP}")

    press(dialog, DIRECTORY)
    top = entry("", "directory")
    helper.answer(entry=top, items=[entry(name) for name in NAMES], next_cursor=MARKUP)
    expect(dialog.get_by_role("navigation")).to_be_focused()
    press(dialog, "Show more")
    assert helper.answer(entry=top, items=[entry("z", "symlink", MARKUP)])["cursor"] == MARKUP
    expect(dialog.get_by_role("rowheader")).to_have_text([*NAMES, f"z→ {MARKUP}"])
    expect(dialog.get_by_role("button", name=NAMES[-1], exact=True)).to_be_focused()

    downloads: list[str] = []
    page.on("download", lambda download: downloads.append(download.url))
    press(dialog, f"Download {MARKUP}")
    helper.refuse(409, "files_unreadable", MARKUP)
    expect(dialog.get_by_role("alert")).to_contain_text(f"Cannot download: {MARKUP}")
    assert barriers(page) == {}
    widened = "(all) => all.filter((each) => each.scrollWidth > each.clientWidth).length"
    assert page.locator("dialog, .dialog-body, dialog .table").evaluate_all(widened) == 0
    assert (downloads, helper.held) == ([], [])

    go(dialog, "/data")
    waiting = helper.asked().request
    expect(dialog.get_by_role("alert")).to_have_count(0)
    with page.expect_event("requestfailed", lambda request: request == waiting):
        page.keyboard.press("Escape")
    expect(dialog).to_have_count(0)


def test_other_backups_tell_a_missing_file_from_a_failure(
    sights: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected += ["404 for GET"]
    page = open_page(sights, "/backups")
    helper, dialog = Helper(page), browse(page)
    helper.answer()
    page.evaluate(RECORD_LIMITS)
    go(dialog, "root/2/a")
    helper.refuse(404, "path_not_found", "the nearest directory is /root/2")
    assert DISKS_IDLE_TIMEOUT_S * 1000 in page.evaluate("() => window.limits")
    expect(dialog.get_by_role("alert")).to_contain_text("the nearest directory is /root/2")
    rows = dialog.get_by_role("region", name="Other backups").locator("tbody tr")

    press(dialog, "Other backups")
    helper.refuse(404, "path_not_found", f"the nearest directory is /root/2; {_NTFS_NOTE}")
    helper.refuse(404, "not_found", "it was deleted")
    expect(rows).to_contain_text([f"missing; {_NTFS_NOTE}", "unknown: it was deleted"])

    press(dialog, "Other backups")
    assert helper.answer(entry=entry("a")) == {"path": "/root/2/a", "limit": "1"}
    waiting = helper.asked().request
    with page.expect_event("requestfailed", lambda request: request == waiting):
        press(dialog, "Stop")
    expect(dialog.get_by_role("button", name="Other backups")).to_be_focused()
    expect(rows).to_have_text([re.compile("2,049 bytes1 Jan 2026")])


def test_a_download_from_an_encrypted_disk_waits_for_a_confirmation(
    sights: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected += ["422 for GET"]
    page = open_page(sights, "/backups")
    helper, dialog = Helper(page), browse(page)
    helper.answer(entry=entry("a"))
    page.evaluate(
        "() => { HTMLAnchorElement.prototype.click = function () { top.to = this.href } }"
    )

    press(dialog, "Download")
    route, fault = helper.asked(), {"pointer": "/allow_clear", "message": "confirm that"}
    assert "check_clear=true" in route.request.url
    route.fulfill(status=422, json={"code": "validation", "detail": "", "errors": [fault]})
    expect(dialog.get_by_role("alert")).to_contain_text("a disk is encrypted")
    assert page.evaluate("() => top.to") is None

    dialog.get_by_label("Download the data of encrypted disks in clear").check()
    press(dialog, "Download")
    assert helper.answer(entry=entry("a"))["check_clear"] == "false"
    page.wait_for_function("() => top.to?.includes('allow_clear=true')")


def test_files_need_the_permission_to_export(sights: ServedWorld, open_page: Open) -> None:
    cookie = sights.user_cookie("files-viewer", Role.VIEWER, tenant="default")
    page = open_page(sights, "/backups", cookie=cookie)
    expect(page.get_by_role("button", name="Files of web-1").first).to_be_disabled()


def saved(dialog: Locator, button: str, name: str) -> Path:
    with dialog.page.expect_download() as download:
        press(dialog, button)
    assert download.value.suggested_filename == name
    return Path(download.value.path())


@pytest.mark.long
def test_files_of_a_deleted_vm_are_downloaded_also_at_a_hub(tmp_path: Path) -> None:
    with simulated_cluster() as first, simulated_cluster() as second:
        hub, rome = Team(first, tmp_path / "hub"), Team(second, tmp_path / "rome")
        for admin in (hub, rome):
            admin.run("tenant", "create", "shop")
        rome.run("cell", "join-token", "--same", "shop")
        hub.run("cell", "join", "rome", rome.stdout.strip(), "--hub-name", "berlin")
        hub.run("tenant", "set", "shop", "--cells", "rome")
        hub.run("api", "POST", "users", json.dumps({"name": "ada", "password": PASSWORD}))
        hub.run("user", "grant", "ada", "operator", "--all-cells")
        target = {"name": "main", "vault": VAULT, "url": "/backups"}
        rome.run("api", "POST", "backup-targets", json.dumps(target))
        rome.environ["NOVACRON_TENANT"] = "shop"
        rome.run("api", "POST", "vms", json.dumps({"name": "web-1", "spec": SPEC}))
        rome.run("vm", "stop", "web-1")
        for _ in range(2):
            rome.run("backup", "run", "web-1", "--target", "main")
        rome.run("vm", "rm", "web-1", "--yes")
        with chromium(key_pin(hub), key_pin(rome), package=HEADLESS_SHELL) as browser:
            for admin, place, proof in (
                (hub, "tenant=shop&cell=rome", {"user": "ada", "password": PASSWORD}),
                (rome, "tenant=*", {"token": rome.environ["NOVACRON_TOKEN"]}),
            ):
                page, faults = open_console(browser, admin, f"/backups?{place}", proof)
                download_samples(page)
                assert faults.found() == []
            page.goto(f"{rome.environ['NOVACRON_ENDPOINT']}/activity?tab=audit&q=caf&tenant=shop")
            records = page.locator("summary").filter(has_text="Download files of backup")
            expect(records).to_contain_text(["/root/2/home/alice/caf\\xe9.txt"] * 2)


def download_samples(page: Page) -> None:
    dialog = browse(page)
    expect(row(page, "/root/3")).to_contain_text("encrypted with LUKS")
    press(dialog, DIRECTORY)
    with tarfile.open(saved(dialog, "Download etc as .tar", "etc.tar")) as archive:
        assert archive.getnames() == ["etc", "etc/fstab", "etc/os-release"]

    for name in ("home", "alice", "caf\\xe9.txt", "Other backups"):
        press(dialog, name)
    others = dialog.get_by_role("region", name="Other backups").locator("tbody tr")
    expect(others).to_contain_text(["25 bytes", "25 bytes"])
    assert barriers(page) == {}
    with page.expect_request("**/files?*") as opened:
        others.last.get_by_role("button").click()
    with page.expect_download() as download:
        press(dialog, "Download")
    assert download.value.url.startswith(opened.value.url.partition("?")[0])
    assert Path(download.value.path()).read_bytes() == SAMPLES["2"]["home/alice/caf\udce9.txt"]
