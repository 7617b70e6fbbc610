"""Joins this machine to its own cluster as a node, with a join token like any other node."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

from agent.config import AgentConfig
from agent.enrolment.identity_files import IdentityFiles
from controlplane.cli.answers.node import NewJoinTokenView
from controlplane.cli.core.client import Client, path_of
from controlplane.cli.core.errors import ApiProblem, CliError
from shared.errors import ConfigInvalid
from shared.runtime.clock import SystemClock
from shared.runtime.config import load_config
from shared.runtime.timeouts import TIMEOUT_FACTOR
from standalone.cell import Record
from standalone.layout import AGENT_USER, Layout
from standalone.parts import ENVIRONMENT, agent_command
from standalone.programs import as_user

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
    token = client.post(path_of("join-tokens"), {"nodes": [record.name]}).decode(NewJoinTokenView)
    joined = subprocess.run(
        (
            *as_user(AGENT_USER if layout.is_system else ""),
            *agent_command(layout, python),
            *("join", "--token-file", "-", "--endpoint", record.url),
        ),
        input=token.token,
        env=ENVIRONMENT,
        cwd="/",
        capture_output=True,
        text=True,
        timeout=JOIN_LIMIT_S,
        check=False,
    )
    if joined.returncode != 0:
        raise CliError(f"this machine cannot join its own cluster: {joined.stderr.strip()}")


def _is_admitted(layout: Layout) -> bool:
    try:
        validity = IdentityFiles(load_config(layout.agent_config, AgentConfig, {})).validity()
    except (ConfigInvalid, OSError):
        return False
    return SystemClock().now() < validity.ends_at
