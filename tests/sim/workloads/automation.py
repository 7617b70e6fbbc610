"""Adds what acts by itself to the load, and people who keep changing their minds about it.

There are a VM group, schedules, expiry, jobs, rules, a security group, containers and a cloud.
Their VMs belong to the default tenant, so the other workloads move, copy and delete them too. This
module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from typing import Any

from controlplane.api.route import BASE
from controlplane.commands.expiry import ExpiryOrder
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.alerts.schemas import AlertQuery
from controlplane.features.alerts.services.alerts import list_alerts
from controlplane.features.costs.schemas import CostQuery
from controlplane.features.costs.services.reports import get_costs
from controlplane.features.forecast.schemas import ForecastQuery
from controlplane.features.forecast.services.forecasts import get_forecasts
from controlplane.features.policies.schemas import NewAdmissionRule, NewEventRule
from controlplane.features.policies.services.admission_rules import create_admission_rule
from controlplane.features.policies.services.event_rules import create_event_rule, set_state
from controlplane.features.recommendations.schemas import RecommendationQuery
from controlplane.features.recommendations.services.recommendations import list_recommendations
from controlplane.features.schedules.schemas import NewSchedule
from controlplane.features.schedules.services.schedules import create_schedule
from controlplane.features.security_groups.schemas import NewSecurityGroup
from controlplane.features.security_groups.services import groups as security_groups
from controlplane.features.selftest.schemas import NewSelftest
from controlplane.features.selftest.services.selftests import start_selftest
from controlplane.features.vm_groups.schemas import NewVmGroup, TimesPatch
from controlplane.features.vm_groups.services.groups import create_group
from controlplane.services.checks.findings import list_findings
from controlplane.services.context import Context, Principal
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.resources.templates import NewTemplate, create_template
from controlplane.services.schemas.networks import NewNetwork
from controlplane.services.schemas.requests import VmOrder
from controlplane.services.spec.vm_defaults import resolved_vm
from controlplane.services.vm.tpm import TpmResetOrder, reset_tpm
from controlplane.services.vm.vms import change_vm, create_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition, is_deleted
from shared.model import DEFAULT_TENANT, NicSpec, Vm
from shared.parts.containers import ContainerPatch, Mount
from shared.parts.spec_parts import DiskSource, NewDisk
from shared.records.policies import Mode, RuleAction, RuleState
from shared.records.spec_patch import BootPatch, HardwarePatch, SpecParts
from tests.sim.cluster import ADMIN, SimCluster
from tests.sim.components.images import add_container_image
from tests.sim.components.node import SHARED_POOL
from tests.sim.invariants.decisions import DENIED, OFFICE, PLAN, SNAPSHOTS
from tests.sim.observers.decisions import Answered, Asked, Setting, Term
from tests.sim.observers.guest_witness import GuestWitness
from tests.sim.observers.replay import Replay
from tests.sim.virtual_loop import true_time_s
from tests.sim.workloads.people import NETWORK, SECURITY_GROUP, People, call
from tests.worlds.features.clouds import connect_cloud, create_at_cloud

GROUP = "web"
TEMPLATES = ("one", "two")
CONTAINER_IMAGES = ("v1", "v2")
PREFIX = "own-"
VMS_MAX = 5
MEMORY_MIB = 128
PAUSE_S = (1.0, 14.0)
KEEP_S = 60
# A date comes within the run, or only for a clock that jumps.
SOON_S = (70.0, 240.0)
LATER_S = (2 * 3600.0, 20 * 3600.0)
GROUP_TIMES = TimesPatch(notice_s=5, settle_s=10, ready_within_s=120, replace_after_s=60)
REPORTS = {
    "alerts": call(list_alerts, AlertQuery()),
    "costs": call(get_costs, CostQuery()),
    "findings": call(list_findings),
    "forecast": call(get_forecasts, ForecastQuery()),
    "recommendations": call(list_recommendations, RecommendationQuery()),
}


class Automation:
    """``witness`` must be told all that happens in the cluster."""

    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"automation of {seed}")
        self._made = 0
        self.people = People(cluster, replay, random.Random(self._rng.getrandbits(64)))
        self.people.outcomes = outcomes
        self.witness = GuestWitness(cluster, replay)

    async def begin(self) -> None:
        """Create all that VMs refer to, in a cluster without faults."""
        context, count, shutdown_s = (
            self._cluster.context(),
            self._rng.randint(1, 2),
            self._minute(),
        )
        for subject, setting, value in (
            (GROUP, Setting.COUNT, count),
            (GROUP, Setting.TEMPLATE, TEMPLATES[0]),
            (OFFICE, Setting.SHUTDOWN_AT, shutdown_s),
            (SNAPSHOTS, Setting.KEEP, 1),
            (PLAN, Setting.KEEP, 2),
        ):
            self._cluster.observe(Asked(subject, setting, value, true_time_s()))
            self._cluster.observe(Answered(subject, setting, is_done=True))
        network = NewNetwork(name=NETWORK, subnet="10.77.4.0/24", bridge="br0")
        await NETWORKS.create(context, ADMIN, network)
        allowed = NewSecurityGroup(name=SECURITY_GROUP, allow=("tcp:80",))
        await security_groups.create_group(context, ADMIN, allowed)
        for name in TEMPLATES:
            spec = self._spec(f"nova.agent v={name}", is_filtered=True)
            await create_template(context, ADMIN, NewTemplate(name=name, spec=spec))
        group = NewVmGroup(name=GROUP, template=TEMPLATES[0], count=count, times=GROUP_TIMES)
        await create_group(context, ADMIN, group)
        hours = self.people.office_hours(shutdown_s)
        for schedule in (
            NewSchedule(name=OFFICE, labels={OFFICE: "yes"}, **hours),
            NewSchedule(
                name=SNAPSHOTS, labels={SNAPSHOTS: "yes"}, snapshot=True, every_s=300, keep=1
            ),
        ):
            await create_schedule(context, ADMIN, schedule)
        for name in CONTAINER_IMAGES:
            await add_container_image(self._cluster, name)
        await _add_rules(context)
        await connect_cloud(context)

    async def run(self, duration_s: float) -> None:
        steps = {
            self._create: 7,
            self._change_expiry: 5,
            self._protect: 3,
            self._filter: 2,
            self._add_tpm: 2,
            self._restart: 2,
            self._scale: 3,
            self._update: 1,
            self._hang: 1,
            self._reschedule: 2,
            self._break_rule: 1,
            self._read_report: 2,
            # Its guest writes by itself, which the witnesses of clones and moves do not expect.
            self._test_node: 0.4 if self._replay.decisions.lost else 0.0,
        }
        end_s = true_time_s() + duration_s
        async with asyncio.TaskGroup() as under_way:
            while true_time_s() < end_s:
                (step,) = self._rng.choices(list(steps), list(steps.values()))
                under_way.create_task(step())
                await asyncio.sleep(self._rng.uniform(*PAUSE_S))

    async def change_minds(self) -> None:
        """Make some of the decisions whose loss would cost data."""
        steps = (
            self._change_expiry,
            self._change_expiry,
            self._protect,
            self._add_tpm,
            self._scale,
        )
        await asyncio.gather(*(step() for step in steps if self._rng.random() < 0.6))

    async def help_waiting_vms(self) -> None:
        """Let users give up VMs that wait for room, and reset TPMs that have no secret to lose."""
        for vm in self.own_vms(members=True):
            if vm.protected and (placed := condition(vm, PLACED)) and not placed.status:
                await self.people.decide(vm.id, Setting.PROTECTED, False)
        # In its grace period, a member holds capacity that its successor may wait for.
        members = [vm for vm in self.own_vms(members=True) if vm.member]
        if any((placed := condition(vm, PLACED)) and not placed.status for vm in members):
            for vm in members:
                if vm.member and vm.member.grace_since and not vm.protected:
                    await self.people.delete(vm.id)
        for vm in list(self._replay.vms.values()):
            lacks_state = vm.status.fault and vm.status.fault.code == "tpm_state_missing"
            if lacks_state and self.witness.may_reset_tpm(vm.id):
                await self.people.act(vm.id, VmAction.STOP)
                await self.people.send("reset TPM", call(reset_tpm, vm.id, TpmResetOrder()))

    def own_vms(self, *, members: bool = False) -> list[Vm]:
        return [
            vm
            for _, vm in sorted(self._replay.vms.items())
            if vm.tenant == DEFAULT_TENANT and not vm.deleting and not is_deleted(vm)
            if vm.name.startswith(PREFIX) or (members and vm.member is not None)
        ]

    def _some(self, vms: list[Vm]) -> list[Vm]:
        return self._rng.sample(vms, min(1, len(vms)))

    def _local_vms(self) -> list[Vm]:
        return [vm for vm in self.own_vms() if vm.cloud is None]

    def _time(self) -> float:
        return round(
            true_time_s() + self._rng.uniform(*self._rng.choice((SOON_S, SOON_S, LATER_S)))
        )

    def _minute(self) -> float:
        """Return a time that a schedule can have."""
        time_s = self._time() + 60
        date = self.people.date_at(time_s)
        return time_s - date.second - date.microsecond / 1e6

    def _spec(self, cmdline: str, *, is_filtered: bool, **fields: Any) -> SpecParts:
        pool = self._rng.choice(("default", SHARED_POOL))
        parts = {
            "boot": BootPatch(kernel="tiny-kernel", cmdline=cmdline),
            "disks": (NewDisk(name="root", size_gib=1, pool=pool),),
            "nics": (NicSpec(network=NETWORK, groups=(SECURITY_GROUP,) * is_filtered),),
        }
        if "container" in fields:
            del parts["boot"]
        return SpecParts(vcpus=1, memory_mib=MEMORY_MIB, **(parts | fields))

    async def _create(self) -> None:
        if len(self.own_vms()) >= VMS_MAX:
            await self._delete()
            return
        self._made += 1
        name, rng = f"{PREFIX}{self._made}", self._rng
        kind = rng.choice(("expiring", "expiring", "lasting", "job", "container", "cloud"))
        if kind == "cloud":
            await self.people.send("rent", lambda context, _: create_at_cloud(context, name))
            return
        values: dict[Setting, Any] = {Setting.FILTERED: rng.random() < 0.6, Setting.EXPIRY: None}
        expiry, cmdline, fields = None, "", _container() if kind == "container" else {}
        if kind == "job":
            values[Setting.EXPIRY] = Term(None, KEEP_S)
            expiry = ExpiryOrder(once=True, keep_s=KEEP_S)
            cmdline = f"nova.exit=poweroff@{rng.randint(10, 150)}"
        elif kind == "expiring":
            term = values[Setting.EXPIRY] = Term(self._time(), KEEP_S)
            expiry = ExpiryOrder(until=self.people.date_at(term.until_s), keep_s=KEEP_S)
        if kind != "container":
            values[Setting.TPM] = rng.random() < 0.5
            fields["hardware"] = HardwarePatch(tpm=values[Setting.TPM])
        spec = self._spec(cmdline, is_filtered=values[Setting.FILTERED], **fields)
        labels = {label: "yes" for label in (OFFICE, SNAPSHOTS) if rng.random() < 0.4}
        order = VmOrder(name=name, spec=spec, labels=labels, expiry=expiry)
        await self.people.announce(f"create {kind}", name, values, call(_create_vm, order))

    async def _delete(self) -> None:
        for vm in self._some(self.own_vms(members=True)):
            await self.people.delete(vm.id)

    async def _change_expiry(self) -> None:
        """Mostly keep a VM that would expire, for longer or for good."""
        vms = [vm for vm in self._local_vms() if vm.expiry is not None or self._rng.random() < 0.3]
        for vm in self._some(vms):
            is_job = Term(None, KEEP_S) in self._replay.decisions.possible(vm.id, Setting.EXPIRY)
            cancels = is_job or (vm.expiry is not None and self._rng.random() < 0.6)
            term = None if cancels else Term(self._time(), KEEP_S)
            await self.people.decide(vm.id, Setting.EXPIRY, term)

    async def _protect(self) -> None:
        vms = self.own_vms(members=True)
        for vm in self._some([vm for vm in vms if vm.protected or vm.member or vm.expiry]):
            await self.people.decide(vm.id, Setting.PROTECTED, not vm.protected)

    async def _filter(self) -> None:
        for vm in self._some(self._local_vms()):
            await self.people.decide(vm.id, Setting.FILTERED, not vm.spec.nics[0].groups)

    async def _add_tpm(self) -> None:
        vms = [vm for vm in self._local_vms() if not (vm.spec.container or vm.spec.hardware.tpm)]
        for vm in self._some(vms):
            await self.people.act(vm.id, VmAction.STOP)
            await self.people.decide(vm.id, Setting.TPM, True)
            await self.people.act(vm.id, VmAction.START)
            if self._rng.random() < 0.5:
                await self.people.act(vm.id, VmAction.STOP)

    async def _restart(self) -> None:
        """Stop a VM and start it again; a container gets another image."""
        for vm in self._some(self.own_vms()):
            if vm.spec.container is not None:
                patch = VmPatch(next_image=self._rng.choice(CONTAINER_IMAGES))
                await self.people.send("update container", call(change_vm, vm.id, patch))
            await self.people.act(vm.id, VmAction.STOP)
            await self.people.act(vm.id, VmAction.START)

    async def _scale(self) -> None:
        await self.people.decide(GROUP, Setting.COUNT, self._rng.randint(1, 3))

    async def _update(self) -> None:
        await self.people.decide(GROUP, Setting.TEMPLATE, self._rng.choice(TEMPLATES))

    async def _hang(self) -> None:
        for vm in self._some([vm for vm in self.own_vms(members=True) if vm.member]):
            self._cluster.trace.note(f"guest {vm.id} hangs")
            for node in self._cluster.nodes.values():
                if vm.id in node.state.domains:
                    node.state.domains[vm.id].is_hung = True

    async def _reschedule(self) -> None:
        subject = self._rng.choice((OFFICE, OFFICE, SNAPSHOTS, PLAN))
        if subject == OFFICE:
            await self.people.decide(OFFICE, Setting.SHUTDOWN_AT, self._minute())
        else:
            await self.people.decide(subject, Setting.KEEP, self._rng.choice((1, 3)))

    async def _break_rule(self) -> None:
        for vm in self._some(self.own_vms(members=True)):
            patch = VmPatch(labels={DENIED: "yes"})
            await self.people.send("break a rule", call(change_vm, vm.id, patch))

    async def _test_node(self) -> None:
        new = NewSelftest(nodes=(self._rng.choice(list(self._cluster.nodes)),), pools=("default",))

        async def start(context: Context, who: Principal) -> None:
            self._cluster.control_plane(context.replica).features.load_for_path(f"{BASE}/selftests")
            await start_selftest(context, who, new)

        await self.people.send("self-test", start)

    async def _read_report(self) -> None:
        name = self._rng.choice(list(REPORTS))

        async def read(context: Context, who: Principal) -> None:
            self._cluster.control_plane(context.replica).features.load_for_path(f"{BASE}/{name}")
            await REPORTS[name](context, who)

        await self.people.send(f"read {name}", read)


async def _create_vm(context: Context, who: Principal, order: VmOrder) -> None:
    with resolved_vm(context, who, order) as new:
        await create_vm(context, who, new)


def _container() -> dict[str, Any]:
    root = NewDisk(name="root", size_gib=1, source=DiskSource(image=CONTAINER_IMAGES[0]))
    return {
        "disks": (root, NewDisk(name="data", size_gib=1)),
        "container": ContainerPatch(env={"A": "a"}, mounts=(Mount(disk="data", path="/data"),)),
    }


async def _add_rules(context: Context) -> None:
    expression = f"!('{DENIED}' in vm.labels)"
    denial = NewAdmissionRule(name=DENIED, expression=expression, message="No", mode=Mode.DENY)
    await create_admission_rule(context, ADMIN, denial)
    condition = f"'{SNAPSHOTS}' in vm.labels"
    rule = NewEventRule(
        name="keep", on=("vm.stopped",), condition=condition, action=RuleAction.SNAPSHOT
    )
    await create_event_rule(context, ADMIN, rule)
    await set_state(context, ADMIN, rule.name, state=RuleState.ENABLED)
