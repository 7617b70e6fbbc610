"""Opens pages of the console in Debian's Chromium, logged in, and notes everything that goes wrong.

The browser reaches only the addresses that it is given, and resolves no names.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, BrowserContext, Page, Playwright, Response, sync_playwright

from controlplane.api.auth import COOKIE

ARGUMENTS = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-domain-reliability",
    "--disable-sync",
    "--no-pings",
)
# The same engine without the browser's own windows, which cost more CPU time than a page's test.
HEADLESS_SHELL = "chromium-headless-shell"
THIS_MACHINE = ("127.0.0.1",)
# Resolves when the page has neither changed nor loaded anything for a while; figures that tick do
# not keep it for ever.
SETTLED = """([quiet, limit]) => new Promise(resolve => {
  const done = () => {
    changes.disconnect();
    loads.disconnect();
    clearTimeout(last);
    resolve();
  };
  let timer = setTimeout(done, quiet);
  const last = setTimeout(done, limit);
  const wait = () => {
    clearTimeout(timer);
    timer = setTimeout(done, quiet);
  };
  const changes = new MutationObserver(wait);
  changes.observe(document, { subtree: true, childList: true, characterData: true });
  const loads = new PerformanceObserver(wait);
  loads.observe({ type: "resource" });
})"""


_RUNNING: list[Playwright] = []


@contextmanager
def _playwright() -> Iterator[Playwright]:
    """Start Playwright unless it runs: a thread cannot have two."""
    if _RUNNING:
        yield _RUNNING[0]
        return
    with sync_playwright() as started:
        _RUNNING.append(started)
        try:
            yield started
        finally:
            _RUNNING.clear()


@contextmanager
def chromium(
    *key_pins: str, addresses: Iterable[str] = THIS_MACHINE, package: str = "chromium"
) -> Iterator[Browser]:
    """Start a browser that trusts the keys of these servers, as if a known CA had signed them."""
    program = shutil.which(package)
    assert program is not None, f"install Debian's package {package}"
    reached = "".join(f", EXCLUDE {address}" for address in addresses)
    options = (
        f"--host-resolver-rules=MAP * ~NOTFOUND{reached}",
        f"--ignore-certificate-errors-spki-list={','.join(key_pins)}",
    )
    with _playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=[*ARGUMENTS, *options])
        try:
            yield browser
        finally:
            browser.close()


def log_in(context: BrowserContext, url: str, cookie: str) -> None:
    """Give a browser the cookie of a session."""
    cookies = [
        {
            "name": COOKIE,
            "value": cookie,
            "url": url,
            "secure": True,
            "httpOnly": True,
            "sameSite": "Strict",
        }
    ]
    context.add_cookies(cookies)  # type: ignore[arg-type]


class Faults:
    """Notes errors of a page: what the console prints, exceptions, and refused requests.

    A violation of the security policy is printed, too.
    """

    def __init__(self, page: Page) -> None:
        self._found: list[str] = []
        page.on("console", lambda message: self._note(message.type, message.text))
        page.on("pageerror", lambda error: self._note("error", f"{error.name}: {error.message}"))
        page.on("response", self._look)

    def found(self, *expected: str) -> list[str]:
        """Return all errors but those that contain an expected text."""
        return [each for each in self._found if not any(part in each for part in expected)]

    def _note(self, kind: str, text: str) -> None:
        # The browser's own line about a refused request does not say which one: `_look` does.
        if kind == "error" and not text.startswith("Failed to load resource"):
            self._found.append(text)

    def _look(self, response: Response) -> None:
        if response.status >= 400:
            request = response.request
            self._found.append(f"{response.status} for {request.method} {request.url}")


def settle(page: Page, quiet_ms: int = 250, limit_ms: int = 4000) -> None:
    """Wait until a page stops changing."""
    page.evaluate(SETTLED, [quiet_ms, limit_ms])
