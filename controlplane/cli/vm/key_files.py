"""Reads SSH public key files, and adds the key of a file that `vm create` is given."""

from __future__ import annotations

import hashlib
from pathlib import Path

from controlplane.cli.core.client import decode, path_of
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.invocation import Invocation
from sdk.views.resource import SshKeyView
from shared.errors import TextUnreadable
from shared.text.ssh_public_keys import PrivateKeyGiven, parse_public_key
from shared.text.text_files import name_of, read_given


def key_name(invocation: Invocation, given: str, *, may_add: bool) -> str | None:
    """Return the name of a key that is given by name or as a file.

    A file's key is added if the tenant lacks it; without ``may_add`` the result is then None.
    """
    if "/" not in given and not (given.endswith(".pub") and Path(given).is_file()):
        return given
    key = parse_public_key(read_key(Path(given)))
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


def read_key(path: Path) -> str:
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
