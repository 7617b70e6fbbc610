"""Builds ``protect`` and ``unprotect``, which guard VMs, images and volumes from deletion."""

from __future__ import annotations

import click

from controlplane.cli.core.named_resources import patch_command


def add_protection(group: click.Group, collection: str, metavar: str) -> None:
    """Add both to a command group; ``collection`` is a name in the API, such as ``volumes``."""
    things = "VMs" if collection == "vms" else collection
    for verb, line, protected in (
        ("protect", f"Protect {things} from deletion.", True),
        ("unprotect", f"Remove deletion protection from {things}.", False),
    ):
        changes: dict[str, object] = {"protected": protected}
        group.add_command(patch_command(verb, f"{verb}ed", line, collection, metavar, changes))
