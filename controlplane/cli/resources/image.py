"""Implements `novacron image`: the initial contents of disks and CDs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path

import click

from controlplane.cli.answers.operation import OperationView
from controlplane.cli.answers.resource import ImageView
from controlplane.cli.cluster.operations import describe_error
from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Table
from controlplane.cli.core.protection import add_protection
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.resources.image_upload import send_image

sha256_option = click.option(
    "--sha256", metavar="HEX", help="Refuse the image unless its content has this checksum."
)


@click.group()
def image() -> None:
    """Import, upload and delete disk images."""


@image.command("import")
@click.argument("name")
@click.argument("url")
@sha256_option
@output_option
@wait_options
@pass_invocation
def import_image(
    invocation: Invocation,
    name: str,
    url: str,
    sha256: str | None,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Download an image (qcow2, raw or ISO) from a URL. The control plane fetches it over https."""

    def submit(_: str) -> Response:
        source = {"url": url} | ({} if sha256 is None else {"sha256": sha256.lower()})
        return invocation.client.post(path_of("images"), {"name": name, "source": source})

    _submit_and_wait(invocation, name, form, submit, "imported", no_wait, timeout)


@image.command("upload")
@click.argument("name")
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@sha256_option
@output_option
@wait_options
@pass_invocation
def upload_image(
    invocation: Invocation,
    name: str,
    file: Path,
    sha256: str | None,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Upload an image (qcow2, raw or ISO) from this machine.

    Run the command again to resume an interrupted upload.
    """

    if not file.stat().st_size:
        raise click.UsageError(
            f"{file} is empty or not a regular file: check that its download was complete"
        )

    def submit(_: str) -> Response:
        return send_image(invocation, name, file, "" if sha256 is None else sha256.lower())

    _submit_and_wait(invocation, name, form, submit, "uploaded", no_wait, timeout)


add_protection(image, "images", "IMAGE")


def _submit_and_wait(
    invocation: Invocation,
    name: str,
    form: str | None,
    submit: Callable[[str], Response],
    past_tense: str,
    no_wait: bool,
    timeout: float | None,
) -> None:
    output = invocation.output(form)
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)

    def done(_: str, operation: OperationView) -> None:
        output.line(name if output.form is Format.NAME else f"{name} {past_tense}")

    run_operations(invocation, output, (name,), submit, done, waiting)


def _table(images: Sequence[ImageView], now: datetime) -> Table:
    return Table(
        ("NAME", "STATE", "FORMAT", "SIZE", "DISK", "VMS", "AGE"),
        tuple(
            (
                each.name,
                each.state,
                each.format if each.size_bytes else out.NOTHING,
                out.size(each.size_bytes or None),
                out.size(each.virtual_bytes or None),
                str(each.vms),
                out.age(each.created_at, now),
            )
            for each in images
        ),
    )


def _fields(seen: ImageView) -> list[tuple[str, str]]:
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("State", seen.state),
        ("Error", describe_error(seen.fault)),
        ("Source", seen.source or out.NOTHING),
        ("Format", seen.format if seen.size_bytes else out.NOTHING),
        ("Size", out.size(seen.size_bytes or None)),
        ("Disk", out.size(seen.virtual_bytes or None)),
        ("SHA-256", seen.sha256 or out.NOTHING),
        ("Replicas", ", ".join(seen.replicas) or out.NOTHING),
        ("VMs", str(seen.vms)),
        ("Protected", "yes" if seen.protected else "no"),
        ("Created", out.stamp(seen.created_at)),
        ("Changed", out.stamp(seen.updated_at)),
    ]


add_resource_commands(
    image,
    "image",
    ImageView,
    _table,
    _fields,
    delete_help="Delete images that no VM uses.",
    question_suffix=" and its content",
)
