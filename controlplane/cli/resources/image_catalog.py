"""Implements `novacron image catalog`: the images that can be imported by name."""

from __future__ import annotations

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation, yes_option
from controlplane.cli.core.output import Format, Table
from sdk.views.resource import ImageCatalogView

internal_option = click.option(
    "--internal", is_flag=True, help="Allow http and a private address for this server."
)


@click.group(invoke_without_command=True)
@output_option
@pass_invocation
def catalog(invocation: Invocation, form: str | None) -> None:
    """List the images that can be imported by name, or change that list."""
    if click.get_current_context().invoked_subcommand is not None:
        return
    output = invocation.output(form)
    answer = invocation.client.get(path_of("image-catalog"))
    seen = answer.decode(ImageCatalogView)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([entry.name for entry in seen.entries])
    else:
        rows = tuple(
            (
                entry.name,
                entry.description or out.NOTHING,
                entry.login or out.NOTHING,
                entry.cpu_level or "any",
                entry.url.split("/")[2] + (" (custom)" if entry.custom else ""),
            )
            for entry in seen.entries
        )
        output.table(Table(("NAME", "DESCRIPTION", "LOGIN", "CPU LEVEL", "SERVER"), rows))


@catalog.command("add")
@click.argument("name")
@click.option("--url", metavar="URL", required=True, help="URL of the image's latest build.")
@click.option(
    "--checksum-url", metavar="URL", required=True, help="URL of its SHA-256 or SHA-512 checksum."
)
@click.option("--login", metavar="USER", default="", help="User who gets a VM's SSH keys.")
@click.option("--cpu-level", metavar="LEVEL", default="", help="Required level, such as x86-64-v2.")
@click.option("--description", default="", help="One-line description.")
@internal_option
@pass_invocation
def add_entry(invocation: Invocation, /, **entry: object) -> None:
    """Add a catalog entry, or replace the entry of that name."""
    invocation.client.post(path_of("image-catalog", "entries"), entry)
    invocation.terminal.print(f"{entry['name']} added to the catalog")


@catalog.command("rm")
@click.argument("name")
@pass_invocation
@yes_option
def remove_entry(invocation: Invocation, name: str, yes: bool) -> None:
    """Remove a custom catalog entry. Images imported from it stay."""
    invocation.client.delete(path_of("image-catalog", "entries", name))
    invocation.terminal.print(f"{name} removed from the catalog")


@catalog.command("mirror")
@click.argument("url", required=False)
@internal_option
@click.option("--none", is_flag=True, help="Download from the publishers again.")
@pass_invocation
def set_mirror(invocation: Invocation, url: str | None, internal: bool, none: bool) -> None:
    """Download the built-in entries from a mirror.

    The mirror serves each publisher's files at URL/HOST/PATH.
    """
    if none == (url is not None):
        raise click.UsageError("specify either the mirror's URL or --none")
    invocation.client.put(path_of("image-catalog", "mirror"), {"url": url, "internal": internal})
    invocation.terminal.print(f"built-in entries are downloaded from {url or 'their publishers'}")
