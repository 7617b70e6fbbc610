"""Defines `novacron vm export` and `novacron backup export`; their code loads when they run."""

from __future__ import annotations

from pathlib import Path

import click

from controlplane.cli.core.command_tree import example
from controlplane.cli.core.invocation import Invocation, pass_invocation, yes_option
from controlplane.cli.exports.clear_data import allow_clear_option

_FILES = """

OUTPUT is an OVA file. With --format qcow2, it is a directory, which gets a qcow2 file for each disk
and a libvirt domain XML. Files appear only when the export is complete and checked, and never
replace existing files.
"""


def export_command(noun: str, sample: str, summary: str) -> click.Command:
    """Return the command that exports a ``vm`` or a ``backup``, such as ``sample``."""

    @example("Write an OVA, for VMware or VirtualBox", f"{sample} web-1.ova")
    @example("Write qcow2 files, for libvirt or Proxmox VE", f"{sample} --format qcow2 web-1")
    @click.command("export", help=summary + _FILES)
    @click.argument("source", metavar=noun.upper())
    @click.argument("path", metavar="OUTPUT", type=click.Path(path_type=Path, readable=False))
    @click.option(
        "--format",
        "file_format",
        type=click.Choice(["ova", "qcow2"]),
        help="Format of OUTPUT.  [default: ova]",
    )
    @click.option(
        "--disk",
        "disks",
        metavar="DISK",
        multiple=True,
        help="Export this disk; repeatable.  [default: all]",
    )
    @allow_clear_option
    @yes_option
    @pass_invocation
    def export(
        invocation: Invocation,
        source: str,
        path: Path,
        file_format: str | None,
        disks: tuple[str, ...],
        allow_clear: bool,
        yes: bool,
    ) -> None:
        if file_format is None and path.suffix.lower() != ".ova":
            raise click.UsageError(
                f"{path} does not end in .ova: name an OVA file, or use --format qcow2 DIRECTORY"
            )
        from controlplane.cli.exports.download import run_export
        from controlplane.cli.exports.layouts import Ova, Qcow2Directory

        layout = Qcow2Directory if file_format == "qcow2" else Ova
        run_export(
            invocation, f"{noun}s", source, disks, layout, path, allow_clear=allow_clear, yes=yes
        )

    return export
