"""Fetches lists and single objects and prints them as a table, as names or as JSON."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import TypeVar

import click
import msgspec

from controlplane.cli.core.client import BASE, Client, Query, Response, decode, path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    watch_options,
)
from controlplane.cli.core.output import NOTHING, Format, Output, Table
from controlplane.cli.core.views import Listing, Owned, Reference
from controlplane.cli.core.watching import show
from shared.text.manual_pages import with_addresses

DEFAULT_TENANT = "default"

search_option = click.option(
    "--search", metavar="TEXT", help="With --all-cells: list only names that contain this text."
)

View = TypeVar("View")
# Returns an object as far as a table shows it; None if the table needs more of it than its row has.
FromRow = Callable[[msgspec.Raw], View | None]


def show_list(
    invocation: Invocation,
    output: Output,
    collection: str,
    query: Query,
    kind: type[View],
    tabulate: Callable[[Sequence[View]], Table],
    at_most: int | None = None,
    from_row: FromRow[View] | None = None,
) -> None:
    """Fetch a collection, or its first ``at_most`` items, and print it. Raises like ``Client``.

    ``from_row``: the collection also has short rows, from which a table can be made.
    """
    if invocation.every_cell:
        from controlplane.cli.core.all_cells import show_global_list

        def read(item: msgspec.Raw) -> View:
            return (from_row and from_row(item)) or decode(item, kind)

        show_global_list(invocation, output, collection, query, read, tabulate, at_most)
        return
    client, path = invocation.client, f"{BASE}/{collection}"
    if output.form is Format.JSON:
        output.listing(client.collect(path, query, at_most))
        return
    listing = None if from_row is None else _rows(client, path, query, at_most)
    found = [] if listing is None or from_row is None else [*map(from_row, listing.items)]
    views = [each for each in found if each is not None]
    if listing is None or len(views) < len(found):
        views = []
        listing = client.collect(path, query, at_most)
    if output.form is Format.NAME:
        references = [decode(item, Reference) for item in listing.items]
        output.names([reference.name or reference.id for reference in references])
    else:
        table = tabulate(views or [decode(item, kind) for item in listing.items])
        every = invocation.every_tenant
        output.table(with_tenants(invocation, table, listing.items) if every else table)


def _rows(client: Client, path: str, query: Query, at_most: int | None) -> Listing | None:
    """Fetch a collection in rows; None from a replica of release 0.4, which has none."""
    try:
        return client.collect(path, (*query, ("view", "row")), at_most)
    except ApiProblem as error:
        if all(each.pointer != "/view" for each in error.problem.errors):
            raise
        return None


def with_tenants(invocation: Invocation, table: Table, items: Sequence[msgspec.Raw]) -> Table:
    """Return a table with the name of each row's tenant in front, if the objects have one."""
    owners = [decode(item, Owned) for item in items]
    if not any(each.tenant for each in owners):
        return table
    # The id of the first tenant is its name; that of others is not.
    named = {each.tenant for each in owners} <= {None, "", DEFAULT_TENANT}
    known = () if named else invocation.client.collect(f"{BASE}/tenants").items
    names = {each.id: each.name for each in (decode(item, Reference) for item in known)}
    rows = tuple(
        (names.get(owner.tenant or "", owner.tenant) or NOTHING, *row)
        for owner, row in zip(owners, table.rows, strict=True)
    )
    return Table(("TENANT", *table.columns), rows, table.states)


def watch_list(
    invocation: Invocation,
    form: str | None,
    collection: str,
    query: Query,
    kind: type[View],
    tabulate: Callable[[Sequence[View], datetime], Table],
    *,
    watch: bool,
    interval_s: float,
    at_most: int | None = None,
    from_row: FromRow[View] | None = None,
) -> None:
    """Print a collection like ``show_list``, with ``watch`` again and again until Ctrl-C."""
    output, terminal = invocation.output(form), invocation.terminal

    def table(views: Sequence[View]) -> Table:
        return tabulate(views, terminal.now())

    show(
        terminal,
        lambda: show_list(invocation, output, collection, query, kind, table, at_most, from_row),
        watch=watch,
        interval_s=interval_s,
    )


def show_command(
    noun: str,
    kind: type[View],
    describe: Callable[[View, datetime], list[tuple[str, str]]],
    *,
    names_pages: bool = False,
    more: Callable[[Invocation, View], list[tuple[str, str]]] | None = None,
) -> click.Command:
    """Return the ``show`` command for a ``noun`` of the API, such as ``node``.

    ``names_pages``: its texts name pages of the manual, which get their addresses. ``more``
    returns further fields, for which it may ask the API.
    """
    typed = noun.replace(" ", "-")

    @click.command("show", help=f"Show one {noun}.")
    @click.argument("name", metavar=typed.upper())
    @output_option
    @watch_options
    @pass_invocation
    def command(
        invocation: Invocation, name: str, form: str | None, watch: bool, interval: float
    ) -> None:
        output, terminal = invocation.output(form), invocation.terminal
        path = path_of(f"{typed.lower()}s", name)

        def fields(seen: View) -> list[tuple[str, str]]:
            found = describe(seen, terminal.now())
            if more is not None:
                found += more(invocation, seen)
            if not names_pages:
                return found
            address = invocation.client.address
            return [(title, with_addresses(text, address)) for title, text in found]

        show(
            terminal,
            lambda: show_one(invocation, output, path, kind, fields),
            watch=watch,
            interval_s=interval,
        )

    return command


def show_one(
    invocation: Invocation,
    output: Output,
    path: str,
    kind: type[View],
    describe: Callable[[View], list[tuple[str, str]]],
) -> None:
    """Fetch one object and print it. Raises like ``Client``."""
    answer = invocation.client.get(path)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        reference = answer.decode(Reference)
        output.names([reference.name or reference.id])
    else:
        output.description(describe(answer.decode(kind)))


def show_created(
    output: Output, answer: Response, kind: type[View], describe: Callable[[View], str]
) -> None:
    """Print an object that the API has created; a table format shows its name and ``describe``."""
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    name = answer.decode(Reference).name
    if output.form is Format.NAME:
        output.names([name])
    else:
        output.line(f"{name} created: {describe(answer.decode(kind))}")


def query_of(**filters: str | None) -> Query:
    """Return the filters that are set as a query."""
    return tuple((key, value) for key, value in filters.items() if value is not None)


def search_query(invocation: Invocation, search: str | None) -> Query:
    if search is not None and not invocation.every_cell:
        raise click.UsageError("--search needs --all-cells")
    return query_of(search=search)


def label_query(labels: Sequence[tuple[str, str]]) -> Query:
    return tuple(("label", f"{key}={value}") for key, value in labels)
