"""Implements the command line that agent and control plane share.

novacron-agent [--config FILE]      run until a signal stops it
novacron-agent config check [FILE]  check a configuration without running

A daemon may have further verbs, which take the same configuration, and commands, which need none.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar

from msgspec import Struct

from shared.errors import NovacronError
from shared.runtime.streams import abandon, writable
from shared.version import VERSION

C = TypeVar("C")


# The first adds a verb's arguments to its parser, the second runs the verb.
VerbFunctions = tuple[
    Callable[[argparse.ArgumentParser], None], Callable[[C, argparse.Namespace], None]
]


class Verb(Struct, Generic[C], frozen=True, kw_only=True):
    """A further command of a daemon, besides running it.

    ``load`` imports it, so that a running daemon does not keep the code of its verbs in memory.
    """

    name: str
    about: str
    load: Callable[[], VerbFunctions[C]]


CommandFunctions = tuple[
    Callable[[argparse.ArgumentParser], None], Callable[[argparse.Namespace], None]
]


class Command(Struct, frozen=True, kw_only=True):
    """A further command that needs no configuration; ``load`` imports it."""

    name: str
    about: str
    load: Callable[[], CommandFunctions]


def run_daemon(
    program: str,
    about: str | None,
    default_config: Path,
    load: Callable[[Path], C],
    run: Callable[[C, Callable[[], C]], None],
    verbs: tuple[Verb[C], ...] = (),
    commands: tuple[Command, ...] = (),
) -> None:
    """Run the given command; exit with status 1 for a NovacronError.

    ``run`` gets the configuration, and a function that reads it again.
    """
    sys.stdout, sys.stderr = writable(sys.stdout), writable(sys.stderr)
    arguments = _parser(program, about, default_config, verbs, commands).parse_args()
    verb = next((each for each in verbs if each.name == arguments.command), None)
    command = next((each for each in commands if each.name == arguments.command), None)
    try:
        if arguments.command is None:
            run(load(arguments.config), lambda: load(arguments.config))
        elif verb is not None:
            _, act = verb.load()
            act(load(arguments.config), arguments)
        elif command is not None:
            _, carry_out = command.load()
            carry_out(arguments)
        else:
            load(arguments.file)
            _print_line(program, f"{arguments.file}: valid")
    except NovacronError as error:
        sys.exit(f"{program}: {error}")


def _print_line(program: str, line: str) -> None:
    """Print a line, or report why that fails; a reader that has gone is no fault."""
    try:
        sys.stdout.write(f"{line}\n")
        sys.stdout.flush()
    except OSError as error:
        abandon(sys.stdout)
        if not isinstance(error, BrokenPipeError):
            sys.exit(f"{program}: standard output: {error.strerror}")


class _Parser(argparse.ArgumentParser):
    """Has a fixed width: to measure the terminal, argparse loads three compression libraries."""

    def __init__(self, **options: Any) -> None:
        super().__init__(formatter_class=partial(argparse.HelpFormatter, width=78), **options)


def _parser(
    program: str,
    about: str | None,
    default_config: Path,
    verbs: tuple[Verb[C], ...],
    further: tuple[Command, ...],
) -> argparse.ArgumentParser:
    parser = _Parser(prog=program, description=about)
    parser.add_argument("--version", action="version", version=f"{program} {VERSION}")
    parser.add_argument(
        "--config", type=Path, default=default_config, help="configuration file (%(default)s)"
    )
    commands = parser.add_subparsers(dest="command", metavar="COMMAND")
    config = commands.add_parser("config", help="check a configuration")
    actions = config.add_subparsers(dest="action", required=True)
    check = actions.add_parser("check", help="validate the file without starting the service")
    check.add_argument("file", type=Path, nargs="?", default=default_config)
    every: tuple[Verb[C] | Command, ...] = (*verbs, *further)
    for each in every:
        its_parser = commands.add_parser(each.name, help=each.about)
        if each.name in sys.argv:
            add_arguments, _ = each.load()
            add_arguments(its_parser)
    return parser
