"""Starts, resumes, cancels and shows rolling updates."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, time, timedelta
from pathlib import Path
from typing import Any

import click
import msgspec

from controlplane.cli.cluster.roll import saved
from controlplane.cli.cluster.roll.saved import ShellCommand
from controlplane.cli.cluster.roll.supervisor import boottime_s
from controlplane.cli.cluster.roll.terminal import RunTerminal
from controlplane.cli.cluster.roll.views import (
    RUNS,
    progress_of,
    run_fields,
    run_table,
    show_plan,
    updated_of,
)
from controlplane.cli.core.changes import given, naming_fields
from controlplane.cli.core.client import Query, Response, path_of
from controlplane.cli.core.dry_run import DRY_RUN
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.invocation import DateOption, Invocation, confirm
from controlplane.cli.core.listing import show_list, show_one
from controlplane.cli.core.output import Format, Output, printable
from sdk.views.maintenance import MaintenanceRunView

Options = dict[str, Any]
Commands = Mapping[str, ShellCommand]
# The options that each mode takes. Without a mode, all others start a run.
_MODES = {
    "resume": {"run", "check", "until", "repeat", "accept", "yes", "no_wait"},
    "cancel": {"yes"},
    "show": set(),
    "list": set(),
}
_FIELDS = (
    *("nodes", "all", "needs_reboot", "at_once", "stop_pinned", "stop_local"),
    *("auto_converge", "max_downtime_ms"),
)
_QUESTION = "Repeat the command, or accept the update as complete? (repeat, accept, quit)"
_PLACES = {"nodes": "NODE", "labels": "--label"}
_PLACES |= {"healthy_within_s": "--healthy-within", "deadline_s": "--deadline"}


def carry_out(invocation: Invocation, output: Output, options: Options) -> None:
    """``options`` are those that were given."""
    mode = _mode_of(options)
    if mode == "list":
        now = invocation.terminal.now()
        show_list(invocation, output, RUNS, (), MaintenanceRunView, lambda r: run_table(r, now))
    elif mode == "show":
        show_one(invocation, output, path_of(RUNS, options[mode]), MaintenanceRunView, run_fields)
    elif mode == "cancel":
        answer = invocation.client.post(path_of(RUNS, options[mode], "actions", "cancel"))
        run = answer.decode(MaintenanceRunView)
        _forget(invocation, run)
        rest = f"; its nodes return when they are ready: novacron cluster roll --show {run.name}"
        _print(output, run, f"{run.name} cancelled{rest * run.is_active}", answer.body)
    else:
        (_resume if mode else _start)(invocation, output, options)


def _mode_of(options: Options) -> str:
    """Raises UsageError with every fault."""
    mode = next((name for name in _MODES if name in options), "")
    others = options.keys() - {mode, *_MODES[mode]} if mode else {*options} & {"repeat", "accept"}
    why = f"cannot be combined with --{mode}" if mode else "requires --resume"
    faults = [f"{_option(name)} {why}" for name in sorted(others)]
    faults += [
        f"--{name} is empty"
        for name in ("run", "check", "until", "resume", "cancel", "show")
        if not options.get(name, "-").strip()
    ]
    if not mode and ("all" in options) == ("nodes" in options or "label" in options):
        faults.append("specify either NODE... or --label, or --all")
    if len(dict(labels := options.get("label", ()))) < len({*labels}):
        faults.append("--label has two values for one key, which no node can match")
    if "run" not in options and "no_reboot" in options and not mode:
        faults.append("--no-reboot requires --run")
    if faults:
        raise click.UsageError("; ".join(faults))
    return mode


def _option(name: str) -> str:
    return "NODE" if name == "nodes" else f"--{name.replace('_', '-')}"


def next_time(text: str, now: datetime) -> str:
    """Return the next local ``HH:MM``, or else a date. Raises BadParameter."""
    try:
        at = time.fromisoformat(text.zfill(5) if ":" in text else "")
    except ValueError:
        try:
            return DateOption().convert(text, None, None)
        except click.BadParameter:
            why = f"{text!r} is not a time; write 05:00 or '2030-01-31 05:00'"
            raise click.BadParameter(why, param_hint="--until") from None
    today = now.astimezone(at.tzinfo).date()
    # Each day has its own offset.
    times = (datetime.combine(today + timedelta(days), at).astimezone() for days in range(3))
    return next(moment for moment in times if moment > now).isoformat()


def _commands(options: Options, earlier: Commands) -> Commands:
    named: list[str] = [name for name in ("run", "check") if name in options]
    commands = {**earlier, **{name: ShellCommand(options[name], str(Path.cwd())) for name in named}}
    if commands and "no_wait" in options:
        raise click.UsageError("--no-wait is impossible: --run and --check run in this terminal")
    return commands


def _start(invocation: Invocation, output: Output, options: Options) -> None:
    commands, until = _commands(options, {}), options.get("until")
    body = given(
        **{field: options.get(field) for field in _FIELDS},
        labels=dict(options.get("label", ())),
        has_command="run" in commands,
        has_check="check" in commands,
        terminal=secrets.token_hex(16) if commands else None,
        reboots="no_reboot" not in options,
        until=until and next_time(until, invocation.terminal.now()),
        healthy_within_s=options.get("healthy_within"),
        deadline_s=options.get("deadline"),
    )
    if "dry_run" in options:
        show_plan(output, _post(invocation, path_of(RUNS), body, DRY_RUN))
        return
    if "yes" not in options:
        plan = _post(invocation, path_of(RUNS), body, DRY_RUN)
        with invocation.terminal.printing_to_stderr():
            show_plan(Output(invocation.terminal, Format.TABLE), plan, lists_moves=False)
        confirm(invocation, "Evacuate and update these nodes?", yes=False)
    _attach(invocation, output, path_of(RUNS), body, commands, waits="no_wait" not in options)


def _resume(invocation: Invocation, output: Output, options: Options) -> None:
    run = invocation.client.get_as(MaintenanceRunView, path_of(RUNS, options["resume"]))
    earlier = saved.load(saved.saved_path(invocation.environ, run.id))
    commands, now = _commands(options, earlier), invocation.terminal.now()
    until = run.options.until if run.options.until and run.options.until > now else None
    body = given(
        terminal=secrets.token_hex(16) if commands else None,
        until=next_time(options["until"], now) if "until" in options else until,
        repeat=[*options.get("repeat", ())],
        accept=[*options.get("accept", ())],
    )
    # Otherwise the API refuses, and says why.
    if run.state in ("running", "stopped") and not run.is_attached:
        _check_commands(run, commands)
        for name in sorted(commands.keys() - options.keys()):
            for line in f"using the earlier --{name} {commands[name].text}".splitlines():
                invocation.terminal.tell(printable(line))
        _settle_doubts(invocation, run, body, asks="yes" not in options)
    path = path_of(RUNS, run.id, "actions", "resume")
    _attach(invocation, output, path, body, commands, waits="no_wait" not in options)


def _check_commands(run: MaintenanceRunView, commands: Commands) -> None:
    faults = [
        f"{run.name} needs --{name} again, since this machine does not have its text"
        if is_needed
        else f"{run.name} was started without --{name}"
        for name, is_needed in (("run", run.options.has_command), ("check", run.options.has_check))
        if is_needed != (name in commands)
    ]
    if faults:
        raise click.UsageError("; ".join(faults))


def _settle_doubts(
    invocation: Invocation, run: MaintenanceRunView, body: Options, *, asks: bool
) -> None:
    """Add each node whose command has failed, or may be running, to ``repeat`` or ``accept``."""
    answered = {*body["repeat"], *body["accept"]}
    nodes = [n for n in run.nodes if n.is_in_doubt and answered.isdisjoint((n.name, n.node))]
    if nodes and not (asks and invocation.terminal.stdin_is_tty):
        raise click.UsageError(
            f"the command has failed, or may still be running, on "
            f"{', '.join(node.name for node in nodes)}. Check that, then add --repeat NODE to run "
            "it again, or --accept NODE if the update is complete"
        )
    for node in nodes:
        what = "has failed" if node.command == "failed" else "was started, and may still be running"
        invocation.terminal.tell(f"The command {what} on {node.name}. Check the node first.")
        choice = ""
        while choice not in ("repeat", "accept"):
            choice = invocation.terminal.ask(_QUESTION).strip().lower()
            if choice == "quit":
                raise click.Abort
        body[choice].append(node.node)


def _post(invocation: Invocation, path: str, body: Options, query: Query = ()) -> Response:
    try:
        with naming_fields(body, **_PLACES):
            return invocation.client.post(path, body, query)
    except ApiProblem as error:
        if error.problem.code == "state_conflict":  # Its reasons are about nodes, not options.
            error.places = {"": "cluster"}
        raise


def _attach(
    invocation: Invocation,
    output: Output,
    path: str,
    body: Options,
    commands: Commands,
    *,
    waits: bool,
) -> None:
    """Start or resume a run, and follow it. Raises CliError unless it succeeds."""
    leased_s = boottime_s()
    answer = _post(invocation, path, body)
    run = answer.decode(MaintenanceRunView)
    if not waits:
        _print(output, run, run.name, answer.body)
        return
    try:
        if commands:
            saved.save(saved.saved_path(invocation.environ, run.id), commands)
    except OSError as error:
        invocation.terminal.tell(f"warning: --resume will need the commands again: {error}")
    until = run.options.until and f"; no node begins after {run.options.until.astimezone():%F %R}"
    invocation.terminal.tell(f"{run.name} is running{until or ''}")
    run = RunTerminal(invocation, run, body.get("terminal", ""), commands, leased_s).follow()
    _forget(invocation, run)
    summary = f"{run.name} {run.state}: {updated_of(run)} nodes updated"
    if run.state == "succeeded":
        notable = (n for n in run.nodes if n.outcome != "updated" or n.summary)
        left = [f"  {n.name}: {progress_of(run, n)}" for n in notable]
        summary = "\n".join(map(printable, filter(None, (summary, *left, run.advice))))
    _print(output, run, summary, msgspec.json.encode(run))
    if run.state != "succeeded":
        hint = f"novacron cluster roll --resume {run.name}" if run.state == "stopped" else ""
        raise CliError(f"{run.name} is {run.state}: {run.reason}", hint)


def _forget(invocation: Invocation, run: MaintenanceRunView) -> None:
    if run.state in ("succeeded", "cancelled"):
        with suppress(OSError):
            saved.saved_path(invocation.environ, run.id).unlink()


def _print(output: Output, run: MaintenanceRunView, text: str, body: bytes) -> None:
    if output.form is Format.JSON:
        output.json(body)
    else:
        output.line(run.name if output.form is Format.NAME else text)
