"""Lists and extracts backups without a cluster: `novacron-vault ls` and `extract`.

It needs borg, the target and its passphrase, on any machine. It writes nothing to the target.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import sys
import tempfile
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from shared.errors import FieldError, NotFound, NovacronError, ValidationFailed
from shared.runtime.durable_files import flush
from shared.text.text_files import read_given
from vault.engine.order_types import Access, ExtractOrder, Order
from vault.engines import Engines
from vault.faults import EngineFault, error_of_input
from vault.locations import checked_url

STANDARD_OUTPUT = "-"
OUTPUT_MODE = 0o600
_COLUMNS = ("VM", "NAME", "BACKUP", "AT", "MODE", "GIB", "DISKS")


def add_ls_arguments(parser: argparse.ArgumentParser) -> None:
    _add_target(parser)
    parser.add_argument("--json", action="store_true", help="print all details as JSON")


def add_extract_arguments(parser: argparse.ArgumentParser) -> None:
    _add_target(parser)
    parser.add_argument(
        "what",
        help="the VM's id, or its name if unique; or a file KIND/NAME that `ls` shows",
    )
    parser.add_argument("--backup", help="the backup's id (default: the newest)")
    parser.add_argument("--disk", action="append", help="only this disk; can be repeated")
    parser.add_argument(
        "--allow-damaged",
        action="store_true",
        help="continue if backup data is lost, and write zeros in its place",
    )
    parser.add_argument(
        "--allow-many-moments",
        action="store_true",
        help="allow an import's copy of a running guest, which is not crash-consistent",
    )
    parser.add_argument("--format", choices=("raw", "qcow2"), default="raw", help="(%(default)s)")
    parser.add_argument(
        "--output",
        default=".",
        metavar="PLACE",
        help=(
            "a directory, or for one disk a new file, a block device or - (default: current "
            "directory)"
        ),
    )


def ls(arguments: argparse.Namespace) -> None:
    """Print the backups in a target. Raises NovacronError."""
    with _target(arguments) as target:
        found = target.ask({"do": "survey", **target.access})
    if arguments.json:
        sys.stdout.write(json.dumps({name: found[name] for name in ("series", "files")}) + "\n")
        return
    rows = [_COLUMNS, *_rows(found["series"])]
    widths = [max(len(row[column]) for row in rows) for column in range(len(_COLUMNS))]
    for row in rows:
        line = "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))
        sys.stdout.write(f"{line.rstrip()}\n")
    for kind, name in found["files"]:
        sys.stdout.write(f"file {kind}/{name}\n")


def extract(arguments: argparse.Namespace) -> None:
    """Write disks of a backup, or a stored file. Raises NovacronError."""
    with _target(arguments) as target:
        access = target.access
        kind, separator, name = arguments.what.partition("/")
        if separator:
            found = target.ask({"do": "read_file", **access, "kind": kind, "name": name})
            _write(arguments.output, name, base64.b64decode(found["data"]))
            return
        found = target.ask({"do": "survey", **access})
        vm, entry = _chosen(found["series"], arguments.what, arguments.backup)
        backup = entry["backup"]
        if backup.get("many_moments") and not arguments.allow_many_moments:
            message = (
                f"{backup['id']} is not crash-consistent, because it was copied while the guest "
                "was running: choose another with --backup, or use --allow-many-moments"
            )
            raise ValidationFailed((FieldError("/backup", "many_moments", message),))
        disks = arguments.disk or backup.get("disks") or []
        title = entry.get("vm_name") or vm
        names = [f"{title}-{disk}.{arguments.format}" for disk in disks]
        outputs = _outputs(arguments.output, names)
        order: ExtractOrder = {
            "do": "extract",
            **access,
            "vm": vm,
            "backup": backup["id"],
            "disks": disks,
            "format": arguments.format,
            "allow_damaged": arguments.allow_damaged,
        }
        try:
            done = target.ask(order, *outputs)
        except NovacronError:
            _remove(arguments.output, names)
            raise
        for disk, parts in done["lost"].items():
            sys.stderr.write(f"disk {disk} is damaged: {parts} parts were replaced with zeros\n")
        if Path(arguments.output).is_dir():
            found = target.ask({"do": "record", **access, "vm": vm, "backup": backup["id"]})
            for suffix, content in _record_files(found["record"]):
                _write(arguments.output, f"{title}{suffix}", content)
                names.append(f"{title}{suffix}")
    sys.stderr.write(f"{', '.join(names)}: from backup {backup['id']} of {backup['at']}\n")


def _record_files(record: str) -> Iterator[tuple[str, bytes]]:
    """Yield a VM's record, and its TPM state and UEFI variables as swtpm and QEMU read them."""
    yield ".json", record.encode()
    fields = json.loads(record or "{}")
    if state := fields.get("tpm_state"):
        yield "-tpm2-00.permall", base64.b64decode(state)
    if variables := fields.get("vm", {}).get("uefi_variables"):
        yield "_VARS.fd", zlib.decompress(base64.b64decode(variables))


def _add_target(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("url", help="the target: a directory, or ssh://user@name/directory")
    add_passphrase(parser)


def add_passphrase(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--passphrase-file",
        required=True,
        metavar="FILE",
        help="file with the target's passphrase (- for standard input)",
    )


class _Target(NamedTuple):
    access: Access
    engines: Engines

    def ask(self, order: Order, *outputs: int) -> Mapping[str, Any]:
        """Return the result of an engine's work on the target. Raises NovacronError."""
        try:
            return self.engines.start(order, lambda _: None, *outputs).result.result()
        except EngineFault as fault:
            raise error_of_input(fault) from fault


@contextmanager
def _target(arguments: argparse.Namespace) -> Iterator[_Target]:
    url = checked_url(arguments.url)
    passphrase = read_given(arguments.passphrase_file).strip()
    with tempfile.TemporaryDirectory(prefix="novacron-vault-") as home:
        # A person is there, whom ssh may ask for a password.
        engines = Engines(Path(home), "novacron-recovery")
        yield _Target({"url": url, "passphrase": passphrase}, engines)


def _rows(series: Mapping[str, list[Mapping[str, Any]]]) -> Iterator[tuple[str, ...]]:
    for vm, entries in series.items():
        for entry in entries:
            backup = entry["backup"]
            yield (
                vm,
                entry.get("vm_name", ""),
                backup["id"],
                backup["at"][:16].replace("T", " "),
                "many-moments" if backup.get("many_moments") else backup["mode"],
                str(backup.get("size_gib", "")),
                ",".join(backup.get("disks", ())),
            )


def _chosen(
    series: Mapping[str, list[Mapping[str, Any]]], vm: str, backup: str | None
) -> tuple[str, Mapping[str, Any]]:
    """Return a VM's id, and the entry of the wanted backup. Raises NotFound, ValidationFailed."""
    named = [each for each, entries in series.items() if entries and _name(entries) == vm]
    found = [vm] if series.get(vm) else named
    if not found:
        raise NotFound(f"the target has no backup of a VM {vm!r}: `novacron-vault ls` lists them")
    if len(found) > 1:
        message = f"{len(found)} VMs are named {vm}: specify one of the ids {', '.join(found)}"
        raise ValidationFailed((FieldError("/what", "ambiguous", message),))
    entries = series[found[0]]
    wanted = [each for each in entries if backup in (None, each["backup"]["id"])]
    if not wanted:
        raise NotFound(f"{vm} has no backup {backup}: `novacron-vault ls` lists them")
    return found[0], wanted[-1]


def _name(entries: list[Mapping[str, Any]]) -> object:
    return entries[-1].get("vm_name")


def _outputs(output: str, names: list[str]) -> list[int]:
    """Open the places for some disks. Raises ValidationFailed, and overwrites no file."""
    if output == STANDARD_OUTPUT or not Path(output).is_dir():
        if len(names) != 1:
            message = f"{len(names)} disks need a directory: choose one disk with --disk"
            raise ValidationFailed((FieldError("/output", "not_one_disk", message),))
        if output == STANDARD_OUTPUT:
            return [os.dup(sys.stdout.fileno())]
        return [_new(Path(output))]
    return [_new(Path(output) / name) for name in names]


def _remove(output: str, names: list[str]) -> None:
    """Remove files that an extraction has begun: they are not whole."""
    place = Path(output)
    if output == STANDARD_OUTPUT:
        return
    for path in [place / name for name in names] if place.is_dir() else [place]:
        if path.is_file():
            path.unlink()


def _new(path: Path) -> int:
    is_device = path.is_block_device()
    flags = os.O_WRONLY if is_device else os.O_WRONLY | os.O_CREAT | os.O_EXCL
    try:
        return os.open(path, flags, OUTPUT_MODE)
    except OSError as error:
        message = f"{path} cannot be written: {error.strerror}"
        raise ValidationFailed((FieldError("/output", "unwritable", message),)) from error


def _write(output: str, name: str, data: bytes) -> None:
    if output == STANDARD_OUTPUT:
        sys.stdout.buffer.write(data)
        return
    place = Path(output) / name if Path(output).is_dir() else Path(output)
    with os.fdopen(_new(place), "wb") as file:
        file.write(data)
        flush(file)
