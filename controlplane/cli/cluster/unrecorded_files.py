"""Prints the files that the restored records lack, for `novacron cluster restore-review`."""

from __future__ import annotations

from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import Format, Output, Table
from sdk.views.vm_recovery import UnrecordedFiles


def show_files(invocation: Invocation, output: Output, node: str | None = None) -> None:
    query = () if node is None else (("node", node),)
    answer = invocation.client.get(f"{BASE}/cluster/restore-review/files", query)
    files = answer.decode(UnrecordedFiles)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([file.name for file in files.items])
    else:
        _print_files(output, files)


def _print_files(output: Output, files: UnrecordedFiles) -> None:
    if files.items:
        output.line("\nThe nodes retain files that the records lack:")
        rows = tuple(
            (
                file.kind.replace("_", " "),
                file.vm_name or out.NOTHING,
                file.pool,
                file.node or "shared",
                file.name,
                out.size(file.used_bytes),
            )
            for file in files.items
        )
        output.table(Table(("KIND", "VM", "POOL", "NODE", "FILE", "USED"), rows))
        if smaller := files.total - len(files.items):
            output.line(f"and {smaller} smaller files: see --files --node NODE")
        output.line(
            "Get a volume back with `novacron volume recover FILE NAME`. For other files, see "
            "'Retained files' in the manual's disaster recovery."
        )
    elif not files.unchecked:
        output.line("\nThe pools have no other files that the records lack.")
    for reason in files.unchecked:
        output.line(f"Files were not checked in {reason}")
