"""An operator without any token gets one with a replica's files, while two real replicas run."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import pytest

from controlplane.services.schemas.audit_views import AuditList
from controlplane.services.schemas.cluster_views import ClusterView
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.replica_api import Api
from tests.integration.replica_process import ROOT, Cell, ReplicaProcess

pytestmark = pytest.mark.etcd


async def init(home: Path, *options: str) -> tuple[int, str, str]:
    """Run the command as a process of its own, as an operator does."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "controlplane.cli.main", "init", "--new-admin-token", *options),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        cwd=ROOT,
        env={"HOME": str(home), "PATH": os.environ["PATH"]},
    )
    out, errors = await process.communicate()
    assert process.returncode is not None
    return process.returncode, out.decode(), errors.decode()


async def test_a_lost_token_is_replaced_without_stopping_anything(tmp_path: Path) -> None:
    with (
        EtcdCluster() as etcd,
        Cell(etcd.endpoints) as cell,
        ReplicaProcess(cell) as first,
        ReplicaProcess(cell, "r2", leads=False) as second,
    ):
        async with Api(first.api_url, cell, cell.token) as old:
            before = (await old.get(ClusterView, "/cluster")).leader
            # The follower's files do as well: the leader commits it.
            config = ("--config", str(second.config_file))
            code, out, errors = await init(tmp_path, *config, "--token-ttl", "1h")
            assert code == 0, errors
            assert "has full access" in errors
            async with Api(second.api_url, cell, out.strip()) as new:
                seen = await new.get(ClusterView, "/cluster")
                assert seen.leader == before
                audited = (await new.get(AuditList, "/audit-records")).items
            assert [each.action for each in audited] == ["api_key.create_admin"]
            assert "r2" in audited[0].by
            assert audited[0].object in out
            # The first token goes on.
            assert (await old.get(ClusterView, "/cluster")).leader == before


async def test_without_a_replicas_files_there_is_no_token(tmp_path: Path) -> None:
    for options, reason in (
        (("--config", str(tmp_path / "none.toml")), "none.toml"),
        (("--dir", str(tmp_path)), "has no replica certificate"),
    ):
        code, out, errors = await init(tmp_path, *options)
        assert (code, out) == (1, "")
        assert reason in errors
