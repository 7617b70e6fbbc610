"""Implements `novacron backup plan`: the VMs, schedule, targets and retention of backups."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, TypeVar

import click

from controlplane.cli.answers.backup import BackupPlanView, Keep, Schedule
from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import (
    Invocation,
    KeyValue,
    Whole,
    once_each,
    output_option,
    pass_invocation,
)
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_resource_commands, patch_command
from controlplane.cli.core.output import Format, Table
from controlplane.cli.vm.options import Document, option_hint

Function = TypeVar("Function", bound=Callable[..., Any])

DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_MINUTE_S, _HOUR_S, _DAY_S = 60, 3600, 86400
_OPTION_OF_POINTER = {
    "/description": "--description",
    "/labels": "--label",
    "/tenants": "--only-tenant",
    "/targets": "--target",
    "/schedule/at": "--at",
    "/schedule/days": "--day",
    "/schedule/timezone": "--timezone",
    "/schedule/window_min": "--window",
    "/keep": "--keep-last, --keep-daily, --keep-weekly, --keep-monthly",
    "/alarm_h": "--alarm-after",
    "/verify_days": "--verify-every",
    "/boot": "--boot",
}


def _plan_options(function: Function) -> Function:
    """Add the options that a new plan and a change of one have in common."""
    options = (
        click.option("--description", help="One line of text for people."),
        click.option(
            "-l",
            "--label",
            "labels",
            type=KeyValue(),
            multiple=True,
            callback=once_each,
            help="Back up only VMs with this label; with several, those that have all of them.",
        ),
        click.option(
            "--only-tenant",
            "tenants",
            metavar="TENANT",
            multiple=True,
            help="Back up only VMs of this tenant; repeatable.",
        ),
        click.option(
            "--at",
            metavar="HH:MM",
            multiple=True,
            help="Time of day; repeatable.  [new plans: 01:00]",
        ),
        click.option(
            "--day",
            "days",
            type=click.Choice(DAYS),
            multiple=True,
            help="Only on this day of the week; repeatable.",
        ),
        click.option("--timezone", help="Time zone, such as Europe/Berlin.  [new plans: UTC]"),
        click.option(
            "--window",
            type=Whole(_MINUTE_S, "minutes"),
            help="Begin no backup later than this after its time.  [new plans: 5h]",
        ),
        *(
            click.option(f"--keep-{name}", type=int, metavar="N", help=f"{line}  [new plans: {n}]")
            for name, line, n in (
                ("last", "Keep the last N backups.", 3),
                ("daily", "Keep the last one of each of N days.", 7),
                ("weekly", "Keep the last one of each of N weeks.", 4),
                ("monthly", "Keep the last one of each of N months.", 6),
            )
        ),
        click.option(
            "--alarm-after",
            type=Whole(_HOUR_S, "hours"),
            help="Raise an alert for a VM without a good backup for so long.  [new plans: 50h]",
        ),
        click.option(
            "--verify-every",
            type=Whole(_DAY_S, "days"),
            help="Check each VM's newest backup so often.  [new plans: never]",
        ),
        click.option(
            "--boot/--no-boot", default=None, help="Check backups also by starting a guest of them."
        ),
    )
    for option in reversed(options):
        function = option(function)
    return function


# Its name is that of the collection in the API.
@click.group("backup-plan")
def backup_plan() -> None:
    """Create, change, pause and inspect backup plans."""


@backup_plan.command("create")
@click.argument("name", metavar="PLAN")
@click.option(
    "--target",
    "targets",
    metavar="TARGET",
    multiple=True,
    required=True,
    help="Where to; repeat it for a second, independent copy.",
)
@_plan_options
@output_option
@pass_invocation
def create_plan(invocation: Invocation, /, name: str, form: str | None, **options: Any) -> None:
    """Create a plan. Without --label and --only-tenant it is for every VM."""
    body = {"name": name, **_body(options)}
    answer = _sent(lambda: invocation.client.post(path_of("backup-plans"), body))
    show_created(invocation.output(form), answer, BackupPlanView, _effect)


@backup_plan.command("set")
@click.argument("name", metavar="PLAN")
@click.option(
    "--target",
    "targets",
    metavar="TARGET",
    multiple=True,
    help="Where to, instead of the present targets; repeatable.",
)
@click.option("--every-vm", is_flag=True, help="Back up every VM: forget labels and tenants.")
@click.option("--every-day", is_flag=True, help="Back up on every day of the week.")
@click.option("--no-verify", is_flag=True, help="Check no backups.")
@_plan_options
@output_option
@pass_invocation
def set_plan(
    invocation: Invocation,
    /,
    name: str,
    form: str | None,
    every_vm: bool,
    every_day: bool,
    no_verify: bool,
    **options: Any,
) -> None:
    """Change a plan. What is not given stays; a list is replaced."""
    for is_given, every, others in (
        (every_vm, "--every-vm", {"--label": "labels", "--only-tenant": "tenants"}),
        (every_day, "--every-day", {"--day": "days"}),
        (no_verify, "--no-verify", {"--verify-every": "verify_every", "--boot": "boot"}),
    ):
        if is_given and (given := [each for each, name in others.items() if options[name]]):
            raise click.UsageError(f"{every} and {given[0]} exclude each other")
    body = _body(options)
    if every_vm:
        body = {"labels": {}, "tenants": []} | body
    if every_day:
        body["schedule"] = {"days": []} | body.get("schedule", {})
    if no_verify:
        body |= {"verify_days": 0, "boot": False}
    if not body:
        raise click.UsageError("say what to change, such as --at 02:00")
    answer = _sent(lambda: invocation.client.patch(path_of("backup-plans", name), body))
    output = invocation.output(form)
    changed = answer.decode(BackupPlanView)
    if output.form is Format.JSON:
        output.json(answer.body)
    else:
        line = f"{changed.name} changed: {_effect(changed)}"
        output.line(changed.name if output.form is Format.NAME else line)


def _body(options: Document) -> Document:
    """Return the fields of a request for the options that are given."""
    schedule = {
        "at": options["at"],
        "days": options["days"],
        "timezone": options["timezone"],
        "window_min": options["window"],
    }
    keep = {name: options[f"keep_{name}"] for name in ("last", "daily", "weekly", "monthly")}
    return _given(
        description=options["description"],
        labels=dict(options["labels"]),
        tenants=options["tenants"],
        targets=options["targets"],
        schedule=_given(**schedule),
        keep=_given(**keep),
        alarm_h=options["alarm_after"],
        verify_days=options["verify_every"],
        boot=options["boot"],
    )


def _given(**fields: Any) -> Document:
    return {name: value for name, value in fields.items() if value not in (None, (), {})}


def _sent(send: Callable[[], Response]) -> Response:
    try:
        return send()
    except ApiProblem as error:
        error.hint = error.hint or option_hint(error, _OPTION_OF_POINTER)
        raise


def _effect(plan: BackupPlanView) -> str:
    count = f"{plan.vms} VM{'' if plan.vms == 1 else 's'}"
    return f"{count}, {_times(plan.schedule)}, to {' and '.join(plan.target_names)}"


def _times(schedule: Schedule) -> str:
    days = ", ".join(day.title() for day in schedule.days) or "daily"
    return f"{days} at {', '.join(schedule.at)} {schedule.timezone}"


def _retention_text(keep: Keep) -> str:
    parts = (
        (keep.last, "last"),
        (keep.daily, "daily"),
        (keep.weekly, "weekly"),
        (keep.monthly, "monthly"),
    )
    return ", ".join(f"{number} {word}" for number, word in parts if number)


def _selector(plan: BackupPlanView) -> str:
    parts = [out.labels(plan.labels)] if plan.labels else []
    parts += [f"tenant {name}" for name in plan.tenant_names]
    return ", ".join(parts) or "all"


def _table(plans: Sequence[BackupPlanView], _: datetime) -> Table:
    rows = tuple(
        (
            plan.name,
            "paused" if plan.paused else "active",
            str(plan.vms),
            _selector(plan),
            _times(plan.schedule),
            ", ".join(plan.target_names),
            _retention_text(plan.keep),
        )
        for plan in plans
    )
    return Table(("NAME", "STATE", "VMS", "SELECTS", "WHEN", "TARGETS", "KEEPS"), rows)


def _fields(seen: BackupPlanView) -> list[tuple[str, str]]:
    how = " and by starting a guest" if seen.boot else ""
    checks = f"every {seen.verify_days} days{how}" if seen.verify_days else "never"
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Description", seen.description or out.NOTHING),
        ("State", "paused" if seen.paused else "active"),
        ("VMs", f"{seen.vms}, selected by {_selector(seen)}"),
        ("When", _times(seen.schedule)),
        ("Next", out.stamp(seen.next_at)),
        ("Begins until", f"{seen.schedule.window_min} minutes after its time"),
        ("Targets", ", ".join(seen.target_names)),
        ("Keeps", _retention_text(seen.keep)),
        ("Alarm after", f"{seen.alarm_h} hours without a good backup"),
        ("Checks backups", checks),
        ("Created", out.stamp(seen.created_at)),
    ]


for _verb, _past_tense, _line, _paused in (
    ("pause", "paused", "Pause plans: they make and delete no backups until they go on.", True),
    ("resume", "resumed", "Let paused plans go on.", False),
):
    backup_plan.add_command(
        patch_command(_verb, _past_tense, _line, "backup-plans", "PLAN", {"paused": _paused})
    )
add_resource_commands(
    backup_plan,
    "backup plan",
    BackupPlanView,
    _table,
    _fields,
    delete_help="Delete plans. Their backups stay until somebody deletes them.",
)
