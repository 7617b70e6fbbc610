"""Serves the console over a sample cell until Ctrl-C: `python -m tests.console.serve`.

Changed files of the console are served at the next load of a page. With ``--simulated`` it is a
real replica with simulated nodes, in which VMs come, move and go.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import threading
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from controlplane.api.console_pages import ConsolePages
from controlplane.console import files
from tests.console.samples.webhooks import fill_with_receivers
from tests.console.served_world import ServedWorld, served_world
from tests.console.simulated_site import keep_moving, prepare_imports, simulated_site

STATIC = Path(files.__file__).parent / "static"
POLL_S = 0.3


def main(words: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.console.serve", description=__doc__)
    parser.add_argument("--vms", type=int, default=200)
    parser.add_argument("--nodes", type=int, default=8)
    parser.add_argument("--simulated", action="store_true")
    arguments = parser.parse_args(words)
    with contextlib.suppress(KeyboardInterrupt):
        if arguments.simulated:
            with simulated_site() as site:
                prepare_imports(site)
                _announce(site.url, site.token)
                keep_moving(site, threading.Event())
        else:
            with served_world(
                partial(fill_with_receivers, vms=arguments.vms, nodes=arguments.nodes)
            ) as served:
                _announce(served.url, served.world.token)
                _follow(served)
    return 0


def _announce(url: str, token: str) -> None:
    print(f"{url}  until Ctrl-C; log in with this token:\n{token}", flush=True)


def _follow(served: ServedWorld) -> None:
    """Serve changed files, for as long as the process lives."""
    seen = _state()
    while True:
        time.sleep(POLL_S)
        if seen != (seen := _state()):
            pages: ConsolePages = served.app.state.console
            pages.files = files.read_files()


def _state() -> set[tuple[str, int]]:
    return {(str(path), path.stat().st_mtime_ns) for path in STATIC.rglob("*") if path.is_file()}


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
