"""Tests that a node filters without a gap while its ovn-controller starts again."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from controlplane.features.ovn.wiring import Rewiring
from tests.contract.networks.ovn_cases import (
    BLUE_2,
    LIMIT_S,
    RED_2,
    connected,
    group,
    passing,
    taken_in,
)
from tests.contract.networks.ovn_worlds import real_world

# For each request. A node that asks for its rows in several rounds then needs more than the two
# seconds for which it keeps its old flows.
DELAY_S = 1.2


@contextlib.asynccontextmanager
async def slow_database(port: int) -> AsyncIterator[str]:
    """Yield a remote that delays the requests to the database at a port."""

    async def pump(reader, writer, delay_s) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(65536):
                await asyncio.sleep(delay_s)
                writer.write(data)

    async def relay(from_node, to_node) -> None:
        from_database, to_database = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pump(from_node, to_database, DELAY_S), pump(from_database, to_node, 0))

    with contextlib.closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as server:
        yield f"ssl:127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.mark.long
async def test_closed_ports_stay_closed_while_a_new_controller_reads_the_database(
    tmp_path: Path,
) -> None:
    async with (
        real_world(tmp_path) as ovn,
        connected(ovn) as central,
        slow_database(ovn.settings["r1"].nodes_port) as remote,
    ):
        # Two filtered networks share the flows that pass a packet, but not those that drop it.
        policy = {"web": group(RED_2, "tcp:22"), "db": group(BLUE_2, "tcp:22")}
        await taken_in(central, Rewiring(policy=policy))

        await ovn.nodes["n2"].restart_controller([remote])
        await central.write(Rewiring(policy={"web": group(RED_2, "tcp:22", "ping")}))

        seen = set()
        async with asyncio.timeout(LIMIT_S):
            while (passed := await passing(ovn)) != ["tcp:22", "ping"]:
                seen.add(tuple(passed))
        assert seen == {("tcp:22",)}
