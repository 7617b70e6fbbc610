"""Runs schedules through the command and the API, with the leader's loop and scripted guests."""

from datetime import datetime, timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.vm.attempts import PermitStart
from controlplane.commands.vm.reports import ObserveVm
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.schedules.reconcilers import RunSchedules
from shared.messages.protocol import VmReport
from shared.model import ObservedPower, Vm
from tests.worlds.api.world import SYSTEM
from tests.worlds.cli.fake_api import served
from tests.worlds.cli.real_api import Person, RealApi
from tests.worlds.core.term_parts import term_parts
from tests.worlds.features.vm_groups import SPEC

HOURLY = "schedule create hourly --label env=dev --snapshot --every 1h --keep 2"


class Office(Person):
    """An administrator of one node. It is noon on Sunday, 1 November 2026."""

    def __init__(self, api, cell, home):
        super().__init__(api, cell, home)
        self.world = world = api.world
        self.environ["NOVACRON_TOKEN"] = world.token
        self.node, self.is_trusted = world.join("n1"), True
        applier = SimpleNamespace(submit=world.submit, trusts_clock=lambda now: self.is_trusted)
        self.loop = RunSchedules(term_parts(applier=applier, state=world.state, clock=world.clock))

    def add(self, name, env="dev", **spec):
        spec = replace(SPEC, **spec)
        new = CreateVm(name=name, tenant="default", labels={"env": env}, spec=spec, by=SYSTEM)
        self.world.apply(new)
        self.world.run(self.vm(name).id, self.node)

    def vm(self, name):
        return self.world.state.named(Vm, name, "default")

    def put(self, record):
        self.world.state.put(record, self.world.state.revision)

    def at(self, clock, day=1):
        """Set the clock, run the loop, and return the requests that it has made."""
        seq = self.world.state.last_seq
        self.world.clock.at = datetime.fromisoformat(f"2026-11-{day:02}T{clock}Z")
        for _ in range(2):
            self.api.loop.run_until_complete(self.loop.reconcile())
        entries = (entry for key, entry in self.world.state.history.items() if key > seq)
        audited = (entry for entry in entries if getattr(entry, "action", "").startswith("vm."))
        return [f"{entry.action[3:].removeprefix('soft_')} {entry.name}" for entry in audited]

    def report(self, name, power=ObservedPower.RUNNING, **more):
        vm = self.vm(name)
        report = VmReport(
            vm_id=vm.id,
            generation=vm.status.generation,
            power=power,
            permit_used=True,
            answered_request=vm.request_number,
            disk_change=vm.disks.change,
            **more,
        )
        self.world.apply(ObserveVm(node_id=self.node, report=report, by=SYSTEM))

    def power_off(self, *names):
        for name in names:
            self.report(name, ObservedPower.SHUT_OFF)

    def boot(self, name):
        self.world.apply(PermitStart(vm_id=self.vm(name).id, by=SYSTEM, check=lambda *_: None))
        self.report(name)

    def set_node(self, state):
        self.world.apply(SetNodeState(node_id=self.node, state=state, by=SYSTEM))

    def findings(self):
        self.world.clock.at += timedelta(minutes=1)
        answer = self.api.loop.run_until_complete(self.world.client().get("/api/v1/findings"))
        return {item["code"]: item for item in answer.json()["items"]}


@pytest.fixture
def office(cell, tmp_path):
    directory, api = cell.root / "replicas" / "r1", RealApi()
    with served(api, directory / "controlplane.crt", directory / "controlplane.key"):
        person = Office(api, cell, tmp_path / "admin")
        person.add("web")
        yield person
    api.loop.close()
