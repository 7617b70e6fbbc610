"""Assembles the sample cluster from its topics."""

from __future__ import annotations

from functools import partial

from controlplane.features.clouds.simulated import SimulatedCloud
from controlplane.features.ledger.times import LedgerTimes
from shared.providers.port import Providers
from standalone.demo.builder import LEDGER_TIMES, Builder
from standalone.demo.clock import DemoClock
from standalone.demo.topics import (
    backups,
    certificate,
    clouds,
    containers,
    costs,
    deleted,
    encryption,
    exports,
    imports,
    kubernetes,
    library,
    live_changes,
    networks,
    nodes,
    notifications,
    policies,
    replication,
    schedules,
    storage,
    tenants,
    updates,
    vm_groups,
    vms,
    watchdogs,
)
from standalone.demo.usage import Usage
from standalone.simulated import VAULT_ADDRESS, ClusterSetup, SimulatedCluster

# The cell id is part of every object's id. The console recognizes the sample by it.
CELL = "sample"


def sample_setup(clock: DemoClock, api_port: int, password: str) -> ClusterSetup:
    """Return the setup of the sample cluster; ``password`` is that of its tenant member."""
    present, usage = clock.now() + clock.lag, Usage()
    provider = SimulatedCloud()
    steps = (
        *watchdogs.STEPS,
        *updates.STEPS,
        *nodes.STEPS,
        *tenants.steps(password),
        *networks.STEPS,
        *library.STEPS,
        *costs.STEPS,
        *certificate.STEPS,
        *vms.STEPS,
        *live_changes.STEPS,
        *containers.STEPS,
        *clouds.steps(provider),
        *vm_groups.STEPS,
        *storage.STEPS,
        *deleted.STEPS,
        *encryption.STEPS,
        *kubernetes.STEPS,
        *exports.STEPS,
        *backups.steps(present),
        *replication.STEPS,
        *imports.STEPS,
        *notifications.STEPS,
        *schedules.steps(present),
        *policies.STEPS,
    )

    async def populate(cluster: SimulatedCluster) -> None:
        clouds.reach_from(cluster.vaults.reached(VAULT_ADDRESS), provider)
        await Builder(cluster, clock, usage).replay(steps, present)

    machines, adapters = nodes.machines(usage.measure, present), notifications.adapters()
    adapters[LedgerTimes] = LEDGER_TIMES
    adapters[Providers] = provider
    return ClusterSetup(
        nodes=machines,
        clock=clock,
        cell=CELL,
        api_port=api_port,
        power=nodes.SimulatedPower(machines),
        adapters=adapters,
        populate=populate,
        tasks=(partial(updates.reboot_updated, machines),),
    )
