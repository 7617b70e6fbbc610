"""Implements `novacron vm guest`, which shows facts reported by qemu-guest-agent."""

from __future__ import annotations

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.listing import show_one
from shared.parts.guests import GuestFacts, GuestFilesystem, GuestInterface


@click.command()
@click.argument("name", metavar="VM")
@output_option
@pass_invocation
def guest(invocation: Invocation, name: str, form: str | None) -> None:
    """Show a guest's OS, users, interfaces and file systems. Requires qemu-guest-agent."""
    output = invocation.output(form)
    show_one(invocation, output, path_of("vms", name, "guest"), GuestFacts, _fields)


def _fields(facts: GuestFacts) -> list[tuple[str, str]]:
    return [
        ("Hostname", facts.hostname or out.NOTHING),
        ("System", facts.os or out.NOTHING),
        ("Kernel", facts.kernel or out.NOTHING),
        ("Time zone", facts.timezone or out.NOTHING),
        ("Logged in", ", ".join(facts.users) or out.NOTHING),
        ("Interfaces", "\n".join(map(_interface, facts.interfaces)) or out.NOTHING),
        ("File systems", "\n".join(map(_filesystem, facts.filesystems)) or out.NOTHING),
    ]


def _interface(interface: GuestInterface) -> str:
    return f"{interface.name}: {', '.join(interface.addresses) or 'no address'}"


def _filesystem(filesystem: GuestFilesystem) -> str:
    if filesystem.total_bytes is None or filesystem.used_bytes is None:
        return f"{filesystem.mountpoint} ({filesystem.type})"
    return (
        f"{filesystem.mountpoint} ({filesystem.type}): "
        f"{out.size(filesystem.used_bytes)} of {out.size(filesystem.total_bytes)}"
    )
