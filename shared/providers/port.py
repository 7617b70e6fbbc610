"""Defines the interface that each cloud provider implements.

A provider only translates. Every decision, such as whether an instance is ours or gone, is made
by the callers, so that it is the same for all providers.

Each call raises one of these, and does not retry by itself:

- ``CloudRefused``: the provider has rejected this request, and nothing was done.
- ``CloudNotAsked``: nothing was done, for a reason that concerns all calls and may pass: a host
  that is not allowed, a failed login or another account. ``CloudThrottled`` is one such reason.
- ``CloudUnreachable``: there was no usable answer, so the request may have been carried out.
"""

from __future__ import annotations

import enum
import math
from typing import Protocol

from msgspec import Struct

from shared.errors import CloudNotAsked
from shared.parts.cloud_instance import Account, CloudDisk, CloudNic, InstanceState
from shared.records.clouds import Artifact, ArtifactKind, InstanceType

# The key of the tag whose value is ``CLUSTER/VM``, both as ids; on an artifact it is
# ``CLUSTER/OPERATION``.
TAG = "novacron"
# The key of the tag with which an import marks a stopped instance. No provider enforces it.
LOCK_TAG = "novacron-import"
# The ``type`` of a listed snapshot that is an AMI or a Glance image.
IMAGE_TYPE = "image"


class Identity(Struct, frozen=True, kw_only=True):
    """``missing`` are the permissions that the credentials lack, ``untested`` those that cannot
    be tested without a change. ``region`` is the one in use, if the account left it open.
    """

    account: str
    region: str
    missing: tuple[str, ...] = ()
    untested: tuple[str, ...] = ()


class Instance(Struct, frozen=True, kw_only=True, gc=False):
    """An instance as its provider describes it; ``detail`` explains a state such as ERROR.

    ``disks`` are the attached disks that are billed separately. ``token`` is the one of the
    request that created it, if the provider returns that: tags can be copied. ``addresses`` has
    the private ones first. ``managed_by`` names a service that would replace it, such as an
    autoscaling group. ``stop_loses`` says what a stop would destroy, such as an instance store.
    ``image`` is the id of the one that it was created from.
    """

    id: str
    name: str = ""
    state: InstanceState
    detail: str = ""
    type: str
    vcpus: int
    memory_mib: int
    tags: dict[str, str] = {}
    token: str = ""
    disks: tuple[CloudDisk, ...] = ()
    addresses: tuple[str, ...] = ()
    public_addresses: tuple[str, ...] = ()
    managed_by: str = ""
    stop_loses: str = ""
    image: str = ""

    @property
    def is_ending(self) -> bool:
        return self.state in (InstanceState.TERMINATING, InstanceState.GONE)


class ResourceType(enum.StrEnum):
    INSTANCE = "instance"
    DISK = "disk"
    SNAPSHOT = "snapshot"
    ADDRESS = "address"


class Resource(Struct, frozen=True, kw_only=True, gc=False):
    """A disk, a snapshot or a reserved address, whose ``name`` is the address.

    ``tag`` is the value of ``TAG``. ``instance`` is the one that it is attached to.
    """

    kind: ResourceType
    id: str
    name: str = ""
    type: str = ""
    size_gib: int = 0
    tag: str = ""
    instance: str = ""


class Resources(Struct, frozen=True):
    """``unlisted`` says, for each kind that could not be listed, why not."""

    items: tuple[Resource, ...]
    unlisted: dict[ResourceType, str] = {}


class NewInstance(Struct, frozen=True, kw_only=True):
    """The instance gets ``tag`` in the same request. Its disks are deleted with it, and have the
    tag by then. ``token`` makes the request idempotent where the provider supports that. The
    request is not sent after ``send_by_s`` on the boot-time clock: a later leader relies on that.
    """

    name: str
    tag: str
    token: str
    type: str
    image: str
    disks_gib: tuple[int, ...]
    nics: tuple[CloudNic, ...]
    user_data: bytes
    send_by_s: float

    def __repr__(self) -> str:
        return f"NewInstance({self.name!r}, …)"  # user data stays out of logs


class NewUpload(Struct, frozen=True, kw_only=True):
    """An empty, encrypted EBS snapshot or an empty, private Glance image, for the vault to fill.

    Requests with the same ``tag`` and ``disk`` return the same one.
    """

    tag: str
    disk: str
    size_gib: int
    uefi: bool


class NewImage(Struct, frozen=True, kw_only=True):
    """An AMI of complete snapshots; the first is its root disk. Requests with the same ``tag``
    return the same one.
    """

    tag: str
    snapshots: tuple[Artifact, ...]
    uefi: bool


class ArtifactState(Struct, frozen=True, kw_only=True):
    """``tag`` is the value of ``TAG``. ``failure`` is why it will never be ready."""

    tag: str
    is_ready: bool = False
    failure: str = ""


class PowerAction(enum.StrEnum):
    START = "start"
    SHUTDOWN = "shutdown"
    STOP = "stop"
    REBOOT = "reboot"


class CloudApi(Protocol):
    """The calls to one account."""

    async def identify(self) -> Identity:
        """Log in and test the permissions; changes nothing."""
        ...

    async def instances(self) -> tuple[Instance, ...]:
        """Return all instances, from all pages and without filters. Some may be missing."""
        ...

    async def instance(self, instance_id: str) -> Instance | None:
        """Return an instance; None only if the provider says that this id does not exist."""
        ...

    async def resources(self) -> Resources:
        """Return the account's disks, snapshots and reserved addresses.

        Its images that have ``TAG`` are listed as snapshots of ``IMAGE_TYPE``.
        """
        ...

    async def disk(self, disk_id: str) -> Resource | None:
        """Return a disk; None only if the provider says that it is deleted or does not exist."""
        ...

    async def types(self, names: tuple[str, ...]) -> tuple[InstanceType, ...]:
        """Return those of some instance types that exist."""
        ...

    async def image_disks(self, image: str) -> tuple[CloudDisk, ...]:
        """Return the disks that an image gives each instance besides its root disk."""
        ...

    async def create(self, new: NewInstance) -> str:
        """Create an instance, and return its id."""
        ...

    async def power(
        self, instance_id: str, action: PowerAction, send_by_s: float = math.inf
    ) -> None:
        """Request a change of power; succeeds also if the instance already has that state.

        ``send_by_s`` is as in ``NewInstance``.
        """
        ...

    async def set_tag(self, instance_id: str, tag: str | None) -> None:
        """Set ``TAG`` on an instance; None removes it, also from its disks that have the same."""
        ...

    async def delete(self, instance_id: str) -> None:
        """Request an instance's deletion; succeeds also if it does not exist."""
        ...

    async def delete_disk(self, disk_id: str) -> None:
        """Request the deletion of a detached disk; succeeds also if it does not exist."""
        ...

    async def serial_log(self, instance_id: str) -> bytes: ...

    async def upload_obstacles(self, type_name: str, uefi: bool) -> tuple[str, ...]:
        """Return why an uploaded x86-64 disk could not run as an instance type; changes nothing.

        Each is a sentence with a remedy. One of them names all missing permissions.
        """
        ...

    async def snapshot_disks(self, instance_id: str, tag: str) -> tuple[Artifact, ...]:
        """Begin snapshots of all disks of an instance, at one moment. Not idempotent."""
        ...

    async def begin_upload(self, new: NewUpload) -> Artifact: ...

    async def register_image(self, new: NewImage) -> Artifact:
        """Only AWS needs this: a Glance image is bootable as it is."""
        ...

    async def artifact(self, kind: ArtifactKind, artifact_id: str) -> ArtifactState | None:
        """Return its state; None only if the provider says that it does not exist."""
        ...

    async def delete_artifact(self, kind: ArtifactKind, artifact_id: str) -> None:
        """Delete it; succeeds also if it does not exist, and is refused while it is in use."""
        ...


class Providers(Protocol):
    def api(self, account: Account) -> CloudApi:
        """Return the calls to an account; they are made one at a time."""
        ...


class NoProviders:
    def api(self, account: Account) -> CloudApi:
        raise CloudNotAsked("this replica cannot call cloud providers")
