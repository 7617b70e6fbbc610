"""Runs random users and faults against real nodes, and fails if a guest comes to harm."""

from __future__ import annotations

import argparse
import contextlib
import logging
import os
import random
import signal
import sys
import tempfile
from pathlib import Path

from tests.lab import layout, signals, state
from tests.lab.layout import LabError
from tests.soak import rounds
from tests.soak.cell import soak_cell
from tests.soak.history import Failed, History
from tests.soak.planted import BUGS
from tests.soak.watch import watching
from tests.suite.durations import duration


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev soak", description=__doc__)
    parser.add_argument("--for", dest="duration", type=duration, default="2h", metavar="TIME")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--plant", choices=BUGS, help="add a bug that the run must find")
    parser.add_argument("--hold", action="store_true", help="keep a failed cluster until Ctrl-C")
    options = parser.parse_args()
    # The SDK reports each retry.
    logging.getLogger("novacron_client").setLevel(logging.ERROR)
    signals.raise_when_asked_to_end()
    history = History(sys.stdout)
    history.note(f"seed {options.seed}")
    try:
        _run(history, options)
    except LabError as error:
        history.fail(str(error))
    except signals.Interrupted as interrupted:
        if not history.failure:
            print("interrupted; nothing is left", file=sys.stderr)
            return interrupted.exit_code
    for what, count in sorted(history.counts.items()):
        print(f"{count:6} {what}")
    if history.failure:
        print("\nThe history that led to the failure:", *history.leading_to_failure(), sep="\n")
        print(f"\nSeed {options.seed} has failed. The logs are in {layout.KEPT_LOG_DIR}.")
        return 1
    print(f"\nSeed {options.seed} has passed.")
    return 0


def _run(history: History, options: argparse.Namespace) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        soak_cell(history, BUGS.get(options.plant)) as cell,
        watching(cell, Path(directory)) as watch,
    ):
        player = history.start(lambda: rounds.play(cell, watch, options.seed, options.duration))
        with contextlib.suppress(Failed):
            while player.is_alive():
                history.sleep(0.5)
        if history.failure and options.hold:
            login = "\n".join(state.login_lines(cell.lab.state()))
            history.note(f"held; run `nsenter --net --target {os.getpid()}`, and then:\n{login}")
            signal.pause()


if __name__ == "__main__":
    sys.exit(main())
