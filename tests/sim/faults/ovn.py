"""Faults of OVN: its databases on replicas, and its daemons on nodes. Each ends by itself."""

from __future__ import annotations

from agent.hypervisor.ovn_faults import OvnFault
from controlplane.features.ovn.simulated import DEBIAN_12, DEBIAN_13
from tests.sim.faults.scene import Fault, Scene

# Long enough, at times, for a node to be recorded as behind, and for a migration to give up.
NODE_FAULT_S = (1.0, 100.0)


async def kill_databases(scene: Scene) -> None:
    scene.replica().ovn.kill()


async def hang_databases(scene: Scene) -> None:
    databases = scene.replica().ovn
    databases.hangs = databases.is_running
    await scene.last_briefly_or_long()
    databases.hangs = False


async def delete_databases(scene: Scene) -> None:
    for replica in scene.cluster.replicas.values():
        replica.ovn.lose_copy()


async def break_databases(scene: Scene) -> None:
    databases = scene.replica().ovn
    databases.fault = "No space left on device"
    databases.kill()
    await scene.last_briefly_or_long()
    databases.fault = ""


async def upgrade_databases(scene: Scene) -> None:
    """Give a replica a newer release than the nodes have, and take it back."""
    databases = scene.replica().ovn
    databases.installed = DEBIAN_13
    databases.kill()
    await scene.last_briefly_or_long()
    databases.installed = DEBIAN_12
    databases.kill()


async def deafen_controller(scene: Scene) -> None:
    node = scene.node()
    node.ovn.deafen()
    await scene.last(*NODE_FAULT_S)
    node.ovn.mend()


async def stop_daemon(scene: Scene) -> None:
    node = scene.node()
    node.ovn.fail(scene.rng.choice((OvnFault.NO_CONTROLLER, OvnFault.NO_SWITCH)))
    await scene.last(*NODE_FAULT_S)
    node.ovn.mend()


FAULTS_OF_OVN: tuple[Fault, ...] = (
    kill_databases,
    hang_databases,
    delete_databases,
    break_databases,
    upgrade_databases,
    deafen_controller,
    stop_daemon,
)
