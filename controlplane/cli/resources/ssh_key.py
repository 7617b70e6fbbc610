"""Implements `novacron ssh-key`: named public keys for logging in to VMs."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

import click

from controlplane.cli.answers.resource import SshKeyView
from controlplane.cli.core import output as out
from controlplane.cli.core.client import decode, path_of
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.invocation import Invocation, pass_invocation
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Table
from shared.errors import TextUnreadable
from shared.text.ssh_public_keys import PrivateKeyGiven, parse_public_key
from shared.text.text_files import name_of, read_given

DEFAULT_FILES = ("id_ed25519.pub", "id_ecdsa.pub", "id_rsa.pub")


@click.group("ssh-key")
def ssh_key() -> None:
    """Add and delete SSH public keys for VMs."""


@ssh_key.command("add")
@click.argument("name", metavar="NAME")
@click.argument("file", type=Path, required=False)
@pass_invocation
def add_key(invocation: Invocation, name: str, file: Path | None) -> None:
    """Add an SSH public key. Reads FILE (- for stdin), or by default your own key in ~/.ssh."""
    body = {"name": name, "public_key": _read_key(_own_key() if file is None else file)}
    added = invocation.client.post(path_of("ssh-keys"), body).decode(SshKeyView)
    invocation.terminal.print(f"{added.name} added: {added.fingerprint}")


def key_name(invocation: Invocation, given: str, *, may_add: bool) -> str | None:
    """Return the name of a key that is given by name or as a file.

    A file's key is added if the tenant lacks it; without ``may_add`` the result is then None.
    """
    if "/" not in given and not (given.endswith(".pub") and Path(given).is_file()):
        return given
    key = parse_public_key(_read_key(Path(given)))
    for page in invocation.client.pages(path_of("ssh-keys")):
        for known in (decode(bytes(item), SshKeyView) for item in page.items):
            if known.fingerprint == key.fingerprint:
                return known.name
    if not may_add:
        return None
    name = f"key-{hashlib.sha256(key.fingerprint.encode()).hexdigest()[:8]}"
    try:
        invocation.client.post(path_of("ssh-keys"), {"name": name, "public_key": key.line})
    except ApiProblem as refused:
        if refused.problem.code != "name_taken":  # by the same command for another VM
            raise
    invocation.terminal.tell(f"added {given} as SSH key {name}")
    return name


def _read_key(path: Path) -> str:
    """Return the key in a file as one line; parsing it here keeps a private key on this machine."""
    try:
        text = read_given(path)
    except TextUnreadable as error:
        raise CliError(str(error)) from error
    try:
        return parse_public_key(text).line
    except PrivateKeyGiven as error:
        public = path.with_name(f"{path.name}.pub")
        hint = f"use {public}" if public.exists() else "use the public key; this one was not sent"
        raise CliError(f"{name_of(path)}: {error}", hint) from error
    except TextUnreadable as error:
        raise CliError(f"{name_of(path)}: {error}") from error


def _own_key() -> Path:
    directory = Path.home() / ".ssh"
    for name in DEFAULT_FILES:
        if (directory / name).exists():
            return directory / name
    raise CliError(
        f"there is no public key in {directory}", "specify a FILE, or create a key: ssh-keygen"
    )


def _table(keys: Sequence[SshKeyView], now: datetime) -> Table:
    rows = tuple((key.name, key.fingerprint, out.age(key.created_at, now)) for key in keys)
    return Table(("NAME", "FINGERPRINT", "AGE"), rows)


def _fields(seen: SshKeyView) -> list[tuple[str, str]]:
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Fingerprint", seen.fingerprint),
        ("Key", seen.public_key),
        ("Created", out.stamp(seen.created_at)),
    ]


add_resource_commands(
    ssh_key,
    "SSH key",
    SshKeyView,
    _table,
    _fields,
    delete_help="Delete SSH keys. Guests that already have one keep it.",
)
