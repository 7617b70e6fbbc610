"""Shares the fixtures of ``tests/integration/test_restore.py``."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import tomli_w
from msgspec import Struct

from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.replica_process import ROOT
from tests.integration.world import SHORT_LEASE, World


class Ran(Struct, frozen=True):
    code: int
    out: str
    errors: str


async def novacron(world: World, *arguments: str, token: str = "") -> Ran:
    """Run the command as a process of its own, as an operator does."""
    environ = {
        "HOME": str(world.cell.directory),
        "PATH": os.environ["PATH"],
        "NOVACRON_ENDPOINT": world.replica.api_url,
        "NOVACRON_CA": str(world.cell.files.ca_file),
        "NOVACRON_TOKEN": token or world.cell.token,
    }
    # What names the command's context is no setting of a replica's.
    if arguments[:2] == ("cluster", "restore"):
        environ = {name: environ[name] for name in ("HOME", "PATH")}
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "controlplane.cli.main", *arguments),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        cwd=ROOT,
        env=environ,
    )
    out, errors = await process.communicate()
    assert process.returncode is not None
    return Ran(process.returncode, out.decode(), errors.decode())


async def restore(world: World, backup: Path, *options: str) -> Ran:
    config = ("--config", str(world.replica.config_file))
    return await novacron(world, "cluster", "restore", str(backup), *config, *options)


@asynccontextmanager
async def another_etcd(world: World) -> AsyncIterator[None]:
    """Give the replica, which is stopped, a new and empty etcd."""
    async with EtcdCluster() as etcd:
        config = world.replica._config({"etcd": {"endpoints": list(etcd.endpoints)}})
        world.replica.config_file.write_text(tomli_w.dumps({**config, **SHORT_LEASE}))
        yield
