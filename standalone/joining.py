"""Joins this machine's agent and vault to its cluster, with join tokens like any others."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

from agent.config import AgentConfig
from agent.enrolment.identity_files import IdentityFiles
from controlplane.cli.core.client import Client, path_of
from controlplane.cli.core.errors import ApiProblem, CliError
from sdk.views.node import NewJoinTokenView
from shared.errors import ConfigInvalid
from shared.runtime.clock import SystemClock
from shared.runtime.config import load_config
from shared.runtime.timeouts import TIMEOUT_FACTOR
from standalone.cell import Record
from standalone.layout import Layout
from standalone.parts import agent
from standalone.programs import Program, as_user

JOIN_LIMIT_S = 60.0 * TIMEOUT_FACTOR


def admit(layout: Layout, record: Record, client: Client, python: Path) -> None:
    """Join the node, unless it has a valid certificate already. Raises CliError."""
    if _is_admitted(layout):
        return
    # The node's earlier certificate has expired or was lost: revoke it, so that the name is free.
    with contextlib.suppress(ApiProblem):
        client.post(
            path_of("admissions", record.name, "actions", "revoke"),
            {"reason": "novacron up joins the node again"},
        )
    join(agent(layout, python), record, client, {"nodes": [record.name]})


def join(program: Program, record: Record, client: Client, scope: dict[str, object]) -> None:
    """Run a program's `join` with a new token for ``scope``. Raises CliError."""
    token = client.post(path_of("join-tokens"), scope).decode(NewJoinTokenView)
    words = ("join", "--token-file", "-", "--endpoint", record.url)
    try:
        joined = subprocess.run(
            (*as_user(program.user), *program.command, *words),
            input=token.token,
            env=program.environment,
            cwd="/",
            capture_output=True,
            text=True,
            timeout=JOIN_LIMIT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise CliError(f"the {program.name} did not join within {JOIN_LIMIT_S:.0f} s") from error
    if joined.returncode != 0:
        raise CliError(f"the {program.name} cannot join its cluster: {joined.stderr.strip()}")


def _is_admitted(layout: Layout) -> bool:
    try:
        validity = IdentityFiles(load_config(layout.agent_config, AgentConfig, {})).validity()
    except (ConfigInvalid, OSError):
        return False
    return SystemClock().now() < validity.ends_at
