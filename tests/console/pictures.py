"""Makes the pictures in the documentation: `python -m tests.console pictures`."""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path
from typing import Any

from tests.console.browser import chromium, log_in, settle
from tests.console.samples.ledger import fill_with_past
from tests.console.samples.webhooks import add_webhooks
from tests.console.served_world import served_world
from tests.source_tree import ROOT

WINDOW: Any = {"width": 1280, "height": 720}
# Each picture: its page, and what is clicked there first.
PICTURES: dict[str, tuple[str, ...]] = {
    "vms": ("/vms",),
    "vm": ("/vms/web-2",),
    "create": ("/vms", "button:has-text('Create VM')"),
    "drain": ("/nodes/n2", "button:has-text('Drain')"),
    "silent-node": ("/nodes/n3",),
    "overview": ("/",),
    "backups": ("/backups",),
    "forecast": ("/forecast",),
    "costs": ("/costs",),
    # The last one, since its receivers add findings to the overview.
    "webhooks": ("/webhooks",),
}


def main(_: list[str]) -> int:
    folder = ROOT / "docs" / "images"
    folder.mkdir(exist_ok=True)
    with (
        served_world(partial(fill_with_past, vms=60, nodes=4)) as served,
        chromium(served.key_pin) as browser,
        tempfile.TemporaryDirectory() as scratch,
    ):
        context = browser.new_context(viewport=WINDOW, color_scheme="light")
        log_in(context, served.url, served.admin_cookie())
        page = context.new_page()
        for name, (path, *clicks) in PICTURES.items():
            if name == "webhooks":
                served.call(add_webhooks, served.world)
            page.goto(served.url + path)
            settle(page, 700)
            for selector in clicks:
                page.locator(selector).first.click()
                settle(page, 700)
            page.wait_for_selector(".chart-frame:empty", state="detached")
            settle(page, 700)
            file = Path(scratch) / f"{name}.png"
            page.screenshot(path=file)
            (folder / f"console-{name}.png").write_bytes(file.read_bytes())
            print(f"docs/images/console-{name}.png")
    return 0
