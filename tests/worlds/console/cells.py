"""Opens the console of a simulated cluster, such as a cell of a federation."""

from __future__ import annotations

import ssl
from urllib.parse import urlsplit

from tests.console.browser import Faults
from tests.console.served_world import pin

WAIT_MS = 30_000


def key_pin(admin):
    url = urlsplit(admin.environ["NOVACRON_ENDPOINT"])
    return pin(ssl.get_server_certificate((url.hostname, url.port)).encode())


def open_console(browser, admin, path, proof):
    page = browser.new_context().new_page()
    page.set_default_timeout(WAIT_MS)
    url = admin.environ["NOVACRON_ENDPOINT"]
    page.goto(f"{url}/healthz")
    session = page.context.request.post(
        f"{url}/api/v1/sessions",
        data=proof | {"browser": True},
        headers={"Origin": url, "X-Novacron-Console": "1"},
        ignore_https_errors=True,
    )
    assert session.ok, session.text()
    faults = Faults(page)
    page.goto(url + path)
    return page, faults
