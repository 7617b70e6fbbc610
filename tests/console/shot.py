"""Writes a picture of one page of the console: `python -m tests.console.shot /vms vms.png`.

`--click`, `--type` and `--press` happen first, in the given order. Errors of the page are printed.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any

from playwright.sync_api import Error, Page

from shared.records.identity import Role
from tests.console.browser import Faults, chromium, log_in, settle
from tests.console.samples.webhooks import fill_with_receivers
from tests.console.served_world import ServedWorld, served_world
from tests.console.simulated_site import SimulatedSite, prepare_imports, simulated_site

FIND_MS = 3000
# Charts load their library after their figures.
QUIET_MS = 600
# What a user may be in the whole cluster.
ROLES = (Role.VIEWER, Role.OPERATOR, Role.CLUSTER_ADMIN)


class _Step(argparse.Action):
    """Keeps steps of all kinds in one list, in their order."""

    def __call__(self, parser: Any, namespace: Any, value: Any, option: str | None = None) -> None:
        assert option is not None, "no step is a positional argument"
        namespace.steps = [*namespace.steps, (option.removeprefix("--"), value)]


def main(words: Sequence[str]) -> int:
    arguments = _arguments(words)
    with _site(arguments) as served, chromium(served.key_pin) as browser:
        if isinstance(served, SimulatedSite):
            prepare_imports(served)
        context = browser.new_context(
            viewport={"width": arguments.width, "height": arguments.height},
            color_scheme="dark" if arguments.dark else "light",
        )
        if arguments.role == "root":
            log_in(context, served.url, served.admin_cookie())
        elif arguments.role and isinstance(served, ServedWorld):
            log_in(context, served.url, served.user_cookie("ada", Role(arguments.role)))
        page = context.new_page()
        page.set_default_timeout(FIND_MS)
        faults = Faults(page)
        page.goto(served.url + arguments.path)
        settle(page, QUIET_MS)
        failed = _walk(page, arguments.steps)
        page.screenshot(path=arguments.file, full_page=arguments.full)
        found = [*failed, *faults.found()]
    for line in found:
        print(f"error: {line}")
    print(f"{arguments.file}: {page.url.removeprefix(served.url)}")
    return 1 if found else 0


def _site(arguments: argparse.Namespace) -> AbstractContextManager[ServedWorld | SimulatedSite]:
    if arguments.simulated:
        return simulated_site()
    return served_world(partial(fill_with_receivers, vms=arguments.vms, nodes=arguments.nodes))


def _walk(page: Page, steps: list[tuple[str, str]]) -> list[str]:
    """Take the steps; return the failure of one, after which no other is taken."""
    for kind, value in steps:
        try:
            if kind == "click":
                page.locator(value).first.click()
            elif kind == "wait":
                page.wait_for_timeout(1000 * float(value))
            elif kind == "type":
                page.keyboard.type(value)
            else:
                page.keyboard.press(value)
        except Error as error:
            return [f"--{kind} {value!r}: {error.message}"]
        settle(page, QUIET_MS)
    return []


def _arguments(words: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.console.shot", description=__doc__)
    parser.add_argument("path", metavar="URL-PATH", help="the page, such as /vms?q=node:n1")
    parser.add_argument("file", type=Path, metavar="FILE.png")
    parser.add_argument("--width", type=int, default=1280)
    parser.add_argument("--height", type=int, default=800)
    parser.add_argument("--full", action="store_true", help="all of the page, not the window")
    parser.add_argument("--dark", action="store_true")
    parser.add_argument("--vms", type=int, default=60)
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--simulated", action="store_true", help="a real replica, where VMs start")
    roles = ("root", *(role.value for role in ROLES), "")
    parser.add_argument(
        "--role", choices=roles, default="root", help="the user's; empty: not logged in"
    )
    steps = parser.add_argument_group("steps, repeatable, in order")
    steps.add_argument("--click", action=_Step, dest="steps", default=[], metavar="SELECTOR")
    steps.add_argument("--type", action=_Step, dest="steps", default=[], metavar="TEXT")
    steps.add_argument("--press", action=_Step, dest="steps", default=[], metavar="KEY")
    steps.add_argument("--wait", action=_Step, dest="steps", default=[], metavar="SECONDS")
    arguments = parser.parse_args(words)
    if arguments.simulated and arguments.role not in ("", "root"):
        parser.error("--simulated has no users with roles")
    return arguments


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
