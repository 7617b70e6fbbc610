"""Builds the settings of an identity provider from options, and from the files that they name."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import click

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Function
from shared.errors import TextUnreadable
from shared.text.pem import certificates
from shared.text.text_files import STANDARD_INPUT, name_of, read_given, read_given_bytes

# By the API's field: its option, the option's value and its help.
_SETTINGS = {
    "issuer": ("--issuer", "URL", "OpenID Connect issuer, exactly as it appears in tokens."),
    "client_id": ("--client-id", "ID", "Client ID at the provider.  [default: workloads only]"),
    "client_secret": ("--client-secret-file", "FILE", "File with the client secret."),
    "ca": ("--ca", "FILE", "CA of the provider's certificate, instead of the system's CAs."),
    "keys": ("--keys-file", "FILE", "Key set (JWKS) of an issuer that replicas cannot reach."),
    "subject_claim": (
        "--subject-claim",
        "CLAIM",
        "Claim that permanently identifies a user, if not sub.",
    ),
    "groups_claim": ("--groups-claim", "CLAIM", "Claim with a user's groups, if not groups."),
    "scopes": ("--scope", "SCOPE", "Scope to request instead of the defaults; repeatable."),
    "ldap": (
        "--ldap",
        "URL",
        "LDAP server, such as ldaps://dc1.example.com; repeatable.",
    ),
    "base": ("--base", "DN", "Base DN under which users and groups are searched."),
    "person": ("--person", "DN", "User DN with {} for the name; not for Active Directory."),
    "description": ("--description", "TEXT", "Description of the provider."),
}
_REPEATABLE = frozenset({"scopes", "ldap"})
# Accounts belong to these: with others, other people would get them.
FIXED = ("client_id", "subject_claim")
OPTION_OF_POINTER = {f"/{field}": option for field, (option, _, _) in _SETTINGS.items()}


def setting_options(*, hidden: tuple[str, ...] = ()) -> Callable[[Function], Function]:
    """Add an option for each setting; the command receives them by the names of the fields."""

    def add(function: Function) -> Function:
        for field, (option, metavar, line) in reversed(_SETTINGS.items()):
            function = click.option(
                option,
                field,
                metavar=metavar,
                help=line,
                multiple=field in _REPEATABLE,
                hidden=field in hidden,
            )(function)
        return function

    return add


def settings_of(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the given settings, with the content of their files.

    Raises UsageError, or CliError with every file that cannot be used.
    """
    settings = {field: value for field, value in options.items() if value not in (None, ())}
    piped = [_SETTINGS[field][0] for field in _READERS if settings.get(field) == STANDARD_INPUT]
    if len(piped) > 1:
        raise click.UsageError(f"only one of {' and '.join(piped)} can read stdin")
    faults = []
    for field, read in _READERS.items():
        # An empty name goes as it is, and removes the setting.
        if settings.get(field):
            try:
                settings[field] = read(settings[field])
            except TextUnreadable as error:
                faults.append(f"{_SETTINGS[field][0]}: {error}")
    if faults:
        raise CliError("\n       ".join(faults))
    return settings


def read_line(source: str, what: str) -> str:
    """Return the only line of a file, or of stdin. Raises TextUnreadable, without the content."""
    text = _read_filled(source)
    if not text.isprintable():
        raise TextUnreadable(
            f"{name_of(source)}: has several lines or an invisible character: "
            f"it must contain only {what}"
        )
    return text


def _read_filled(source: str) -> str:
    text = read_given(source).strip()
    if not text:
        raise TextUnreadable(f"{name_of(source)}: is empty")
    return text


_READERS: dict[str, Callable[[str], str]] = {
    "client_secret": lambda source: read_line(source, "the secret"),
    # Only the certificates leave this machine: the file may also hold a private key.
    "ca": lambda source: "".join(certificates(read_given_bytes(source), name_of(source))),
    "keys": _read_filled,
}
