"""Adds four nodes with tested power devices, a placement rule, and a recent drain."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import datetime
from functools import partial

from agent.simulated.watchdog import WatchdogNetwork
from controlplane.power.agents import identity
from controlplane.power.port import NoteSwitched, note_nothing
from controlplane.telemetry import health
from shared.messages.samples import Sample
from shared.model import Node
from shared.parts.inventory import DeviceFacts
from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.demo.topics.hardware import sample_hardware
from standalone.demo.topics.watchdogs import DemoWatchdog
from standalone.simulated_node import Plug, SimulatedNode

RACKS = {"n1": "a", "n2": "a", "n3": "b", "n4": "b"}
# A USB licence key, one in each rack.
DONGLE = "dongle"


def machines(measure: Callable[[Sample], Sample], present: datetime) -> tuple[SimulatedNode, ...]:
    plugs, network = {name: Plug() for name in RACKS}, WatchdogNetwork(lambda *_: [0.0])
    return tuple(
        SimulatedNode(
            name=name,
            plug=plugs[name],
            watchdog=DemoWatchdog(network, name, plugs[name]),
            cpus=16,
            memory_mib=128 * 1024,
            pool_gib=4096,
            labels={"rack": rack},
            devices=(DeviceFacts(name=DONGLE, count=1),) if name in ("n1", "n3") else (),
            ksm=True,
            has_migration_network=True,
            measure=measure,
            read_hardware=partial(sample_hardware, name, present),
        )
        for name, rack in RACKS.items()
    )


class SimulatedPower:
    """Implements ``PowerSwitch``: any device of a node switches its plug, and none is contacted."""

    def __init__(self, nodes: Iterable[SimulatedNode]) -> None:
        self._plugs = {node.name: node.plug for node in nodes}

    async def off(
        self, node: Node, known: Collection[str] = (), note: NoteSwitched = note_nothing
    ) -> None:
        await note([device for device, is_on in (await self.status(node)).items() if is_on])
        self._plugs[node.name].pull()

    async def on(self, node: Node, only: Collection[str] | None = None) -> None:
        self._plugs[node.name].put_in()

    async def status(self, node: Node) -> Mapping[str, bool]:
        devices = () if node.power is None else node.power.devices
        return dict.fromkeys(map(identity, devices), self._plugs[node.name].is_in)


async def _set_up_fencing(builder: Builder) -> None:
    for name in RACKS:
        device = {
            "agent": "fence_ipmilan",
            "address": f"{name}-bmc.example.com",
            "user": "fence",
            "password": "simulated",
            "options": {"cipher": "17"},
        }
        await builder.request("PUT", f"/nodes/{name}/power", {"devices": [device]})
        await builder.post(f"/nodes/{name}/actions/cordon", reason="Power device test")
        await builder.post(f"/nodes/{name}/actions/test-power")
        await builder.finish_operations()
        await builder.wait_for(name, builder.cluster.is_ready)
        await builder.post(f"/nodes/{name}/actions/uncordon")
    # Otherwise the last test's outage is still in the metrics at the next jump, and alerts fire.
    await builder.skip(health.PERIOD_S + 5)


async def _set_up_placement(builder: Builder) -> None:
    scheduler = {"spare_nodes": "warn", "memory_reserve_mib": 10 * 1024}
    await builder.request("PATCH", "/cluster/settings", {"scheduler": scheduler})
    await builder.post(
        "/placement-rules",
        name="vpn-in-rack-a",
        expression="!has(vm.labels.role) || vm.labels.role != 'vpn' || node.labels.rack == 'a'",
        message="VPN gateways need the uplink of rack a",
    )


async def _drain(builder: Builder) -> None:
    await builder.post("/nodes/n4/actions/drain", reason="Firmware update")


async def _uncordon(builder: Builder) -> None:
    """Leave the node empty, so that rebalancing has migrations to propose."""
    await builder.post("/nodes/n4/actions/uncordon")


STEPS = (
    Step(HISTORY_DAYS, _set_up_fencing),
    Step(HISTORY_DAYS, _set_up_placement),
    Step(12, _drain),
    Step(11.9, _uncordon),
)
