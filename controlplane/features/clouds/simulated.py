"""Simulates a provider in memory, with the faults that real ones have."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from controlplane.features.clouds.simulated_artifacts import SimulatedArtifacts
from shared.errors import CloudNotAsked, CloudRefused
from shared.parts.cloud_instance import Account, CloudDisk, InstanceState
from shared.providers.port import (
    TAG,
    CloudApi,
    Identity,
    Instance,
    NewInstance,
    PowerAction,
    Resource,
    Resources,
    ResourceType,
)
from shared.records.clouds import Artifact, ArtifactKind, InstanceType

T = TypeVar("T")
# Gets the name of a call and a function that makes it, and may fail before or after that.
Interceptor = Callable[[str, Callable[[], Any]], Awaitable[Any]]

TYPES = tuple(
    InstanceType(name=name, vcpus=vcpus, memory_mib=gib * 1024, disk_type="gp3", stop_loses=loses)
    for name, vcpus, gib, loses in (
        ("t3.micro", 2, 1, ""),
        ("t3.small", 2, 2, ""),
        ("t3.medium", 2, 4, ""),
        ("m5.xlarge", 4, 16, ""),
        ("m5d.large", 2, 8, "the data on its instance store"),
    )
)
_OF_ARTIFACTS = ("begin_upload", "register_image", "artifact", "delete_artifact")
_NEXT = {
    InstanceState.PENDING: InstanceState.RUNNING,
    InstanceState.STOPPING: InstanceState.STOPPED,
    InstanceState.TERMINATING: InstanceState.GONE,
}


async def _directly(name: str, call: Callable[[], T]) -> T:
    return call()


class SimulatedCloud:
    """One account, and the ``Providers`` that reach it. Like Nova, it ignores creation tokens.

    A change of state takes ``transition_s``. ``unlisted`` are ids that listings omit, ``protected``
    those with termination protection. ``accounts`` are those of credentials that contain a text.
    ``blocks`` is the content of each disk, and ``starts`` counts those of each instance.
    ``further_gib`` has the disks that images bring besides their root disks.
    """

    def __init__(self, account: str = "123456789012", transition_s: float = 0.0) -> None:
        self.account = account
        self.accounts: dict[str, str] = {}
        self.transition_s = transition_s
        self.intercept: Interceptor = _directly
        self.machines: dict[str, Instance] = {}
        self.others: dict[str, Resource] = {}
        self.unlisted: set[str] = set()
        self.protected: set[str] = set()
        self.missing: tuple[str, ...] = ()
        self.created: list[NewInstance] = []
        self.further_gib: dict[str, tuple[int, ...]] = {}
        self.artifacts = SimulatedArtifacts()
        self.blocks: dict[str, dict[int, int]] = {}
        self.starts: Counter[str] = Counter()
        self._numbers = itertools.count(1)
        self._changes_at_s: dict[str, float] = {}

    def api(self, account: Account) -> CloudApi:
        return cast(CloudApi, _Calls(self, account))

    def add(
        self, name: str, type_name: str = "t3.small", disks_gib: Iterable[int] = (8,), **fields: Any
    ) -> Instance:
        """Create a running instance, as a person would at the provider."""
        number, (kind,) = next(self._numbers), self.types((type_name,))
        instance_id, tag = f"i-{number:017x}", fields.get("tags", {}).get(TAG, "")
        disks = []
        for size_gib in disks_gib:
            disk_id = f"vol-{next(self._numbers):017x}"
            disks.append(CloudDisk(id=disk_id, type="gp3", size_gib=size_gib, deleted_with_vm=True))
            self.others[disk_id] = Resource(
                kind=ResourceType.DISK,
                id=disk_id,
                type="gp3",
                size_gib=size_gib,
                tag=tag,
                instance=instance_id,
            )
        public = fields.get("public_addresses", ())
        self.machines[instance_id] = Instance(
            id=instance_id,
            name=name,
            state=InstanceState.RUNNING,
            type=kind.name,
            vcpus=kind.vcpus,
            memory_mib=kind.memory_mib,
            disks=tuple(disks),
            addresses=(f"172.31.{number // 250}.{number % 250 + 4}", *public),
            stop_loses=kind.stop_loses,
        )
        return self.change(instance_id, **fields)

    def change(self, instance_id: str, **fields: Any) -> Instance:
        self.machines[instance_id] = replace(self.machines[instance_id], **fields)
        return self.machines[instance_id]

    def advance(self) -> None:
        """Complete the changes of state that are due."""
        now_s = asyncio.get_running_loop().time()
        for instance_id in [key for key, at_s in self._changes_at_s.items() if at_s <= now_s]:
            del self._changes_at_s[instance_id]
            state = self.machines[instance_id].state
            if self.change(instance_id, state=_NEXT.get(state, state)).state is InstanceState.GONE:
                self.terminate(instance_id)

    def terminate(self, instance_id: str) -> None:
        for disk in self.machines.pop(instance_id).disks:
            if disk.deleted_with_vm:
                self.others.pop(disk.id, None)
        self._changes_at_s.pop(instance_id, None)
        for item in list(self.others.values()):
            if item.instance == instance_id:
                self.others[item.id] = replace(item, instance="")

    def _begin(self, instance_id: str, state: InstanceState) -> None:
        self.change(instance_id, state=state)
        self.starts[instance_id] += state is InstanceState.PENDING
        self._changes_at_s[instance_id] = asyncio.get_running_loop().time() + self.transition_s

    def _existing(self, instance_id: str) -> Instance:
        if instance_id not in self.machines:
            raise CloudRefused(f"InvalidInstanceID.NotFound: {instance_id} does not exist")
        return self.machines[instance_id]

    # The calls of ``CloudApi``.

    def instances(self) -> tuple[Instance, ...]:
        return tuple(one for one in self.machines.values() if one.id not in self.unlisted)

    def instance(self, instance_id: str) -> Instance | None:
        return self.machines.get(instance_id)

    def resources(self) -> Resources:
        return Resources((*self.others.values(), *self.artifacts.listed()))

    def disk(self, disk_id: str) -> Resource | None:
        return self.others.get(disk_id)

    def types(self, names: tuple[str, ...]) -> tuple[InstanceType, ...]:
        return tuple(kind for kind in TYPES if kind.name in names)

    def image_disks(self, image: str) -> tuple[CloudDisk, ...]:
        uploaded = [disk.artifact.size_gib for disk in self.artifacts.disks_of(image)]
        sizes = self.further_gib.get(image, uploaded[1:])
        return tuple(CloudDisk(type="gp3", size_gib=size, deleted_with_vm=True) for size in sizes)

    def create(self, new: NewInstance) -> str:
        if not new.image.startswith("ami-") or not self.types((new.type,)):
            raise CloudRefused(f"InvalidParameterValue: no {new.type} can run {new.image}")
        self.created.append(new)
        public = tuple(f"203.0.113.{len(self.created) % 250}" for nic in new.nics if nic.public)
        tags = {TAG: new.tag}
        uploaded = self.artifacts.disks_of(new.image)
        sizes = (*new.disks_gib, *(disk.size_gib for disk in self.image_disks(new.image)))
        made = self.add(
            new.name, new.type, sizes, tags=tags, public_addresses=public, image=new.image
        )
        for disk, content in zip(made.disks, uploaded, strict=False):
            self.blocks[disk.id] = dict(content.blocks)
        self._begin(made.id, InstanceState.PENDING)
        return made.id

    def power(self, instance_id: str, action: PowerAction, send_by_s: float = math.inf) -> None:
        state = self._existing(instance_id).state
        if action is PowerAction.START and state is InstanceState.STOPPED:
            self._begin(instance_id, InstanceState.PENDING)
        elif action in (PowerAction.SHUTDOWN, PowerAction.STOP) and state is InstanceState.RUNNING:
            self._begin(instance_id, InstanceState.STOPPING)

    def set_tag(self, instance_id: str, tag: str | None) -> None:
        tags = dict(self._existing(instance_id).tags)
        old = tags.pop(TAG, "")
        self.change(instance_id, tags=tags if tag is None else {**tags, TAG: tag})
        for item in list(self.others.values()):
            if tag is None and (item.instance, item.tag) == (instance_id, old):
                self.others[item.id] = replace(item, tag="")

    def delete(self, instance_id: str) -> None:
        if instance_id in self.protected:
            raise CloudRefused(f"OperationNotPermitted: {instance_id} may not be terminated")
        if instance_id in self.machines:
            self._begin(instance_id, InstanceState.TERMINATING)

    def delete_disk(self, disk_id: str) -> None:
        if disk_id in self.others and self.others[disk_id].instance:
            raise CloudRefused(f"VolumeInUse: {disk_id} is attached")
        self.others.pop(disk_id, None)

    def serial_log(self, instance_id: str) -> bytes:
        return f"Debian GNU/Linux ttyS0\n\n{self._existing(instance_id).name} login: ".encode()

    def upload_obstacles(self, type_name: str, uefi: bool) -> tuple[str, ...]:
        lacks = f"the credentials lack {', '.join(self.missing)}: add that to their policy"
        return (lacks,) if self.missing else ()

    def snapshot_disks(self, instance_id: str, tag: str) -> tuple[Artifact, ...]:
        made = []
        for disk in self._existing(instance_id).disks:
            snapshot = self.artifacts.add(
                ArtifactKind.SNAPSHOT, tag, disk.id, disk.size_gib
            ).artifact
            self.artifacts.fill(snapshot.id, self.blocks.get(disk.id, {}))
            made.append(snapshot)
        return tuple(made)


class _Calls:
    """Makes a ``SimulatedCloud``'s methods the calls of one account's credentials."""

    def __init__(self, cloud: SimulatedCloud, account: Account) -> None:
        self._cloud = cloud
        self._account = account

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        return lambda *arguments: self._cloud.intercept(name, lambda: self._call(name, *arguments))

    def _call(self, name: str, *arguments: Any) -> Any:
        cloud, account = self._cloud, self._account
        owners = (owner for text, owner in cloud.accounts.items() if text in account.key)
        owner = next(owners, cloud.account)
        if account.id not in ("", owner):
            raise CloudNotAsked(f"the credentials belong to account {owner}, not {account.id}")
        if name == "identify":
            return Identity(account=owner, region=account.region, missing=cloud.missing)
        cloud.advance()
        return getattr(cloud.artifacts if name in _OF_ARTIFACTS else cloud, name)(*arguments)
