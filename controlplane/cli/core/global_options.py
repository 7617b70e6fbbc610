"""Gives every command the options that all of them take, and refuses a repeated option.

A command needs no code for this. One that declares no ``--output`` prints sentences; with
``-o json`` those go to stderr, and stdout gets the API's responses to the command's changes.
"""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import click
import msgspec

from controlplane.cli.core.client import decode
from controlplane.cli.core.invocation import (
    OUTPUT_HELP,
    Invocation,
    choose_all_cells,
    choose_all_tenants,
    choose_cell,
    choose_context,
    choose_tenant,
)
from controlplane.cli.core.output import Format, Output
from sdk.transport import ALL_CELLS

# These commands never call the API, and take no --output.
LOCAL = frozenset(
    {"up", "demo", "init", "completion", "version", "context rm", "context use", "cluster restore"}
    | {"terraform install", "terraform provider", "kubernetes manifests"}
)
# The output of these commands is a file, a log or a console, whatever the format.
RAW_OUTPUT = frozenset(
    {"api", "audit export", "backup get", "cluster backup", "cost export", "graphql"}
    | {"vm console", "vm logs", "vm screenshot", "kubernetes check", "kubernetes run"}
)
# These commands show all cells with --all-cells.
GLOBAL_LISTS = frozenset({"vm ls", "node ls", "alert ls", "op ls", "events", "status"})
# The hub chooses the cell.
GLOBAL_CREATIONS = frozenset({"vm create"})

# Hidden: `novacron --help` explains them once.
_SCOPE_OPTIONS = (
    click.Option(["--context"], hidden=True, expose_value=False, callback=choose_context),
    click.Option(["--cell", "in_cell"], hidden=True, expose_value=False, callback=choose_cell),
    click.Option(["--tenant", "scope"], hidden=True, expose_value=False, callback=choose_tenant),
    click.Option(
        ["--all-cells", "every_cell"],
        is_flag=True,
        hidden=True,
        expose_value=False,
        callback=choose_all_cells,
    ),
    click.Option(
        ["--all-tenants"],
        is_flag=True,
        hidden=True,
        expose_value=False,
        callback=choose_all_tenants,
    ),
)
_FORMATS = click.Choice([form.value for form in Format])
_OUTPUT = click.Option(["-o", "--output", "form"], type=_FORMATS, help=OUTPUT_HELP)
_ERROR_OUTPUT = click.Option(
    ["-o", "--output", "form"],
    type=_FORMATS,
    expose_value=False,
    help="With json, print errors as JSON; other output is unchanged.",
)


def add_global_options(command: click.Command, path: str) -> None:
    """Add the options that a command lacks; may be repeated."""
    declared = {name for parameter in command.params for name in parameter.opts}
    command.params += [option for option in _SCOPE_OPTIONS if declared.isdisjoint(option.opts)]
    if command.callback is not None and "--context" not in declared:
        command.callback = _with_all_cells(command.callback, path)
    if "--output" in declared or path in LOCAL:
        return
    if path in RAW_OUTPUT:
        command.params.append(_ERROR_OUTPUT)
        return
    assert command.callback is not None, "a command has a function"
    command.params.append(_OUTPUT)
    command.callback = _with_output(command.callback)


def refuse_repeats(context: click.Context, given: Sequence[click.Parameter]) -> None:
    """Raise UsageError for a repeated option that takes one value: click would keep the last."""
    options = [option for option in given if isinstance(option, click.Option)]
    counts = Counter(option.name for option in options if not _may_repeat(option))
    errors = []
    for name in (name for name, count in counts.items() if count > 1):
        same = [option for option in options if option.name == name]
        words = (word for option in same for word in (option.opts[-1], *option.secondary_opts))
        spelled = "/".join(dict.fromkeys(words))
        errors.append(f"{spelled} is given {counts[name]} times, but takes only one value")
    if errors:
        raise click.UsageError("; ".join(errors), context)


def _may_repeat(option: click.Option) -> bool:
    return option.multiple or option.count or (option.is_bool_flag and not option.secondary_opts)


def _with_all_cells(callback: Callable[..., Any], path: str) -> Callable[..., Any]:
    @functools.wraps(callback)
    def run(**arguments: Any) -> Any:
        context = click.get_current_context()
        invocation: Invocation = context.obj
        if (invocation.cell if path in LOCAL else invocation.chosen_cell) == ALL_CELLS:
            from controlplane.cli.core.all_cells import cell_of_vms

            invocation.work_in("")
            invocation.every_cell = path in GLOBAL_LISTS or path in GLOBAL_CREATIONS
            if not invocation.every_cell:
                invocation.work_in(cell_of_vms(context, invocation, arguments))
        return callback(**arguments)

    return run


def _with_output(callback: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(callback)
    def run(form: str | None, **arguments: Any) -> Any:
        context = click.get_current_context()
        invocation: Invocation = context.obj
        output = invocation.output(form)
        if output.form is Format.TABLE:
            return callback(**arguments)
        as_list = any(
            isinstance(parameter, click.Argument)
            and parameter.nargs == -1
            and (parameter.required or "labels" in arguments)  # --label can replace the names
            and len(arguments[parameter.name]) > 1
            for parameter in context.command.params
        )
        has_succeeded = False
        try:
            with invocation.terminal.printing_to_stderr():
                status = callback(**arguments)
            has_succeeded = True
            return status
        finally:
            if has_succeeded or as_list:
                _print_results(output, invocation.results(), as_list=as_list)

    return run


class _Named(msgspec.Struct, frozen=True):
    id: str = ""
    name: str = ""


def _print_results(output: Output, bodies: Sequence[bytes], *, as_list: bool) -> None:
    if output.form is Format.NAME:
        objects = [decode(body, _Named) for body in bodies]
        output.names([named.name or named.id for named in objects if named.name or named.id])
    elif as_list or len(bodies) > 1:
        output.json(msgspec.json.encode({"items": [msgspec.Raw(body) for body in bodies]}))
    elif bodies:
        output.json(bodies[0])
