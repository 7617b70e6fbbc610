"""Implements `novacron graphql`; graphql-core is optional, and is imported only when it runs."""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from typing import Any

import click
import msgspec

from controlplane.cli.core.client import BASE
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import (
    Invocation,
    KeyValue,
    all_tenants_option,
    once_each,
    pass_invocation,
)
from controlplane.cli.core.output import Format
from controlplane.cli.reports.lists import Lists
from shared.errors import TextUnreadable
from shared.text.text_files import STANDARD_INPUT, read_given


@example(
    "List VMs with their nodes and tenants", "'{ vms { name node { name } tenant { name } } }'"
)
@example("Run a query from a file", "@report.graphql --variable phase=Running")
@click.command()
@click.argument("query", required=False)
@click.option("--schema", "prints_schema", is_flag=True, help="Print the schema, and run no query.")
@click.option(
    "--variable",
    "pairs",
    type=KeyValue(),
    multiple=True,
    callback=once_each,
    help="Set a variable; write numbers, booleans and lists as JSON.",
)
@click.option("--variables", metavar="JSON", help="Set variables from a JSON object, or @FILE.")
@all_tenants_option
@pass_invocation
def graphql(
    invocation: Invocation,
    query: str | None,
    prints_schema: bool,
    pairs: tuple[tuple[str, str], ...],
    variables: str | None,
) -> None:
    """Run a read-only GraphQL query, and print the result as JSON.

    QUERY is the text, @FILE, or - for stdin. It runs on this machine, with your permissions.
    """
    if prints_schema == (query is not None):
        raise click.UsageError("specify either QUERY or --schema")
    if importlib.util.find_spec("graphql") is None:
        raise CliError("the optional extra `graphql` is not installed", _install_command())
    from graphql import print_schema

    from controlplane.cli.reports.execution import parse_query, run_query, variables_of
    from controlplane.cli.reports.schema import build_schema

    if query is None:
        invocation.terminal.print(print_schema(build_schema(_fetch_openapi(invocation))))
        return
    document = parse_query(_read(query))
    values = variables_of(document, _decode_object(_read(variables or "{}")), dict(pairs))
    lists = Lists(invocation.client)
    result = run_query(build_schema(_fetch_openapi(invocation)), document, values, lists)
    invocation.output(Format.JSON).json(msgspec.json.encode(result))
    lists.raise_failures()
    if "errors" in result:
        raise CliError("the result is incomplete", "read its `errors`")


def _fetch_openapi(invocation: Invocation) -> dict[str, Any]:
    return invocation.client.get_as(dict[str, Any], f"{BASE}/openapi.json")


def _read(text: str) -> str:
    if text != STANDARD_INPUT and not text.startswith("@"):
        return text
    try:
        return read_given(text.removeprefix("@"))
    except TextUnreadable as error:
        raise CliError(f"cannot read {error}") from error


def _decode_object(text: str) -> dict[str, Any]:
    try:
        return msgspec.json.decode(text, type=dict[str, Any])
    except (msgspec.DecodeError, RecursionError) as error:
        raise click.UsageError(f"--variables is not a JSON object: {error}") from error


def _install_command() -> str:
    """Return how to add the extra: to the Debian package, a release archive, or a clone."""
    environment = Path(sys.prefix)
    if (environment / "packaged").exists():
        return (
            "sudo mkdir -p /etc/novacron && sudo touch /etc/novacron/extra-graphql && "
            "sudo dpkg-reconfigure novacron"
        )
    pip = f"{sys.executable} -m pip install"
    if (extra := environment.resolve().parent / "extras" / "graphql").is_dir():
        return f"sudo {pip} --no-index --find-links {extra}/wheels -r {extra}/requirements.txt"
    return f"{pip} '.[graphql]', in the clone from which you installed NovaCron"
