"""Defines the command `novacron apply`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import click
import msgspec

from controlplane.cli.apply import report
from controlplane.cli.apply.declarations import Declaration, read_declarations
from controlplane.cli.apply.execution import Execution
from controlplane.cli.apply.export import existing, write_files
from controlplane.cli.apply.plan import Action, Consent, Planner, Step, is_named
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.errors import CliError, Detached, Exit, WrongUsage
from controlplane.cli.core.invocation import (
    Duration,
    Invocation,
    confirm,
    output_option,
    pass_invocation,
    yes_option,
)
from controlplane.cli.core.output import Format, Output, printable
from sdk.objects import Fields, Inventory
from sdk.objects.validation import nearest

_PATH = click.Path(path_type=Path)
_REPEAT = "repeat the command to continue"


class PlanRefused(CliError):
    exit_code = Exit.CONFLICT


class PartlyApplied(CliError):
    exit_code = Exit.PARTIAL


@example("Show what would change", "-f infra --dry-run")
@example("Apply the files, and allow the shutdown that a resize needs", "-f infra --stop web-1")
@example("Export what exists", "--write infra")
@click.command()
@click.option(
    "-f", "--file", "source", type=_PATH, metavar="DIR", help="Directory or file to apply."
)
@click.option("--dry-run", is_flag=True, help="Only show the plan; exit with 10 if it has changes.")
@click.option("--stop", metavar="NAME", multiple=True, help="Allow shutting down this VM.")
@click.option(
    "--replace",
    metavar="NAME",
    multiple=True,
    help="Allow replacing this object without data, or lowering its count or retention.",
)
@click.option("--others", is_flag=True, help="Also list the objects that no file declares.")
@click.option(
    "--save-secrets",
    type=_PATH,
    metavar="FILE",
    help="Append generated tokens, secrets and passphrases to this file.",
)
@click.option("--timeout", type=Duration(), help="Stop waiting for an object after this time.")
@click.option("--write", type=_PATH, metavar="DIR", help="Export what exists to a new directory.")
@yes_option
@output_option
@pass_invocation
def apply(
    invocation: Invocation,
    source: Path | None,
    dry_run: bool,
    stop: tuple[str, ...],
    replace: tuple[str, ...],
    others: bool,
    save_secrets: Path | None,
    timeout: float | None,
    write: Path | None,
    yes: bool,
    form: str | None,
) -> int:
    """Create and change objects until they match YAML, JSON or TOML files.

    Shows the plan and asks first. It deletes nothing, and never replaces a VM, a volume or an
    image. An interrupted run can be repeated. NAME can have wildcards.
    """
    output = invocation.output(form)
    if write is not None and source is None and not (dry_run or stop or replace or others):
        return _export(invocation, write)
    if source is None or write is not None:
        raise click.UsageError("specify either -f DIR with its options, or only --write DIR")
    if invocation.every_tenant:
        raise click.UsageError("--all-tenants works only with --write: name tenants in the files")
    declarations = read_declarations(source, invocation.environ)
    _check_patterns(declarations, {"--stop": stop, "--replace": replace})
    planner = Planner(invocation.transport, Consent(stop, replace, save_secrets is not None))
    stages = planner.plan(declarations, is_final=not dry_run)
    steps = [step for stage in stages for step in stage]
    _show(output, steps, list(_others(planner, steps)) if others else None)
    refused = sum(bool(step.refusals) for step in steps)
    has_changes = any(step.action is not Action.NONE for step in steps)
    if dry_run:
        return Exit.DRIFT if refused or has_changes else Exit.OK
    if refused:
        raise PlanRefused(f"{refused} of the changes cannot be made, so nothing was changed")
    if has_changes:
        confirm(invocation, "Apply this plan?", yes=yes)
    _execute(invocation, stages, save_secrets if has_changes else None, timeout)
    return Exit.OK


def _check_patterns(declarations: list[Declaration], patterns: dict[str, tuple[str, ...]]) -> None:
    names = {item.name for item in declarations}
    unknown = [
        f"{option} {pattern} matches no declared object; {nearest(pattern, names)}"
        for option, given in patterns.items()
        for pattern in given
        if not any(is_named(item, pattern) for item in declarations)
    ]
    if unknown:
        raise WrongUsage("\n".join(unknown))


def _others(planner: Planner, steps: list[Step]) -> Iterator[Fields]:
    declared = {step.view["id"] for step in steps if step.view}
    new = {step.declaration.name for step in steps if _is_new_tenant(step)}
    for index, (tenant, inventory) in enumerate(planner.inventories.items()):
        for kind, view in () if tenant in new else existing(inventory, with_cluster=not index):
            if view["id"] not in declared:
                owner = tenant if index and view.get("tenant") else None
                yield {"kind": kind.name, "tenant": owner, "name": view["name"]}


def _is_new_tenant(step: Step) -> bool:
    return step.declaration.kind.name == "tenant" and step.view is None


def _show(output: Output, steps: list[Step], others: list[Fields] | None) -> None:
    if output.form is Format.JSON:
        output.json(msgspec.json.encode(report.plan_document(steps, others)))
    elif output.form is Format.NAME:
        output.names([step.declaration.name for step in steps if step.action is not Action.NONE])
    else:
        undeclared = (
            f"? {other['kind']} {'/'.join(filter(None, (other['tenant'], other['name'])))}"
            "  (not declared; left as it is)"
            for other in others or ()
        )
        for line in (*report.plan_lines(steps), *undeclared, *report.summary(steps)):
            output.line(line)


def _execute(
    invocation: Invocation, stages: list[list[Step]], secrets: Path | None, timeout_s: float | None
) -> None:
    def tell(line: str) -> None:
        invocation.terminal.tell(printable(line))

    def save(step: Step, generated: dict[str, str]) -> None:
        item = step.declaration
        if secrets is not None:
            entry = {"kind": item.kind.name, "tenant": item.tenant, "name": item.name, **generated}
            _append(secrets, msgspec.json.encode(entry) + b"\n")

    if secrets is not None:
        _append(secrets, b"")  # Fail before a secret is generated.
    execution = Execution(tell, save, timeout_s)
    try:
        execution.run(stages)
    except KeyboardInterrupt:
        raise Detached(f"interrupted: {_REPEAT}") from None
    finally:
        for step, error in execution.failures.items():
            for line in step.declaration.masked(str(error)).splitlines():
                tell(f"{step.declaration.title}: error: {line.strip()}")
    if execution.failures:
        raise PartlyApplied(f"{len(execution.failures)} of the changes failed", _REPEAT)


def _append(file: Path, data: bytes) -> None:
    with open(file, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as stream:
        stream.write(data)
        stream.flush()
        os.fsync(stream.fileno())
        if file.is_file():
            file.chmod(0o600)  # It may have existed.


def _export(invocation: Invocation, directory: Path) -> int:
    every_tenant, invocation.every_tenant = invocation.every_tenant, False
    inventories = [Inventory(invocation.transport)]
    if every_tenant:
        tenants = inventories[0].all("tenant")
        inventories = [Inventory(invocation.transport, tenant["name"]) for tenant in tenants]
    for file, count in write_files(directory, inventories).items():
        invocation.terminal.print(f"{directory / file}: {count} object{'s' * (count > 1)}")
    return Exit.OK
