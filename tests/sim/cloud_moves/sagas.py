"""Prepares and asks for the sagas of moves to clouds, for ``saga_world.py``."""

from controlplane.features.backups.schemas import NewBackup
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.cloud_moves import services
from controlplane.features.cloud_moves.commands.departures import MIGRATE, RESTORE
from controlplane.features.cloud_moves.commands.returns import RETURN
from controlplane.features.cloud_moves.schemas import CloudRestoreOrder
from tests.sim.cloud_moves.bench import ORDER, create_web, migrate, migrate_back, prepare_cloud
from tests.sim.cluster import ADMIN
from tests.sim.workloads.backups import TARGETS


async def _ended(world, request):
    operation = await request
    await world.until(lambda: operation.id in world.replay.finished)
    return operation


async def _web(world):
    await prepare_cloud(world.cluster)
    world.cluster.cloud.transition_s = 0.5
    return (await _ended(world, create_web(world.cluster))).target


async def _backup(world):
    vm_id, order = await _web(world), NewBackup(target=TARGETS[0])
    saved = await _ended(world, back_up_vm(world.cluster.context(), ADMIN, vm_id, order))
    return saved.details.backup


async def _restore(world, backup):
    order = CloudRestoreOrder(name="copy", **ORDER)
    await services.restore_to_cloud(world.cluster.context(), ADMIN, backup, order)


async def _moved(world):
    vm_id = await _web(world)
    await _ended(world, migrate(world.cluster))
    return vm_id


# By kind: how to prepare its target, and how to ask for it.
MOVES = {
    RESTORE: (_backup, _restore),
    MIGRATE: (_web, lambda world, vm_id: migrate(world.cluster, vm_id)),
    RETURN: (_moved, lambda world, vm_id: migrate_back(world.cluster, vm_id)),
}
