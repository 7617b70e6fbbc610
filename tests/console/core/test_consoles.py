"""Tests screens and serial consoles in a browser, with simulated guests that move and end."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import FrameLocator, Page, WebSocketRoute, expect

from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.console.simulated_site import SimulatedSite, simulated_site
from tests.lab.link import wait_until

# A migration or a start takes a few seconds while other tests run.
MOVED_MS = 30_000
# The guest writes a line each second, also while the machine is busy with other tests.
PAGES_MAX = 20
SPEC = {
    "vcpus": 1,
    "memory_mib": 192,
    "boot": {"kernel": "tiny-kernel", "initrd": "tiny-initrd"},
}

# Where a keyboard has a character: the place of its key, and the modifiers.
KEYS = """async ([layout, character]) => {
  const main = document.querySelector('script[type=module]').src;
  const { strokesOf } = await import(main.replace('main.js', 'console/key_strokes.js'));
  const { strokes, missing } = strokesOf(character, layout);
  return [missing, ...strokes.map(({ key, modifiers }) => [key, ...modifiers].map(k => k.code))];
}"""


@pytest.fixture(scope="module")
def site() -> Iterator[SimulatedSite]:
    with simulated_site() as running:
        ask(running, "", {"name": "shop", "spec": SPEC})
        yield running


def ask(site: SimulatedSite, path: str, body: dict[str, Any]) -> None:
    """Request a change of VMs and wait until it has been made."""
    with site.client() as client:
        answer = client.post(f"/vms{path}", json=body, headers={"Prefer": "wait=30"}, timeout=40)
    assert answer.is_success, answer.text


def open_console(open_page: Open, site: SimulatedSite, kind: str) -> tuple[Page, FrameLocator]:
    path = f"/vms/shop?tab=console&kind={kind}"
    page = open_page(site, path, ignore_https_errors=True)
    return page, page.frame_locator("iframe")


@pytest.mark.parametrize("kind", ["screen", "serial"])
def test_a_console_has_no_barriers(sights: ServedWorld, open_page: Open, kind: str) -> None:
    page = open_page(sights, f"/console/term?vm=web-2&kind={kind}")
    expect(page.get_by_role("button", name="Send keys")).to_be_visible()

    assert barriers(page) == {}


def test_a_serial_console_shows_its_log_and_goes_on_after_a_migration(
    site: SimulatedSite, open_page: Open
) -> None:
    page, guest = open_console(open_page, site, "serial")
    lines, note = guest.locator(".xterm-rows"), guest.locator(".guest-note")
    expect(lines).to_contain_text("count")

    def scroll_to_first_line() -> bool:
        # The log can be longer than the screen, or outgrow it at any moment.
        for _ in range(PAGES_MAX):
            page.keyboard.press("Shift+PageUp")
        return "boot 1.00" in " ".join(lines.inner_text().split())

    wait_until(scroll_to_first_line, "the log's first line")
    expect(note).to_have_count(0)
    # All keys go to the guest, also those that are commands of the page.
    page.keyboard.type("?")
    expect(lines).to_contain_text("?")
    expect(page.get_by_role("dialog")).to_have_count(0)

    ask(site, "/shop/actions/migrate", {})
    expect(note).to_have_count(0, timeout=MOVED_MS)
    page.keyboard.type("!")
    expect(lines).to_contain_text("!")

    page.keyboard.press("Shift+F12")
    expect(guest.get_by_role("button", name="Send keys")).to_be_focused()


def test_a_screen_takes_text_and_waits_for_its_vm(site: SimulatedSite, open_page: Open) -> None:
    page, guest = open_console(open_page, site, "screen")
    note = guest.locator(".guest-note")
    expect(guest.get_by_role("application", name="Screen of shop")).to_be_focused()

    guest.get_by_role("button", name="Type text").click()
    text, submit = (
        guest.get_by_role("textbox"),
        guest.get_by_role("button", name="Type", exact=True),
    )
    text.fill("é")
    submit.click()
    expect(guest.get_by_role("alert")).to_contain_text("This keyboard layout has no é")
    text.fill("ls")
    submit.click()
    guest.get_by_role("button", name="Send keys").click()
    guest.get_by_role("menuitem", name="Ctrl-Alt-Del").click()

    ask(site, "/shop/actions/stop", {})
    expect(note).to_contain_text("reconnects when it starts")
    ask(site, "/shop/actions/start", {})
    expect(note).to_have_count(0, timeout=MOVED_MS)

    with page.expect_popup() as opened:
        guest.get_by_role("button", name="New window").click()
    expect(opened.value.get_by_role("application", name="Screen of shop")).to_be_visible()


def test_keyboards_have_the_euro_where_x11_has_it(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/")
    places = {"gb": "Digit4", "de": "KeyE", "fr": "KeyE", "es": "KeyE"}
    for layout, place in places.items():
        assert page.evaluate(KEYS, [layout, "€"]) == [[], [place, "AltRight"]], layout
    assert page.evaluate(KEYS, ["es", "½"]) == [["½"]]


def test_a_console_that_was_closed_for_idleness_opens_when_its_user_is_back(
    site: SimulatedSite, open_page: Open
) -> None:
    page = open_page(site, "/", ignore_https_errors=True)
    sockets: list[WebSocketRoute] = []

    def pass_on(socket: WebSocketRoute) -> None:
        sockets.append(socket)
        socket.connect_to_server()

    page.route_web_socket(re.compile("^wss:"), pass_on)
    page.goto(f"{site.url}/console/term?vm=shop&kind=serial")
    expect(page.locator(".xterm-rows")).to_contain_text("count")
    for _ in range(100):
        if sockets:
            break
        page.wait_for_timeout(100)  # the text may be from the guest's log
    sockets[0].close(code=4408, reason="nothing has happened")
    note = page.locator(".guest-note")
    expect(note).to_contain_text("Press a key to reconnect")
    page.wait_for_timeout(1500)
    assert len(sockets) == 1
    page.mouse.move(200, 200)
    expect(note).to_have_count(0)
    assert len(sockets) == 2
