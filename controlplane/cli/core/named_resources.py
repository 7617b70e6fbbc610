"""Builds ``ls``, ``show`` and ``rm`` for named resources: images, networks, users and others."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import TypeVar

import click
from msgspec import Struct

from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.invocation import (
    Invocation,
    all_tenants_option,
    confirm,
    for_each,
    output_option,
    pass_invocation,
    watch_options,
    yes_option,
)
from controlplane.cli.core.listing import show_one, watch_list
from controlplane.cli.core.output import Table, printable

View = TypeVar("View")

_NEEDED_BY_DELETED_VMS = {"images", "networks", "pools", "security-groups", "tenants"}


class _Notes(Struct, frozen=True):
    notes: tuple[str, ...] = ()


def add_resource_commands(
    group: click.Group,
    word: str,
    kind: type[View],
    tabulate: Callable[[Sequence[View], datetime], Table],
    describe: Callable[[View], list[tuple[str, str]]],
    *,
    delete_help: str,
    question_suffix: str = "",
    collection: str = "",
    deletion_note: Callable[[View], str] | None = None,
) -> None:
    """Add the three commands to a group; ``word`` is the resource's name in sentences.

    With a ``question_suffix``, ``rm`` asks for confirmation, and the question ends with it.
    ``collection`` is the API's, if the group is not named like it. ``rm`` prints the
    ``deletion_note`` of each deleted object.
    """

    def note(answer: Response) -> str:
        return "" if deletion_note is None else deletion_note(answer.decode(kind))

    collection = collection or _collection(group)
    group.add_command(_ls(collection, word, kind, tabulate))
    group.add_command(_show(collection, word, kind, describe))
    group.add_command(_rm(collection, delete_help, question_suffix, note))


def add_list_commands(
    group: click.Group,
    word: str,
    kind: type[View],
    tabulate: Callable[[Sequence[View], datetime], Table],
    describe: Callable[[View], list[tuple[str, str]]],
) -> None:
    """Add only ``ls`` and ``show`` to a group."""
    group.add_command(_ls(_collection(group), word, kind, tabulate))
    group.add_command(_show(_collection(group), word, kind, describe))


def _collection(group: click.Group) -> str:
    assert group.name is not None, "a group of commands has a name"
    return f"{group.name}s"


def patch_command(
    verb: str, past_tense: str, line: str, collection: str, metavar: str, changes: dict[str, object]
) -> click.Command:
    """Return a command that makes the same change to each object that is named."""

    @click.command(verb, help=line)
    @click.argument("names", metavar=f"{metavar}...", nargs=-1, required=True)
    @pass_invocation
    def command(invocation: Invocation, names: tuple[str, ...]) -> None:
        def change(name: str) -> None:
            invocation.client.patch(path_of(collection, name), changes)
            invocation.terminal.print(f"{name} {past_tense}")

        for_each(names, change)

    return command


def _ls(
    collection: str,
    word: str,
    kind: type[View],
    tabulate: Callable[[Sequence[View], datetime], Table],
) -> click.Command:
    @click.command("ls", help=f"List {word}s, oldest first.")
    @all_tenants_option
    @output_option
    @watch_options
    @pass_invocation
    def command(invocation: Invocation, form: str | None, watch: bool, interval: float) -> None:
        watch_list(
            invocation,
            form,
            collection,
            (),
            kind,
            tabulate,
            watch=watch,
            interval_s=interval,
        )

    return command


def _show(
    collection: str, word: str, kind: type[View], describe: Callable[[View], list[tuple[str, str]]]
) -> click.Command:
    @click.command("show", help=f"Show one {word}, by name or ID.")
    @click.argument("name", metavar=collection[:-1].upper())
    @output_option
    @pass_invocation
    def command(invocation: Invocation, name: str, form: str | None) -> None:
        output = invocation.output(form)
        show_one(invocation, output, path_of(collection, name), kind, describe)

    return command


def _rm(
    collection: str, delete_help: str, question_suffix: str, note_of: Callable[[Response], str]
) -> click.Command:
    @click.command("rm", help=delete_help)
    @click.argument("names", metavar=f"{collection[:-1].upper()}...", nargs=-1, required=True)
    @pass_invocation
    @yes_option
    def command(
        invocation: Invocation, names: tuple[str, ...], yes: bool, dry_run: bool = False
    ) -> None:
        def plan(name: str) -> None:
            answer = invocation.client.delete(path_of(collection, name), DRY_RUN)
            invocation.terminal.print(f"{name} would be deleted")
            for note in answer.decode(_Notes).notes:
                invocation.terminal.print(f"  {printable(note)}")

        if dry_run:
            for_each(names, plan)
            return
        # Nobody is asked about what nothing depends on. Scripts may give --yes everywhere.
        asks = question_suffix and not yes
        confirm(invocation, f"Delete {', '.join(names)}{question_suffix}?", yes=not asks)

        def remove(name: str) -> None:
            answer = invocation.client.delete(path_of(collection, name))
            invocation.terminal.print(f"{name} deleted")
            if note := note_of(answer):
                invocation.terminal.tell(note)

        for_each(names, remove)

    return dry_run_option(command) if collection in _NEEDED_BY_DELETED_VMS else command
