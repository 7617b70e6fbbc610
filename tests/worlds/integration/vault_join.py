"""Shares the fixtures of ``tests/integration/test_vault_join.py``."""

from __future__ import annotations

import asyncio
import os
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

from tests.source_tree import ROOT


async def command(
    config: Path, *words: str, given: str = "", environment: dict[str, str] | None = None
) -> tuple[int | None, str]:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "vault", "--config", str(config), *words),
        stdin=PIPE,
        stdout=PIPE,
        stderr=PIPE,
        cwd=ROOT,
        env=environment or {"PATH": os.environ["PATH"]},
    )
    output, errors = await process.communicate(given.encode())
    return process.returncode, (output + errors).decode()
