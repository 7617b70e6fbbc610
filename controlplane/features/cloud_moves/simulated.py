"""Connects a simulated vault to a simulated cloud, as an import source and for uploads."""

from __future__ import annotations

from controlplane.features.backups.simulated import SimulatedVault
from controlplane.features.backups.simulated_sources import OldVm, SimulatedSource
from controlplane.features.clouds.simulated import SimulatedCloud
from shared.errors import SourceFailed
from shared.messages.source_calls import CopyDisks
from shared.messages.source_vms import FoundDisk, FoundNic, FoundVm, Obstacle
from shared.parts.cloud_instance import InstanceState
from shared.parts.hardware import DiskBus, NicModel
from shared.providers.port import LOCK_TAG, Instance, PowerAction
from shared.records.imports import CLOUD_SCHEME
from shared.text.units import GIB


def connect(vault: SimulatedVault, cloud: SimulatedCloud, name: str, url: str) -> CloudSource:
    """Let a vault reach the account that is the cloud ``name``, at the provider ``url``."""
    source = vault.sources.at[CLOUD_SCHEME + name] = CloudSource(CLOUD_SCHEME + name, cloud)
    vault.uploads.clouds[url] = cloud.artifacts
    return source


class _InstanceVm(OldVm):
    """Shows an instance as a source's VM; all state is the cloud's."""

    def __init__(self, cloud: SimulatedCloud, instance: Instance) -> None:
        self._cloud, self._id = cloud, instance.id
        self.found = _described(instance)
        self.disks = {disk.id: cloud.blocks.setdefault(disk.id, {}) for disk in instance.disks}
        self.autostart = False

    @property
    def runs(self) -> bool:
        return self._cloud.machines[self._id].state is not InstanceState.STOPPED

    @property
    def starts(self) -> int:  # type: ignore[override]
        return self._cloud.starts[self._id]

    @property
    def locked(self) -> bool:
        return LOCK_TAG in self._cloud.machines[self._id].tags

    @locked.setter
    def locked(self, is_locked: bool) -> None:
        tags = {k: v for k, v in self._cloud.machines[self._id].tags.items() if k != LOCK_TAG}
        self._cloud.change(self._id, tags=tags | ({LOCK_TAG: "locked"} if is_locked else {}))

    def start(self) -> None:
        self._cloud.power(self._id, PowerAction.START)

    def shut_down(self) -> None:
        self._cloud.power(self._id, PowerAction.SHUTDOWN)


class CloudSource(SimulatedSource):
    def __init__(self, url: str, cloud: SimulatedCloud) -> None:
        super().__init__(url)
        self.host_key = self.authorized_line = ""
        self._cloud = cloud

    def refresh(self) -> None:
        self._cloud.advance()
        self.vms = {key: _InstanceVm(self._cloud, one) for key, one in self._cloud.machines.items()}

    def content(self, vm: OldVm, request: CopyDisks) -> dict[str, dict[int, int]]:
        stored = self._cloud.artifacts.stored
        if not set(request.snapshots.values()) <= stored.keys():
            raise SourceFailed("a snapshot does not exist")
        return {
            disk.name: dict(stored[request.snapshots[disk.ref]].blocks) for disk in request.disks
        }


def _described(instance: Instance) -> FoundVm:
    store = Obstacle(code="instance_store", message=f"a stop would lose {instance.stop_loses}")
    return FoundVm(
        key=instance.id,
        name=instance.name or instance.id,
        kind="EC2",
        vcpus=instance.vcpus,
        memory_mib=instance.memory_mib,
        disks=tuple(
            FoundDisk(ref=d.id, controller="nvme", bus=DiskBus.SATA, size_bytes=d.size_gib * GIB)
            for d in instance.disks
        ),
        nics=(FoundNic(card="ena", model=NicModel.E1000E, network="subnet-1"),),
        obstacles=(store,) if instance.stop_loses else (),
    )
