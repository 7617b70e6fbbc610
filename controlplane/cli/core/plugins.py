"""Finds and runs plugins: ``novacron NAME`` runs the program ``novacron-NAME`` from PATH.

Only the top help page, completion and an unknown command import this module.
"""

from __future__ import annotations

import errno
import os
import re
import signal
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from controlplane.cli.core.aliases import aliases_in
from controlplane.cli.core.context import EVERY_TENANT, chosen_name, config_path, load_config
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Invocation

PREFIX = "novacron-"
# NovaCron's own programs. A mistyped command must not start one.
DAEMONS = frozenset({"agent", "controlplane", "vault"})
# No path, no option, no editor's backup file, and nothing that a shell would have to quote.
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def find_plugins(environ: Mapping[str, str], commands: Collection[str]) -> dict[str, Path]:
    """Return the program of each plugin by name; the first on PATH wins, and ``commands`` do."""
    reserved = {*commands, *aliases_in(commands), *DAEMONS}
    plugins: dict[str, Path] = {}
    # A relative or empty entry would run programs from whichever directory the user is in.
    for directory in filter(os.path.isabs, environ.get("PATH", "").split(os.pathsep)):
        for file in _files_in(directory):
            name = file.name.removeprefix(PREFIX)
            is_program = os.access(file, os.X_OK) and file.is_file()
            if is_program and _NAME.fullmatch(name) and name not in reserved:
                plugins.setdefault(name, file)
    return dict(sorted(plugins.items()))


def run_plugin(program: Path, arguments: Sequence[str], invocation: Invocation) -> NoReturn:
    """Replace this process with a plugin, which so has its signals, terminal and exit code.

    Raises CliError if the program cannot be started, NotLoggedIn for an unknown ``--context``.
    """
    environ = {**invocation.environ, **_login_variables(invocation)}
    # Python ignores these signals, and the plugin would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execve(program, (program, *arguments), environ)
    except OSError as error:
        is_script = error.errno in (errno.ENOENT, errno.ENOEXEC)
        hint = "check that its first line names an installed interpreter (#!)" if is_script else ""
        raise CliError(f"cannot run the plugin {program}: {error.strerror}", hint) from None


def _files_in(directory: str) -> list[Path]:
    try:
        return list(Path(directory).glob(f"{PREFIX}*"))
    except OSError:
        return []  # one unreadable directory must not hide the others


def _login_variables(invocation: Invocation) -> dict[str, str]:
    """Return the names of the login, cell and tenant that a built-in command would use."""
    environ = invocation.environ
    config = load_config(config_path(environ))
    name = chosen_name(config, environ, invocation.context_name)
    saved = config.contexts.get(name)
    tenant = EVERY_TENANT if invocation.every_tenant else invocation.tenant
    variables = {
        "NOVACRON_CONTEXT": saved and name,
        "NOVACRON_CELL": invocation.cell,
        "NOVACRON_TENANT": tenant or environ.get("NOVACRON_TENANT") or (saved and saved.tenant),
    }
    return {variable: value for variable, value in variables.items() if value}
