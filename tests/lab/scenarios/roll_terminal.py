"""Runs `novacron cluster roll` in a process of its own, with commands that wait for the test.

Each ``--run`` and ``--check`` records its start, and exits when the test says so. The test
reboots the node meanwhile, so every stage lasts exactly as long as the test needs it.
"""

from __future__ import annotations

import contextlib
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil
from msgspec import Struct

from shared.records.maintenance import LEASE_S
from tests.lab.layout import LOG_DIR
from tests.lab.link import wait_until
from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.scenarios.router_cluster import RouterCluster
from tests.lab.scenarios.trial import SETTLE_LIMIT_S

RUN, CHECK = "run", "check"
_CTRL_C_HINT = "Press Ctrl-C again"
_COMMAND = """\
echo "$$ $NOVACRON_NODE $NOVACRON_NODE_ADDRESS" >>{directory}/{kind}
until [ -L {directory}/$$ ]; do sleep 0.1; done
exit "$(readlink {directory}/$$)"
"""


class Call(Struct, frozen=True):
    """One start of a command. It exits once ``status_link`` exists."""

    pid: int
    node: str
    address: str
    status_link: Path

    def exit(self, status: int = 0) -> None:
        self.status_link.symlink_to(str(status))

    def is_waiting(self) -> bool:
        with contextlib.suppress(psutil.NoSuchProcess):
            is_alive = psutil.Process(self.pid).status() != psutil.STATUS_ZOMBIE
            return is_alive and not self.status_link.is_symlink()
        return False


class RollTerminal:
    """The terminals of one run, one after the other."""

    def __init__(self, cluster: RouterCluster, directory: Path) -> None:
        self._cluster, self._directory = cluster, directory
        self._log = LOG_DIR / f"terminal-{directory.name}.log"
        self._environ = Novacron(cluster.lab.state()).environ | {"XDG_STATE_HOME": str(directory)}
        self._process: subprocess.Popen[bytes] | None = None

    def close(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            print(self.output())

    def start(self, *options: str, has_check: bool = False) -> None:
        for kind in (RUN, CHECK) if has_check else (RUN,):
            options += (f"--{kind}", _COMMAND.format(directory=self._directory, kind=kind))
        self._spawn("--yes", *options)

    def resume(self, *options: str) -> None:
        """Resume the run, once the last terminal's lease has ended."""
        self._await(lambda: not self.view()["is_attached"], "the lease to end")
        self._spawn("--resume", self.view()["name"], *options)

    def kill(self) -> None:
        """Return once the terminal has died of SIGKILL, and its commands have ended."""
        self._end(signal.SIGKILL)

    def interrupt(self) -> None:
        """Press Ctrl-C twice during a command, which also ends the lease."""
        assert self._process is not None
        hints = self.output().count(_CTRL_C_HINT)
        self._process.send_signal(signal.SIGINT)
        wait_until(lambda: self.output().count(_CTRL_C_HINT) > hints, "the hint on Ctrl-C")
        self._end(signal.SIGINT)

    def _end(self, number: int) -> None:
        assert self._process is not None
        self._process.send_signal(number)
        self._process.wait(SETTLE_LIMIT_S)
        wait_until(lambda: not self._waiting(RUN) + self._waiting(CHECK), "the commands to end")

    def status(self) -> int:
        """Wait for the terminal's end, and return its exit status."""
        assert self._process is not None
        return self._process.wait(SETTLE_LIMIT_S)

    def pass_checks(self) -> None:
        """Let every check succeed, until the terminal ends."""

        def has_ended() -> bool:
            for check in self._waiting(CHECK):
                check.exit()
            return self._process is None or self._process.poll() is not None

        wait_until(has_ended, "the terminal to end", limit_s=SETTLE_LIMIT_S)

    def output(self) -> str:
        return self._log.read_text()

    def calls(self, kind: str = RUN) -> list[Call]:
        """Return all starts of a command so far."""
        record = self._directory / kind
        lines = map(str.split, record.read_text().splitlines() if record.exists() else ())
        return [Call(int(pid), node, at, self._directory / pid) for pid, node, at in lines]

    def next_call(self, kind: str = RUN) -> Call:
        return self.next_calls(1, kind)[0]

    def next_calls(self, count: int, kind: str = RUN) -> list[Call]:
        """Wait until exactly so many commands are running. Raises LabError."""
        process = self._process
        assert process is not None
        wait_until(
            lambda: len(self._waiting(kind)) == count,
            f"--{kind} to start",
            limit_s=2 * SETTLE_LIMIT_S,
            alive=lambda: process.poll() is None,
        )
        return self._waiting(kind)

    def view(self) -> Any:
        """Return the newest run."""
        runs = self._cluster.eventually(
            lambda: self._cluster.call("GET maintenance-runs")["items"], "a maintenance run"
        )
        return max(runs, key=lambda run: int(run["name"].rpartition("-")[2]))

    def stage(self) -> str:
        """Return the stage of the node that has its turn; empty if none has."""
        return next((node["stage"] for node in self.view()["nodes"] if node["stage"]), "")

    def await_stage(self, stage: str) -> None:
        self._await(lambda: self.stage() == stage, f"the stage {stage}")

    def _await(self, holds: Callable[[], bool], what: str) -> None:
        def holds_after_a_pause() -> bool:
            time.sleep(0.1)
            return holds()

        wait_until(holds_after_a_pause, what, limit_s=LEASE_S + SETTLE_LIMIT_S)

    def _waiting(self, kind: str) -> list[Call]:
        return [call for call in self.calls(kind) if call.is_waiting()]

    def _spawn(self, *options: str) -> None:
        assert self._process is None or self._process.poll() is not None
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                # A shell starts background jobs with SIGINT ignored, which children inherit.
                ("env", "--default-signal=INT", *NOVACRON, "cluster", "roll", *options),
                env=self._environ,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
