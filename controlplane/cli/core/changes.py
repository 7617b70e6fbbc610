"""Sends the changes of named resources, names the options at fault, and prints the answers."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar

import click

from controlplane.cli.core.client import Response
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import Format, Output, printable
from controlplane.cli.core.views import Reference

View = TypeVar("View")


@contextmanager
def naming_fields(body: Mapping[str, Any], **options: str) -> Iterator[None]:
    """Let a refusal name options instead of JSON pointers, with the value if one is repeatable.

    ``options`` has the option of each field that is not named like it; ``a/b`` is a nested one.
    """
    try:
        yield
    except ApiProblem as error:
        for fault in error.problem.errors:
            field, _, index = fault.pointer[1:].partition("/")
            place = {"name": "NAME", **options}.get(field, f"--{field.replace('_', '-')}")
            if isinstance(values := body.get(field), list | tuple) and index.isdigit():
                place += f" {values[int(index)]}"
            if field:
                error.places[fault.pointer] = options.get(f"{field}/{index}", place)
        raise


def given(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def set_or_clear(field: str, value: str | None, clear: bool) -> dict[str, Any]:
    """Return the patch for the options ``--FIELD VALUE`` and ``--no-FIELD``. Raises UsageError."""
    if clear and value is not None:
        raise click.UsageError(f"--{field} and --no-{field} are mutually exclusive")
    return {field: value} if clear or value is not None else {}


def patch_object(
    invocation: Invocation, path: str, patch: Mapping[str, Any], choices: str, **options: str
) -> Response:
    """Send a patch. Raises UsageError with the command's ``choices`` if it is empty."""
    if not patch:
        raise click.UsageError(f"nothing to change: specify {choices}")
    with naming_fields(patch, **options):
        return invocation.client.patch(path, patch)


def show_changed(
    output: Output, answer: Response, kind: type[View], describe: Callable[[View], str]
) -> None:
    """Print an object that the API has changed; a table format shows its name and ``describe``."""
    name = answer.decode(Reference).name
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([name])
    else:
        output.line(f"{name} changed: {describe(answer.decode(kind))}")


def warn(invocation: Invocation, warnings: Sequence[str]) -> None:
    for warning in filter(None, warnings):
        invocation.terminal.tell(f"warning: {printable(warning)}")
