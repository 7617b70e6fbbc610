"""Taking in samples: a node speaks for itself and for the VMs bound to it."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from controlplane.sessions.telemetry import ACKNOWLEDGED_TOGETHER, TelemetryServer
from controlplane.telemetry.windows import Windows
from shared.errors import Disconnected, Forbidden
from shared.messages.samples import Sample
from shared.messages.telemetry import Batch, BatchSeen, TelemetryHello, TelemetryRefused
from shared.transport.tls import Identity, ProcessRole
from tests.worlds.agent.pipes import PipeEnd, pipe
from tests.worlds.core.world import CoreWorld

IDENTITY = Identity(role=ProcessRole.AGENT, name="n1", cell="abc123")


class Kept(Windows):
    """Windows that record the samples put into them."""

    def __init__(self) -> None:
        super().__init__()
        self.objects: list[str] = []

    def add(self, sample: Sample) -> bool:
        self.objects.append(sample.object)
        return super().add(sample)


def serving(world: CoreWorld, windows: Windows) -> tuple[PipeEnd, asyncio.Future[None]]:
    ours, theirs = pipe()
    server = TelemetryServer(world.state, windows, world.clock)
    return ours, asyncio.ensure_future(server.serve(cast(Any, theirs), IDENTITY))


async def test_a_node_speaks_for_itself_and_its_vms() -> None:
    world, windows = CoreWorld(), Kept()
    mine = world.running("mine")
    here, world.node_id = world.node_id, world.join("n2")
    elsewhere = world.running("elsewhere")
    stream, server = serving(world, windows)
    await stream.send(TelemetryHello(node_name="n1", node_id=here, incarnation="i"))
    samples = [Sample(object=each, at=1.0) for each in (here, mine, elsewhere, world.node_id, "x")]
    await stream.send(Batch(number=5, samples=tuple(samples)))

    assert await stream.receive() == BatchSeen(number=5)
    assert windows.objects == [here, mine]
    await stream.close()
    with pytest.raises(Disconnected):
        await server


@pytest.mark.parametrize(("boot_id", "is_taken"), [("boot-1", True), ("boot-0", False)])
async def test_samples_of_a_replaced_machine_are_dropped(boot_id: str, is_taken: bool) -> None:
    world, windows = CoreWorld(), Kept()
    stream, _ = serving(world, windows)
    await stream.send(
        TelemetryHello(node_name="n1", node_id=world.node_id, incarnation="i", boot_id=boot_id)
    )
    await stream.send(Batch(number=1, samples=(Sample(object=world.node_id, at=1.0),)))
    await stream.receive()
    assert bool(windows.objects) is is_taken


async def test_the_clocks_of_nodes_that_send_samples_are_known() -> None:
    world, windows = CoreWorld(), Kept()
    stream, server = serving(world, windows)
    await stream.send(TelemetryHello(node_name="n1", node_id=world.node_id, incarnation="i"))
    now = world.clock.now().timestamp()
    for number in range(ACKNOWLEDGED_TOGETHER + 1):
        # The older batches have waited for a replica.
        ahead_s = 40.0 if number == ACKNOWLEDGED_TOGETHER else -300.0
        sample = Sample(object=world.node_id, at=now + ahead_s)
        await stream.send(Batch(number=number, samples=(sample,)))
    await stream.receive()
    await stream.receive()
    assert windows.clocks(now) == {world.node_id: pytest.approx(40.0, abs=0.1)}
    assert windows.clocks(now + 62) == {}, "it may send them to another replica by now"
    await stream.close()
    with pytest.raises(Disconnected):
        await server


@pytest.mark.virtual_clock
@pytest.mark.parametrize(("period_s", "answered"), [(10, [0, 3, 6]), (15, [0, 2, 4]), (60, [0, 1])])
async def test_rare_batches_are_acknowledged_in_smaller_groups(
    period_s: float, answered: list[int]
) -> None:
    world = CoreWorld()
    stream, server = serving(world, Kept())
    await stream.send(TelemetryHello(node_name="n1", node_id=world.node_id, incarnation="i"))
    for number in range(answered[-1] + 1):
        await stream.send(Batch(number=number, samples=()))
        await asyncio.sleep(period_s)
    assert [await stream.receive() for _ in answered] == [BatchSeen(number=n) for n in answered]
    await stream.close()
    with pytest.raises(Disconnected):
        await server


@pytest.mark.parametrize("fault", ["name", "id", "no hello"])
async def test_telemetry_without_a_hello_of_its_own_node_is_refused(fault: str) -> None:
    world = CoreWorld()
    stream, server = serving(world, Kept())
    hello = TelemetryHello(
        node_name="n2" if fault == "name" else "n1",
        node_id="node-other" if fault == "id" else world.node_id,
        incarnation="i",
    )
    await stream.send(Batch(number=1, samples=()) if fault == "no hello" else hello)

    assert isinstance(await stream.receive(), TelemetryRefused)
    with pytest.raises(Forbidden):
        await server
