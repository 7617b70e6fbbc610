"""Holds the environment, terminal and API client of one `novacron` run, and shared options.

Commands receive an ``Invocation`` and use no globals. The connection is opened when a command
first needs it, so that `--help` and `init` work without one.
"""

from __future__ import annotations

import math
import random
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from typing import Any, TypeVar

import click
import msgspec

from controlplane.cli.core.client import Client
from controlplane.cli.core.context import (
    EVERY_TENANT,
    ClientContext,
    chosen_name,
    config_path,
    effective_context,
    load_config,
)
from controlplane.cli.core.errors import ApiProblem, CliError, Several, from_sdk
from controlplane.cli.core.output import Format, Output
from controlplane.cli.core.renewed_login import RenewedLogin
from controlplane.cli.core.terminal import Terminal
from sdk.errors import ClientError, lacks_route
from sdk.transport import ALL_CELLS, Transport, new_traceparent
from shared.errors import NotFound
from shared.version import VERSION, release_of

DEFAULT_INTERVAL_S = 2.0
OUTPUT_HELP = "Output format; json prints the API response."
_DURATIONS_S = {"s": 1, "m": 60, "h": 3600, "d": 86400}
DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")

Function = TypeVar("Function", bound=Callable[..., Any])


class Invocation:
    """Holds the state of one run of the command.

    ``tenant`` is that of the command line; ``every_tenant``: lists show the objects of all tenants.
    ``cell`` is that of the command line, too: a cell's name, or ``*`` for all.
    ``every_cell``: the hub serves the command for all cells.
    ``result`` replaces the API's responses in the JSON of a command without its own ``--output``.
    """

    def __init__(self, environ: Mapping[str, str], terminal: Terminal, rng: random.Random) -> None:
        self.environ = environ
        self.terminal = terminal
        self.rng = rng
        self.context_name: str | None = None
        self.tenant: str | None = None
        self.cell: str | None = None
        self.every_tenant = False
        self.every_cell = False
        self.error_format = environ.get("NOVACRON_OUTPUT")
        self.result: object = None
        self.traceparent = new_traceparent()
        self._client: Client | None = None

    @property
    def client(self) -> Client:
        if self._client is None:
            tenant = EVERY_TENANT if self.every_tenant else self.tenant
            context = effective_context(self.environ, self.context_name, tenant)
            self._client = self.client_of(context)
            self._client.transport.cell = self.chosen_cell
        return self._client

    @property
    def chosen_cell(self) -> str:
        """The cell of the command line or the environment; empty for the login's own."""
        return self.environ.get("NOVACRON_CELL", "") if self.cell is None else self.cell

    @property
    def transport(self) -> Transport:
        """The SDK's transport for the current login."""
        return self.client.transport

    def explain(self, error: ClientError) -> CliError:
        """Return an error of the SDK as the CLI reports it."""
        explained = from_sdk(error) if self._client is None else self._client.explain(error)
        self.add_tenant_hint(explained)
        return explained

    def show_every_tenant(self) -> None:
        """Go on as with ``--all-tenants``."""
        self.close()
        self._client, self.every_tenant = None, True

    def show_own_tenant(self) -> None:
        """Go on as without ``--all-tenants``."""
        self.close()
        self._client, self.every_tenant = None, False

    def work_for(self, tenant: str | None) -> None:
        """Go on as with ``--tenant``; with None as without it."""
        self.close()
        self._client, self.tenant = None, tenant

    def work_in(self, cell: str) -> None:
        """Go on as with ``--cell``; without a name in the login's own cell."""
        self.close()
        self._client, self.cell = None, cell

    def client_of(self, context: ClientContext) -> Client:
        """Return a new client, which renews the login of a user when needed."""
        if context.login is None:
            return self.client_with(context, None)
        path = config_path(self.environ)
        name = chosen_name(load_config(path), self.environ, self.context_name)
        login = RenewedLogin(path, name, context, context.login, self.terminal, self.client_with)
        return self.client_with(context, login.token)

    def client_with(self, context: ClientContext, token: Callable[[], str] | None) -> Client:
        """Return a new client whose requests have this command's trace; see ``Client``."""
        return Client(context, self.terminal, self.rng, token, self.traceparent)

    def add_tenant_hint(self, error: CliError) -> None:
        """Let an error about the chosen tenant say how to choose another one."""
        if isinstance(error, Several):
            for _, failure in error.failures:
                self.add_tenant_hint(failure)
        if not isinstance(error, ApiProblem) or error.problem.code != NotFound.code:
            return
        tenant, remedy = self._tenant_choice()
        if error.problem.detail == f"there is no tenant {tenant!r}":
            error.hint = remedy

    def name_older_release(self, error: CliError) -> None:
        """Let an error about an unknown route say that the cluster is older than this command."""
        if not isinstance(error, ApiProblem) or not lacks_route(error.problem):
            return
        with suppress(CliError, ClientError):
            version = self.transport.server_version()
            if release_of(version) < release_of(VERSION):
                detail = f"the cluster runs NovaCron {version}, which lacks this feature"
                error.problem = msgspec.structs.replace(error.problem, detail=detail)
                error.hint = f"upgrade the cluster to {VERSION}"

    def _tenant_choice(self) -> tuple[str, str]:
        """Return the chosen tenant, and how to choose another one where it was chosen."""
        if self.tenant:
            return self.tenant, "`novacron whoami`, which shows your tenants"
        if tenant := self.environ.get("NOVACRON_TENANT"):
            return tenant, "unset NOVACRON_TENANT; then `novacron whoami` shows your tenants"
        config = load_config(config_path(self.environ))
        name = self.context_name or self.environ.get("NOVACRON_CONTEXT") or config.current
        saved = config.contexts.get(name, ClientContext())
        there = f"--context {self.context_name} " if self.context_name else ""
        command = f"novacron {there}context use --tenant ''"
        return saved.tenant, f"{command}; then `novacron whoami` shows your tenants"

    def output(self, form: str | None) -> Output:
        return Output(self.terminal, self._format(form))

    def results(self) -> list[bytes]:
        """Return as JSON what the command has done."""
        if self.result is not None:
            return [msgspec.json.encode(self.result)]
        return [] if self._client is None else [body or b"{}" for body in self._client.written]

    def close(self) -> None:
        if self._client is not None:
            self._client.close()

    def _format(self, form: str | None) -> Format:
        requested = form or self.environ.get("NOVACRON_OUTPUT") or Format.TABLE
        if requested not in set(Format):
            raise click.UsageError(f"NOVACRON_OUTPUT is {requested!r}; use {', '.join(Format)}")
        return Format(requested)


class Duration(click.ParamType[float]):
    """Seconds, or a number with s, m, h or d."""

    name = "duration"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        if isinstance(value, float):
            return value
        text = str(value)
        number, unit = (text[:-1], text[-1]) if text[-1:] in _DURATIONS_S else (text, "s")
        try:
            seconds = float(number) * _DURATIONS_S[unit]
        except ValueError:
            seconds = -1.0
        if not 0 < seconds < float("inf"):
            self.fail(f"{text!r} is not a duration; write 90, 90s, 5m, 2h or 1d", param, ctx)
        return seconds


class OrNone(click.ParamType[float]):
    """A finite number of another type, or ``none``, which is 0."""

    def __init__(self, number: click.ParamType[Any]) -> None:
        self._number, self.name = number, number.name

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        if str(value).lower() in ("none", "0", "0s"):
            return 0
        number: float = self._number.convert(value, param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a number", param, ctx)
        return number


class Whole(Duration):
    """A duration in whole units, such as days; the command gets their number."""

    def __init__(self, unit_s: int, unit: str) -> None:
        self._unit_s = unit_s
        self._unit = unit

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        if isinstance(value, int):
            return value
        number, rest = divmod(super().convert(value, param, ctx), self._unit_s)
        if rest or not number:
            self.fail(f"{value!r} is not a whole number of {self._unit}", param, ctx)
        return int(number)


class DateOption(click.ParamType[str]):
    """An ISO 8601 date, in local time unless it has an offset. A day alone means its end."""

    name = "date"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            try:
                at = datetime.combine(date.fromisoformat(value), time(23, 59, 59))
            except ValueError:
                at = datetime.fromisoformat(value)
            return at.astimezone().isoformat()
        except (ValueError, OverflowError):
            examples = "2030-01-31, '2030-01-31 18:00' or 2030-01-31T17:00Z"
            self.fail(f"{value!r} is not a date; write {examples}", param, ctx)


class SinceOption(click.ParamType[dict[str, object]]):
    """A duration, or a time; that is local unless it has a zone."""

    name = "when"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> dict[str, object]:
        try:
            if re.match(r"\d{4}-", value):
                return {"since": datetime.fromisoformat(value).astimezone().isoformat()}
            return {"last_s": Duration().convert(value, param, ctx)}
        except (ValueError, OverflowError, click.BadParameter):
            hint = "use 90m, 2h, 7d or 2026-03-02T10:00Z"
            self.fail(f"{value!r} is neither a duration nor a time; {hint}", param, ctx)


class Weekdays(click.Choice[str]):
    """Days such as ``Monday``, ``mon,wed`` or ``mon-fri``; use it with ``merge_days``."""

    def __init__(self) -> None:
        super().__init__(DAYS)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        numbers = {name: number for number, day in enumerate(DAYS) for name in (day, day[:3])}
        days: list[str] = []
        for term in str(value).lower().split(","):
            ends = [end.strip() for end in term.split("-", 1)]
            if not numbers.keys() >= {*ends}:
                self.fail(f"{value!r} is no day; write monday, mon,wed or mon-fri", param, ctx)
            first, last = numbers[ends[0]], numbers[ends[-1]]
            days += (DAYS * 2)[first : first + (last - first) % len(DAYS) + 1]
        return ",".join(days)


def merge_days(_: click.Context, __: click.Parameter, lists: tuple[str, ...]) -> tuple[str, ...]:
    """Return each day of a repeated option once."""
    return tuple(dict.fromkeys(day for days in lists for day in days.split(",")))


class TimeOfDay(click.ParamType[str]):
    """``HH:MM``; the hour may have one digit. The API checks the rest."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return f"0{value}" if str(value).find(":") == 1 else str(value)


class KeyValue(click.ParamType[tuple[str, str]]):
    """``KEY=VALUE``."""

    name = "key=value"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, str]:
        if isinstance(value, tuple):
            return value
        key, equals, rest = str(value).partition("=")
        if not key or not equals:
            self.fail(f"{value!r} is not of the form key=value", param, ctx)
        return key, rest


def once_each(
    _: click.Context, parameter: click.Parameter, pairs: tuple[tuple[str, str], ...]
) -> tuple[tuple[str, str], ...]:
    """Return an option's pairs; refuse two values for one key, of which only one would count."""
    known: dict[str, str] = {}
    for key, value in pairs:
        if known.setdefault(key, value) != value:
            detail = f"{key} has two values, {known[key]!r} and {value!r}: specify only one"
            raise click.BadParameter(detail, param=parameter)
    return pairs


pass_invocation = click.make_pass_decorator(Invocation)


def choose_context(context: click.Context, _: click.Parameter, name: str | None) -> None:
    """Take ``--context``, before or after the command."""
    invocation = context.find_object(Invocation)
    if name is None or invocation is None:
        return
    if invocation.context_name not in (None, name):
        message = f"--context is both {invocation.context_name!r} and {name!r}: specify only one"
        raise click.UsageError(message, context)
    invocation.context_name = name


def choose_tenant(context: click.Context, _: click.Parameter, name: str | None) -> None:
    """Take ``--tenant``, before or after the command."""
    invocation = context.find_object(Invocation)
    if name is None or invocation is None:
        return
    if not name:
        raise click.UsageError("--tenant needs the name of a tenant", context)
    if invocation.tenant not in (None, name):
        message = f"--tenant is both {invocation.tenant!r} and {name!r}: specify only one"
        raise click.UsageError(message, context)
    if invocation.every_tenant:
        raise click.UsageError("--tenant and --all-tenants are mutually exclusive", context)
    invocation.tenant = name


def choose_cell(context: click.Context, _: click.Parameter | None, name: str | None) -> None:
    """Take ``--cell``, before or after the command."""
    invocation = context.find_object(Invocation)
    if name is None or invocation is None:
        return
    if not name:
        raise click.UsageError("--cell needs the name of a cell", context)
    if invocation.cell not in (None, name):
        message = f"the cell is both {invocation.cell!r} and {name!r}: specify only one"
        raise click.UsageError(message, context)
    invocation.cell = name


def choose_all_cells(context: click.Context, parameter: click.Parameter, value: bool) -> None:
    """Take ``--all-cells``, before or after the command."""
    choose_cell(context, parameter, ALL_CELLS if value else None)


def choose_all_tenants(context: click.Context, _: click.Parameter, value: bool) -> None:
    """Take ``--all-tenants``, before or after the command."""
    invocation = context.find_object(Invocation)
    if not value or invocation is None:
        return
    if invocation.tenant is not None:
        raise click.UsageError("--tenant and --all-tenants are mutually exclusive", context)
    invocation.every_tenant = True


# Every command takes this option; lists declare it, so that their help names it.
all_tenants_option = click.option(
    "--all-tenants",
    is_flag=True,
    expose_value=False,
    callback=choose_all_tenants,
    help="List the objects of all tenants.",
)

output_option = click.option(
    "-o",
    "--output",
    "form",
    type=click.Choice([f.value for f in Format]),
    help=OUTPUT_HELP,
)
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
label_option = click.option(
    "-l",
    "--label",
    "labels",
    type=KeyValue(),
    multiple=True,
    help="List only objects with this label.",
)


def combined(*options: Callable[[Any], Any]) -> Callable[[Function], Function]:
    """Return one decorator for several options, which the help lists in this order."""

    def add(function: Function) -> Function:
        for option in reversed(options):
            function = option(function)
        return function

    return add


def watch_options(function: Function) -> Function:
    """Add ``-w`` and ``--interval``; the command receives ``watch`` and ``interval``."""
    interval = click.option(
        "--interval",
        type=Duration(),
        default=DEFAULT_INTERVAL_S,
        show_default="2s",
        help="Refresh interval for --watch.",
    )
    watch = click.option("-w", "--watch", is_flag=True, help="Refresh the output until Ctrl-C.")
    return watch(interval(function))


def wait_options(function: Function) -> Function:
    """Add ``--no-wait`` and ``--timeout``; the command receives ``no_wait`` and ``timeout``."""
    timeout = click.option(
        "--timeout", type=Duration(), help="Stop waiting after this time; the operation continues."
    )
    no_wait = click.option(
        "--no-wait", is_flag=True, help="Print the operation's ID without waiting."
    )
    return no_wait(timeout(function))


def confirm(invocation: Invocation, question: str, *, yes: bool) -> None:
    """Ask for confirmation. Raises UsageError if stdin is not a terminal, Abort after a no."""
    if yes:
        return
    if not invocation.terminal.stdin_is_tty:
        raise click.UsageError(f"{question} stdin is not a terminal: confirm with --yes")
    if not click.confirm(question, err=True):
        raise click.Abort


def for_each(names: tuple[str, ...], action: Callable[[str], None]) -> None:
    """Call ``action`` for every target, then raise the failures.

    A single target's error is raised unchanged; for several targets, ``Several`` lists all errors.
    """
    failures: list[tuple[str, CliError]] = []
    for name in names:
        try:
            action(name)
        except CliError as error:
            if len(names) == 1:
                raise
            failures.append((name, error))
    if failures:
        raise Several(failures, len(names))
