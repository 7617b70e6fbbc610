"""Tests that scripts can give --yes to every command that deletes something."""

from __future__ import annotations

from collections.abc import Iterator

import click

from controlplane.cli.main import novacron


def commands(group: click.Group, path: str = "") -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from commands(command, f"{path} {name}")
        else:
            yield f"{path} {name}".strip(), command


def test_every_removal_takes_yes() -> None:
    removals = {path: each for path, each in commands(novacron) if path.endswith(" rm")}
    lacking = [
        path
        for path, command in removals.items()
        if not any("--yes" in option.opts for option in command.params)
    ]
    assert len(removals) > 10
    assert lacking == []
