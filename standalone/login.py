"""Logs a user in to this machine's cluster by writing the configuration of `novacron`.

As a program, it reads the context as JSON from stdin and logs in the user that it runs as. So root
never writes into another user's home.
"""

from __future__ import annotations

import os
import pwd
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import msgspec

from controlplane.cli.core.context import ClientContext, config_path, load_config, remember
from shared.runtime.timeouts import TIMEOUT_FACTOR
from standalone.programs import as_user

CONTEXT = "local"
LIMIT_S = 30.0 * TIMEOUT_FACTOR


def log_in(environ: Mapping[str, str], context: ClientContext, python: Path) -> None:
    """Log in the current user and, under sudo, also the user who called sudo.

    Raises CliError, OSError, and CalledProcessError if the second login fails.
    """
    home = Path(environ.get("HOME", "/"))
    if home.exists() and home.stat().st_uid == os.geteuid():
        save_login(environ, context)
    caller = environ.get("SUDO_USER", "")
    if os.geteuid() == 0 and caller not in ("", "root"):
        subprocess.run(
            (*as_user(caller), str(python), "-P", "-m", __name__),
            input=msgspec.json.encode(context),
            env={"HOME": pwd.getpwnam(caller).pw_dir, "PATH": os.defpath, "LANG": "C.UTF-8"},
            cwd="/",
            check=True,
            timeout=LIMIT_S,
        )


def save_login(environ: Mapping[str, str], context: ClientContext) -> None:
    """Save a login and make it current, unless the same login is saved already."""
    path = config_path(environ)
    if load_config(path).contexts.get(CONTEXT) != context:
        remember(path, CONTEXT, context)


if __name__ == "__main__":
    save_login(os.environ, msgspec.json.decode(sys.stdin.buffer.read(), type=ClientContext))
