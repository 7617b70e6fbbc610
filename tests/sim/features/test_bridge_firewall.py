"""Security groups on bridges, from the API to the filters of simulated nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from agent.hypervisor.port import DomainDefinition
from agent.simulated.fabric import MigrationTimes
from agent.simulated.firewalls import SimulatedFirewalls
from controlplane.commands.resources import networks
from controlplane.features.security_groups.schemas import (
    NewSecurityGroup,
    NicPatch,
    SecurityGroupPatch,
)
from controlplane.features.security_groups.services.groups import change_group, create_group
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.services.checks.vms import check_vm
from controlplane.services.resources.networks import change_network, create_network
from controlplane.services.schemas.networks import NetworkPatch, NewNetwork
from controlplane.services.vm.vms import act_on_vm, delete_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import FILTERED, PLACED, condition
from shared.errors import HypervisorError
from shared.journals.migration import MigrationStage
from shared.model import NicSpec, ObservedPower, OperationState, Vm
from shared.parts.firewall import NicFirewall
from tests.sim import bench as benches
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.node import SimNode

# Well below the agent's periodic check of each VM.
AT_ONCE_S = 3.0
WEB = (NicSpec(network="lan", groups=("web",)),)
PLAIN = (NicSpec(network="lan"),)


class Story:
    """A cluster of two nodes with the groups ``web`` and ``ssh``, and the VM ``web-1``."""

    def __init__(self, bench: Bench) -> None:
        self.bench = bench

    @property
    def vm(self) -> Vm:
        return next(iter(self.bench.judge.replay.vms.values()))

    @property
    def node(self) -> SimNode:
        return self.bench.cluster.nodes[self.bench.places()["web-1"]]

    @property
    def other(self) -> SimNode:
        return next(node for node in self.bench.cluster.nodes.values() if node is not self.node)

    def firewall(self, node: SimNode | None = None) -> NicFirewall | None:
        return next(iter((node or self.node).state.firewalls_of(self.vm.id)), None)

    def allowed(self, node: SimNode | None = None) -> str:
        firewall = self.firewall(node)
        return "unfiltered" if firewall is None else " ".join(map(str, firewall.inbound))

    def fault(self) -> str:
        found = condition(self.vm, FILTERED)
        return "" if found is None else found.message

    async def until_allowed(self, rules: str, limit_s: float = AT_ONCE_S) -> None:
        await self.bench.until(lambda: self.allowed() == rules, limit_s)

    async def set_groups(self, *groups: str) -> None:
        context = self.bench.cluster.context()
        await set_nic_groups(context, ADMIN, "web-1", "lan", NicPatch(groups=groups))

    async def set_rules(self, *rules: str) -> None:
        context = self.bench.cluster.context()
        await change_group(context, ADMIN, "web", SecurityGroupPatch(allow=rules))


def run(story: Callable[[Story], Awaitable[None]], nics: tuple[NicSpec, ...] = WEB) -> None:
    async def begin(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        for name, rules in (("web", ("tcp:443", "ping")), ("ssh", ("ping", "tcp:22"))):
            new = NewSecurityGroup(name=name, allow=rules)
            await create_group(bench.cluster.context(), ADMIN, new)
        await bench.make(nics=nics)
        await story(Story(bench))

    benches.run(begin)


def test_groups_and_their_rules_apply_to_a_running_guest_at_once() -> None:
    async def story(it: Story) -> None:
        await it.set_groups("web", "ssh")
        await it.until_allowed("tcp:443 ping tcp:22")
        await it.set_rules("tcp:80")
        await it.until_allowed("tcp:80 ping tcp:22")
        it.node.crash_agent()
        await it.set_groups()
        it.node.start_agent()
        await it.until_allowed("unfiltered", 10)
        await it.bench.settled()
        assert (it.vm.status.generation, [noted.type for noted in it.vm.status.conditions]) == (
            1,
            [PLACED],
        )
        node = it.node
        await it.bench.ended(await delete_vm(it.bench.cluster.context(), ADMIN, "web-1"))
        await it.bench.until(lambda: not node.state.filters, AT_ONCE_S)

    run(story, PLAIN)


def test_running_guest_gets_the_filter_of_tags_or_says_why_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    applied, faults = list[bool](), ["no nwfilter"]

    async def apply(_: object, definition: DomainDefinition, *, migrating: bool) -> None:
        if faults:
            raise HypervisorError(faults[0])
        applied.append(definition.ports[0].drops_tags)

    async def story(it: Story) -> None:
        context = it.bench.cluster.context()
        await create_network(context, ADMIN, NewNetwork(name="lan", guarded=False))
        await change_network(context, ADMIN, "lan", NetworkPatch(drop_tags=True))
        message = "its filters of VLAN tags are not enforced: no nwfilter"
        await it.bench.until(lambda: it.fault() == message, AT_ONCE_S)
        faults.clear()
        await it.bench.until(lambda: applied and not it.fault(), 10)
        assert (all(applied), it.vm.status.generation) == (True, 1)

    monkeypatch.setattr(SimulatedFirewalls, "apply", apply)
    # The bench's VM stands for that of another tenant.
    monkeypatch.setattr(networks, "DEFAULT_TENANT", "")
    run(story, PLAIN)


def test_guest_arrives_filtered_and_passes_old_connections_until_its_next_start() -> None:
    async def story(it: Story) -> None:
        source, destination, vm_id = it.node, it.other, it.vm.id
        operation = await it.bench.migrate()
        await it.bench.until(lambda: vm_id in destination.state.domains, look_s=0.001)
        firewalls = (it.firewall(source), it.firewall(destination))
        assert [found and found.moved for found in firewalls] == [False, True]
        assert (await it.bench.ended(operation)).state is OperationState.SUCCEEDED
        await it.bench.until(lambda: not source.state.filters, AT_ONCE_S)
        assert it.firewall() == firewalls[1]
        for action in (VmAction.STOP, VmAction.START):
            await it.bench.ended(await act_on_vm(it.bench.cluster.context(), ADMIN, vm_id, action))
        assert it.firewall() == firewalls[0]

    run(story)


@pytest.mark.parametrize("nics", [WEB, PLAIN], ids=["more groups", "first group"])
def test_groups_that_change_during_a_transfer_do_not_disturb_it(nics: tuple[NicSpec, ...]) -> None:
    async def story(it: Story) -> None:
        source = it.node
        source.state.fabric.times = MigrationTimes(transfer_s=30.0)
        operation = await it.bench.migrate()
        await it.bench.until(lambda: it.vm.id in it.other.state.domains)
        await it.set_groups("ssh")
        await asyncio.sleep(1)
        assert it.vm.status.migration is not None
        assert it.vm.status.migration.stage is MigrationStage.TRANSFER
        if nics is WEB:
            assert (it.allowed(), it.allowed(it.other), it.fault()) == (*["ping tcp:22"] * 2, "")
        else:
            assert "when the migration has ended" in it.fault()
        assert (await it.bench.ended(operation, 300)).state is OperationState.SUCCEEDED
        await it.bench.until(lambda: it.allowed() == "ping tcp:22" and not it.fault(), AT_ONCE_S)
        assert it.node is not source

    run(story, nics)


def test_node_without_bridge_firewall_gets_no_filtered_vm_and_reports_its_own() -> None:
    async def story(it: Story) -> None:
        it.node.state.filters_bridges = it.other.state.filters_bridges = False
        await it.bench.until(lambda: "agent_bridge_firewall" in it.fault(), AT_ONCE_S)
        findings = check_vm(it.vm, None, it.vm.created_at, sees_nodes=True)
        assert [finding.code for finding in findings] == ["vm_not_filtered"]
        await asyncio.sleep(AT_ONCE_S)
        refused = await it.bench.ended(await it.bench.migrate())
        assert "missing_bridge_firewall" in str(refused.error)

        it.node.state.guest_crashes(it.vm.id)
        await asyncio.sleep(60)
        placed = condition(it.vm, PLACED)
        assert (it.vm.status.generation, it.fault()) == (1, "")
        assert placed is not None
        assert not placed.status
        it.node.state.filters_bridges = True
        await it.bench.until(lambda: it.vm.status.power_seen is ObservedPower.RUNNING, 10)
        assert it.allowed() == "tcp:443 ping"

    run(story)


def test_failed_or_slow_change_is_shown_and_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    apply = SimulatedFirewalls.apply

    async def refuse(_: object, definition: DomainDefinition, *, migrating: bool) -> None:
        raise HypervisorError("iptables has failed")

    async def delay(
        self: SimulatedFirewalls, definition: DomainDefinition, *, migrating: bool
    ) -> None:
        await asyncio.sleep(15)
        await apply(self, definition, migrating=migrating)

    async def story(it: Story) -> None:
        for fault, words, port in ((refuse, "iptables has failed", 1), (delay, "still apply", 2)):
            monkeypatch.setattr(SimulatedFirewalls, "apply", fault)
            await it.set_rules(f"tcp:{port}")
            await it.bench.until(lambda: words in it.fault(), 12)  # noqa: B023
            monkeypatch.undo()
            await it.until_allowed(f"tcp:{port}", 11)
            await it.bench.until(lambda: not it.fault(), AT_ONCE_S)
        assert (it.vm.status.generation, it.vm.status.fault) == (1, None)

    run(story)
