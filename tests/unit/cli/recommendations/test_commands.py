"""Goes the whole way: agents' samples of 30 days on two replicas, to `novacron recommendation`."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.sessions.peer_vm_days import ClusterVmDays
from controlplane.telemetry import metrics_history
from controlplane.telemetry.windows import Windows
from shared.messages.samples import Sample
from shared.messages.vm_day_rows import GatherRows
from shared.model import Power
from shared.parts.guest_requests import RequestKind
from shared.text.units import MIB
from tests.worlds.api.world import REPLICA
from tests.worlds.cli.fake_api import served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi
from tests.worlds.core.peers import Replica
from tests.worlds.features.advised_world import NOW, Advised

__all__ = ["cell"]

PRICES = "--currency EUR --vcpu-hour 0.01 --memory-gib-hour 0.004 --disk-gib-month default=0.12"
PASS_MIN = 360


class Replicas:
    """Two replicas of a world, and an agent that sends a sample a minute to one of them."""

    def __init__(self, world):
        self.world = world
        self.r1, self.r2 = self.both = [
            Replica(name, windows=Windows(60.0, 60.0 * (PASS_MIN + 5))) for name in ("r1", "r2")
        ]
        self.r1.peers["r2"], self.r2.peers["r1"] = self.r2, self.r1
        self.now_s = (NOW - timedelta(days=30)).timestamp()
        self._cpu_s = {}
        registered = [replace(REPLICA, name=name, agent_address=name) for name in ("r1", "r2")]
        r1 = self.r1
        days = ClusterVmDays("r1", r1.metrics_history, r1.cpu_week, lambda: registered, r1.call)
        world.context.ports[GatherRows] = days
        world.context = replace(world.context, figures=r1.reads)

    def send(self, minutes, replica, cpus):
        """Let guests use so many CPUs each; all report 6.5 GiB of available memory."""
        for _ in range(minutes):
            self.now_s += 60
            for vm_id, used in cpus.items():
                total = self._cpu_s[vm_id] = self._cpu_s.get(vm_id, 0.0) + 60 * used
                sample = Sample(
                    object=vm_id,
                    at=self.now_s - 1,
                    cpu_s_total=total,
                    memory_available_bytes=6656.0 * MIB,
                )
                replica.windows.add(sample)
        self.world.clock.at = NOW + timedelta(seconds=self.now_s - NOW.timestamp())
        self.r1.clock.at = self.r2.clock.at = self.world.clock.at

    async def store(self):
        for each in self.both:
            await each.metrics_history.record()
            await each.metrics_history.combine(lambda _: True, self.world.state.vcpus_of)

    async def run_month(self, cpus, peak):
        """The agent changes to r2 on the 11th day, and back on the 21st; r2 sees ``peak``."""
        for number in range(120):
            before, after = (
                self.r2 if 40 <= each < 80 else self.r1 for each in (number - 1, number)
            )
            self.send(37, before, cpus)
            self.send(23, after, cpus)
            self.send(15, after, cpus | peak if number == 60 else cpus)
            self.send(PASS_MIN - 75, after, cpus)
            await self.store()


@pytest.fixture
def admin(cell, tmp_path, monkeypatch):
    monkeypatch.setattr(metrics_history, "PAUSE_S", 0.0)
    directory, api = cell.root / "replicas" / "r1", RealApi()
    with served(api, directory / "controlplane.crt", directory / "controlplane.key"):
        person = Person(api, cell, tmp_path / "admin")
        person.environ["NOVACRON_TOKEN"] = api.world.token
        yield person
    api.loop.close()


def test_samples_of_30_days_on_two_replicas_become_a_size_and_a_shutdown(admin):
    api, world = admin.api, admin.api.world
    made = Advised(world)
    shop, demo = made.vm("shop-1"), made.vm("demo", 2)
    made.volume("export")
    admin.does(f"price-list create usual --from 2026-11 {PRICES}")
    made.pass_month()
    replicas, usual = Replicas(world), {shop: 0.6, demo: 0.004}
    api._client = world.client(token=None)
    api.loop.run_until_complete(replicas.run_month(usual, {shop: 2.7}))
    large, idle = shop.replace("vm", "too-large", 1), demo.replace("vm", "idle", 1)

    replicas.r1.peers["r2"] = None
    assert admin.does("recommendation ls -o name").split()[0].startswith("unattached-")
    assert "Replica r2 returned no metrics" in admin.stderr
    assert "2 continuously running VMs lack more than a day" in admin.stderr

    replicas.r1.peers["r2"] = replicas.r2
    replicas.send(2, replicas.r1, usual)
    listing = admin.does("recommendation ls")
    assert not admin.stderr
    # December has 744 hours: 6 vCPUs at 0.01, 12 GiB at 0.004, and 100 GiB at 0.12.
    assert (
        "free 6 vCPUs, 12 GiB of memory, 100 GiB of disk space and save 92.35 EUR per month"
        in listing
    )
    shown = admin.does(f"recommendation show {large}")
    assert "at most 2.7 of 8 vCPUs and 1.5 GiB of 8 GiB in 30 days" in shown

    applied = admin.does(f"recommendation apply {large}")
    assert applied == "shop-1: it will have 4 vCPUs and 4 GiB at its next start\n"
    next_size = world.state.vms[shop].record.next_size
    assert (next_size.vcpus, next_size.memory_mib) == (4, 4096)
    assert "outdated" in admin.fails(3, f"recommendation apply {large}")

    assert "--yes" in admin.fails(2, f"recommendation apply {idle}")
    replicas.send(1, replicas.r1, {demo: 1.0})
    assert "has been busy" in admin.fails(4, f"recommendation apply {idle} --yes")
    assert world.state.vms[demo].record.spec.power is Power.RUNNING
    for _ in range(5):
        replicas.send(300, replicas.r1, usual)
        api.loop.run_until_complete(replicas.r1.metrics_history.record())
    assert admin.does(f"recommendation apply {idle} --yes --no-wait").startswith("op")
    request = world.state.vms[demo].record.request
    assert (request.kind, request.deadline_s) == (RequestKind.SHUTDOWN, 600)


def test_wrong_uses_say_what_to_do(admin):
    made = Advised(admin.api.world)
    unattached = made.volume("export").replace("volume", "unattached", 1)
    admin.api._client = admin.api.world.client(token=None)
    assert admin.does("recommendation ls").startswith("No recommendations, as of")
    assert "need 30 days of history (30 days missing)" in admin.stderr
    made.pass_month()

    assert "recommendation ls for their ids" in admin.fails(3, "recommendation show export")
    assert "default volume rm export" in admin.fails(4, f"recommendation apply {unattached}")
    assert "exclusive" in admin.fails(2, f"recommendation dismiss {unattached} --undo --reason x")
    admin.does(f"recommendation dismiss {unattached} --reason", "for the tax office")
    assert "by admin: for the tax office" in admin.does(f"recommendation show {unattached}")
    assert admin.does("recommendation ls -o name") == ""
    assert admin.does("recommendation ls export --dismissed -o name") == f"{unattached}\n"
