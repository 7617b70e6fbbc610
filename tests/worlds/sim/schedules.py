"""Starts a simulated cluster with a schedule, and moves its clocks."""

import asyncio
from datetime import timedelta

from controlplane.features.schedules.schemas import NewSchedule
from controlplane.features.schedules.services.schedules import create_schedule
from controlplane.services.schemas.requests import NewVm
from controlplane.services.vm.vms import create_vm
from shared.model import BootSpec, VmSpec
from tests.sim.bench import ADMIN

DEV = {"env": "dev"}
OFFICE = NewSchedule(name="office", labels=DEV, start="07:00", shutdown="19:00")
BOOT = BootSpec(kernel="tiny-kernel")


async def call(bench, use_case, *arguments):
    return await use_case(bench.cluster.context(), ADMIN, *arguments)


async def start(bench, schedule, *names, **spec):
    """Start a cluster with VMs and their schedule; it is just after midnight."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    for name in names:
        new = NewVm(name=name, labels=DEV, spec=VmSpec(vcpus=1, memory_mib=256, boot=BOOT, **spec))
        await bench.ended(await call(bench, create_vm, new))
    await call(bench, create_schedule, schedule)


def jump(bench, hour):
    """Put all clocks forward to the next such hour."""
    now = bench.cluster.clock.now()
    then = now.replace(hour=hour, minute=0, second=0, microsecond=0)
    bench.cluster.skip(((then - now) % timedelta(days=1)).total_seconds())


async def change_leader(bench, off_s=0.0):
    """Kill the leader; the clock of the next one is off by ``off_s``."""
    (replica,) = bench.cluster.replicas.values()
    replica.crash()
    bench.cluster.skip(off_s)
    replica.start()
    await asyncio.wait_for(bench.cluster.until_ready(), 60)


def vm(bench, name):
    return next(found for found in bench.judge.replay.vms.values() if found.name == name)


def running(bench):
    ids = {vm_id for node in bench.cluster.nodes.values() for vm_id in node.found().running}
    return {found.name for found in bench.judge.replay.vms.values() if found.id in ids}
