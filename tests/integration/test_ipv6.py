"""Tests a replica with an IPv6 address: users, joining nodes and agents reach it."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
import tomli_w

from controlplane.services.schemas.node_views import NewJoinTokenView
from shared.messages.protocol import Welcome
from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.joining_node import JoiningNode
from tests.integration.replica_api import Api
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.integration.stranger import Stranger

pytestmark = pytest.mark.etcd


def known_by_ipv6(cell: Cell) -> ReplicaProcess:
    """Return a replica that listens everywhere, as one that is installed does."""
    cell.files.add_replica("r1", "::1")
    replica = ReplicaProcess(cell)
    config = tomllib.loads(replica.config_file.read_text())
    for section in ("api", "agents"):
        config[section]["listen"] = config[section]["listen"].replace("127.0.0.1", "0.0.0.0")
        config[section]["advertise"] = config[section]["advertise"].replace("127.0.0.1", "[::1]")
    replica.config_file.write_text(tomli_w.dumps(config))
    replica.api_url = config["api"]["advertise"]
    replica.agents_address = config["agents"]["advertise"]
    return replica


async def test_a_node_joins_and_is_greeted_over_ipv6(
    module_etcd: EtcdCluster, tmp_path: Path
) -> None:
    with Cell(module_etcd.endpoints) as cell, known_by_ipv6(cell) as replica:
        async with Api(replica.api_url, cell, cell.token) as api:
            token = (await api.post(NewJoinTokenView, "/join-tokens", {"nodes": ["n1"]})).token
        node = JoiningNode(tmp_path / "n1", "n1", replica.agents_address)
        status, said = await node.join(token, [replica.api_url])
        assert status == 0, said
        port = replica.agents_address.rpartition(":")[2]
        # Also as nobody would write it, and to those who know another address of it.
        for address in ("[::1]", "[0:0:0:0:0:0:0:1]", "127.0.0.1"):
            async with Stranger(f"{address}:{port}", node.material) as agent:
                assert isinstance(await agent.greet("n1"), Welcome), address
