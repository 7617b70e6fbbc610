"""Reads passwords and one-time codes from a file or the terminal, never from an argument.

The list of processes shows a command's arguments to everybody on the machine.
"""

from __future__ import annotations

from pathlib import Path

import click

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.terminal import Terminal
from shared.errors import TextUnreadable
from shared.text.text_files import read_given

password_option = click.option(
    "--password-file",
    type=Path,
    help="File with the password; - reads stdin.  [default: prompt]",
)


def read_password(
    terminal: Terminal,
    file: Path | None,
    question: str = "Password",
    option: str = "--password-file",
) -> str:
    """Return a password from a file, without its last line break, or from the terminal.

    Raises CliError for an unreadable or empty file, UsageError without a terminal.
    """
    if file is None:
        return ask(terminal, question, f"use {option}", hidden=True)
    try:
        password = read_given(file).removesuffix("\n").removesuffix("\r")
    except TextUnreadable as error:
        raise CliError(f"cannot read the password: {error}") from error
    if not password:
        raise CliError("the password file is empty")
    return password


def read_new_password(terminal: Terminal, file: Path | None, question: str = "New password") -> str:
    """Return a new password, asking for it twice. Raises CliError if the two differ."""
    password = read_password(terminal, file, question)
    if file is None and read_password(terminal, None, "Repeat password") != password:
        raise CliError("the passwords do not match; nothing was changed")
    return password


def ask(terminal: Terminal, question: str, otherwise: str, *, hidden: bool = False) -> str:
    """Return what the user types. Raises UsageError, with the other way, without a terminal."""
    if not terminal.stdin_is_tty:
        raise click.UsageError(f"{question}: stdin is not a terminal: {otherwise}")
    return terminal.ask(question, hidden=hidden)
