"""Defines the options that change the labels of a restored or cloned VM."""

from __future__ import annotations

from collections.abc import Sequence

import click

from controlplane.cli.core.invocation import KeyValue, once_each
from controlplane.cli.vm.options import Document

set_label_option = click.option(
    "--label",
    "labels",
    type=KeyValue(),
    multiple=True,
    callback=once_each,
    help="Set a label of the new VM, beside the original's; repeatable.",
)
remove_label_option = click.option(
    "--remove-label",
    "removed_labels",
    metavar="KEY",
    multiple=True,
    help="Do not copy this label to the new VM; repeatable.",
)


def label_changes(labels: Sequence[tuple[str, str]], removed: Sequence[str]) -> Document:
    """Return the request's field for the options. Raises UsageError if they contradict."""
    if both := sorted(dict(labels).keys() & set(removed)):
        raise click.UsageError(f"--label and --remove-label both name {', '.join(both)}")
    changes = {**dict(labels), **dict.fromkeys(removed)}
    return {"labels": changes} if changes else {}
