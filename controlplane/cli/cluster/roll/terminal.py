"""Follows a maintenance run and, under its lease, runs its checks and update commands."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
from collections.abc import Mapping

from msgspec import Struct

from controlplane.cli.cluster.roll import supervisor
from controlplane.cli.cluster.roll.saved import ShellCommand
from controlplane.cli.cluster.roll.supervisor import boottime_s
from controlplane.cli.cluster.roll.views import RUNS, progress_of
from controlplane.cli.core.client import ANSWER_TIMEOUT_S, decode, path_of
from controlplane.cli.core.errors import CliError, Detached, Exit
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import printable
from sdk.views.maintenance import MaintenanceRunView, RunNodeView
from shared.records.maintenance import RENEW_S, SUSPEND_AFTER_S

POLL_S = 0.5
CHECK_PAUSE_S = 5.0
# As of timeout(1), and of a shell that cannot start a command.
TIMED_OUT, NOT_STARTED = 124, 126
_CHECK_STAGES = ("checking", "ready", "verifying")
_REFUSED = (Exit.CONFLICT, Exit.NOT_FOUND)


class _Task(Struct):
    """The command or the check of one node in one ``turn``: a stage, and when that began."""

    turn: object
    began_s: float
    process: subprocess.Popen[bytes] | None = None
    status: int | None = None
    again_s: float = 0.0
    is_update: bool = False
    is_reported: bool = False

    def permit(self, until_s: float) -> None:
        if self.process is not None and self.process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):
                self.process.stdin.write(f"{until_s}\n".encode())

    def end(self) -> None:
        """Return once the process and its command have ended."""
        if self.process is not None:
            self.process.communicate()
            self.process = None

    def poll(self) -> None:
        if self.process is not None and (status := self.process.poll()) is not None:
            self.status = status if status >= 0 else 128 - status
            self.end()


class RunTerminal:
    """``commands`` has ``run`` and ``check``, if any. The lease was taken after ``leased_s``."""

    def __init__(
        self,
        invocation: Invocation,
        run: MaintenanceRunView,
        terminal_id: str,
        commands: Mapping[str, ShellCommand],
        leased_s: float,
    ) -> None:
        self._invocation, self._run = invocation, run
        self._id, self._commands = terminal_id, commands
        self._leased_s, self._must_renew = leased_s, False
        self._tasks: dict[str, _Task] = {}
        self._told: dict[str, str] = {}
        self._is_leaving = False

    def follow(self) -> MaintenanceRunView:
        """Return the run once only a person can advance it.

        Raises Detached after Ctrl-C, and the API's error if this terminal has lost the run.
        """
        name = self._run.name
        before = signal.signal(signal.SIGINT, self._leave)
        try:
            self._until_over()
        except KeyboardInterrupt:
            self._is_leaving = True
        finally:
            signal.signal(signal.SIGINT, before)
            for node_id in [*self._tasks]:
                self._end(node_id)
        if self._commands:
            with contextlib.suppress(CliError):  # Then the lease expires.
                self._send("renew", ends=True)
        if self._is_leaving and not _is_over(self._run):
            waits = "waits for a terminal; an evacuated node stays empty"
            raise Detached(
                f"{name} {waits if self._commands else 'goes on'}",
                f"novacron cluster roll --resume {name}",
                f"novacron cluster roll --cancel {name}",
            )
        return self._run

    def _leave(self, *_: object) -> None:
        """An exception could arrive between the start of a command and its record."""
        if self._is_leaving or not any(task.is_update for task in self._tasks.values()):
            raise KeyboardInterrupt
        self._is_leaving = True

    def _until_over(self) -> None:
        while not _is_over(self._run):
            self._invocation.terminal.sleep(POLL_S)
            if self._is_leaving:
                if not any(t.process or t.status is not None for t in self._updates()):
                    return
                ask = "Press Ctrl-C again to end them, which can leave a node half updated"
                self._tell("Ctrl-C", f"leaving once the running commands have finished. {ask}")
            try:
                self._refresh()
                self._act()
            except CliError as error:
                code = error.exit_with()
                # A login can be renewed, and that is better than to end a package manager.
                if code in _REFUSED or (code in (Exit.AUTH, Exit.USAGE) and not self._updates()):
                    raise
                self._tell("", f"{error}; retrying")
                if self._updates() and boottime_s() > self._leased_s + SUSPEND_AFTER_S:
                    self._tell("lease", "not renewed, so the commands are suspended until it is")
            else:
                if self._told.pop("", None):
                    self._told.pop("lease", None)
                    self._say("connected again")

    def _updates(self) -> list[_Task]:
        return [task for task in self._tasks.values() if task.is_update and not task.is_reported]

    def _send(self, action: str = "", **body: object) -> MaintenanceRunView:
        """Make one attempt, since the lease must be renewed between attempts."""
        client = self._invocation.client
        with client.cli_errors():
            answer = client.transport.request(
                "POST" if action else "GET",
                path_of(RUNS, self._run.id, *(("actions", action) if action else ())),
                body={"terminal": self._id, **body} if action else None,
                base="",
                # A replica that has lost its power must leave time to renew at another.
                extra_timeout_s=-ANSWER_TIMEOUT_S * 2 / 3,
                attempts=1,
            )
        return decode(answer.body, MaintenanceRunView)

    def _refresh(self) -> None:
        asked_s = boottime_s()
        is_due = self._must_renew or asked_s >= self._leased_s + RENEW_S
        renews = bool(self._commands) and (is_due or not self._run.is_attached)
        self._run = self._send("renew" if renews else "")
        turns = {node.node: (node.stage, node.stage_since) for node in self._run.nodes}
        for node_id in [key for key, task in self._tasks.items() if task.turn != turns.get(key)]:
            self._end(node_id)
        if renews:
            self._leased_s, self._must_renew = asked_s, False
            for task in self._tasks.values():
                task.permit(asked_s + SUSPEND_AFTER_S)
        for node in self._run.nodes:
            if node.outcome != "pending" or node.name in self._told:
                self._tell(node.name, progress_of(self._run, node))

    def _end(self, node_id: str) -> None:
        task = self._tasks.pop(node_id)
        task.poll()
        is_cut = task.is_update and task.process is not None
        task.end()
        if is_cut:
            name = next((node.name for node in self._run.nodes if node.node == node_id), node_id)
            self._say(f"{name}: ended its command; what that has started on the node may go on")

    def _act(self) -> None:
        for node in self._run.nodes:
            is_update = node.stage == "updating" and "run" in self._commands
            is_check = node.stage in _CHECK_STAGES and "check" in self._commands
            is_due = node.command == "not_started" and self._run.state == "running"
            if node.node not in self._tasks and ((is_update and is_due) or is_check):
                turn = node.stage, node.stage_since
                self._tasks[node.node] = _Task(turn, boottime_s(), is_update=is_update)
            if (task := self._tasks.get(node.node)) is not None and not task.is_reported:
                task.poll()
                (self._update if is_update else self._check)(node, task)

    def _update(self, node: RunNodeView, task: _Task) -> None:
        if task.status is not None:
            task.is_reported = self._report(node, "command_ended", task.status)
        elif task.process is None and not self._is_leaving and self._report(node, "command_starts"):
            self._start(node, task, self._commands["run"])

    def _check(self, node: RunNodeView, task: _Task) -> None:
        now_s = boottime_s()
        if task.status == 0:
            task.status = None  # If the report fails, the check is repeated: its result ages.
            task.is_reported = self._report(node, "check_passed")
        elif now_s > task.began_s + self._run.options.healthy_within_s:
            task.end()
            task.is_reported = self._report(node, "check_failed", task.status or TIMED_OUT)
        elif task.process is not None:
            task.again_s = now_s + CHECK_PAUSE_S
        elif now_s >= task.again_s and not self._is_leaving:
            if task.status is not None:
                self._tell(f"{node.name} --check", f"exit status {task.status}; repeating it")
            task.again_s = now_s + CHECK_PAUSE_S
            self._start(node, task, self._commands["check"])

    def _report(self, node: RunNodeView, report: str, status: int = 0) -> bool:
        """Return whether it was taken. The next renewal tells if a refusal means a lost run."""
        try:
            stage = node.stage if report.startswith("check") else None
            self._send("report", node=node.node, report=report, stage=stage, exit_status=status)
        except CliError as error:
            if error.exit_with() not in _REFUSED:
                raise
            self._must_renew = True
            return False
        return True

    def _start(self, node: RunNodeView, task: _Task, command: ShellCommand) -> None:
        prefix = f"{node.name}| " if self._run.options.at_once > 1 else ""
        variables = {"NOVACRON_NODE": node.name, "NOVACRON_NODE_ADDRESS": node.address}
        try:
            task.process = subprocess.Popen(
                (sys.executable, "-I", "-S", supervisor.__file__, command.text, prefix),
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                bufsize=0,
                cwd=command.directory,
                env={**self._invocation.environ, **variables},
                start_new_session=True,
            )
        except (OSError, ValueError) as error:
            self._say(f"{node.name}: cannot start the command: {error}")
            task.status = NOT_STARTED
        task.permit(self._leased_s + SUSPEND_AFTER_S)

    def _tell(self, subject: str, text: str) -> None:
        """Say what is new about a subject."""
        if self._told.get(subject) != text:
            self._told[subject] = text
            self._say(f"{subject}: {text}" if subject else text)

    def _say(self, text: str) -> None:
        terminal = self._invocation.terminal
        with contextlib.suppress(OSError):  # Ctrl-C also ends a reader such as tee.
            terminal.tell(printable(f"{terminal.now().astimezone():%H:%M:%S} {text}"))


def _is_over(run: MaintenanceRunView) -> bool:
    return run.state != "running" and all(node.stage in (None, "failed") for node in run.nodes)
