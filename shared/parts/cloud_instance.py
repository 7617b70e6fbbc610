"""Defines the part of a VM's record that ties it to an instance at a cloud provider."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum


class Account(Struct, frozen=True, kw_only=True):
    """All that a provider needs for a call. ``key`` is the text of the credentials file.

    ``url`` is ``aws://REGION`` or ``openstack://HOST/v3``. ``endpoint`` is a URL that replaces the
    provider's own, for an emulator or a private endpoint. Unless ``id`` is empty, no call is made
    with credentials of another account.
    """

    url: str
    region: str
    endpoint: str = ""
    id: str = ""
    key: str

    def __repr__(self) -> str:
        return f"Account({self.url!r}, …)"  # the key stays out of logs


class InstanceState(OpenEnum):
    """The provider's state of an instance. GONE: it was terminated, or does not exist."""

    PENDING = "pending"
    RUNNING = "running"
    STOPPING = "stopping"
    STOPPED = "stopped"
    TERMINATING = "terminating"
    GONE = "gone"
    ERROR = "error"
    UNKNOWN = "unknown"


class CloudDisk(Struct, frozen=True, kw_only=True, gc=False):
    """A separately billed disk. ``type`` is the provider's, such as gp3.

    ``deleted_with_vm``: the deletion of the VM is not complete until this disk is gone.
    """

    id: str = ""
    type: str
    size_gib: int
    deleted_with_vm: bool = False


class CloudNic(Struct, frozen=True, kw_only=True, gc=False):
    """A subnet (AWS) or network (OpenStack), with security groups. ``public``: the NIC gets a
    public IPv4 address.
    """

    network: str
    groups: tuple[str, ...] = ()
    public: bool = False


class MappedName(Struct, frozen=True, kw_only=True, gc=False):
    """An image or a network that a cloud has a mapping of. ``shared``: not the tenant's own."""

    name: str
    shared: bool


class Requested(Struct, frozen=True, kw_only=True, gc=False):
    """A VM's image, disks and networks by their names in the cluster, for admission rules."""

    image: MappedName
    disks_gib: tuple[tuple[str, int], ...]
    networks: tuple[MappedName, ...]


class Launch(Struct, frozen=True, kw_only=True, gc=False):
    """The parameters of a creation, fixed so that every attempt sends the same request.

    ``disks_gib`` begins with the root disk. ``attempts`` counts the calls that may have created an
    instance; it is raised before each call, and lowered if the call certainly had no effect. A VM
    from before 0.8 has no ``requested``. A restored VM has only its root disk here: its image
    brings the others.
    """

    image: str
    disks_gib: tuple[int, ...]
    nics: tuple[CloudNic, ...]
    attempts: int = 0
    requested: Requested | None = None


class CloudInstance(Struct, frozen=True, kw_only=True, gc=False):
    """A VM's instance at the cloud ``cloud`` (an id), as last seen. Such a VM never has a node.

    ``id`` is empty until the creation is confirmed. ``tag`` is the value that proves the instance
    is this VM's; ``tagged``: the instance had it. ``launch`` is None for an adopted instance.
    ``stop_loses`` says what a stop would destroy. ``as_of`` is set while the provider does not
    answer. In ``month``, the instance has run for ``run_s`` before ``running_since``.
    ``original`` is the VM that has moved here. ``held``: that was freed again, so this one must
    never start.
    """

    cloud: str
    cloud_name: str
    id: str = ""
    tag: str
    tagged: bool = False
    type: str
    state: InstanceState = InstanceState.PENDING
    detail: str = ""
    disks: tuple[CloudDisk, ...] = ()
    public_addresses: tuple[str, ...] = ()
    stop_loses: str = ""
    launch: Launch | None = None
    as_of: datetime | None = None
    month: str = ""
    run_s: int = 0
    running_since: datetime | None = None
    original: str = ""
    held: bool = False

    @property
    def exists(self) -> bool:
        return bool(self.id) and self.state is not InstanceState.GONE

    @property
    def runs_against_hold(self) -> bool:
        return self.held and self.state in (InstanceState.PENDING, InstanceState.RUNNING)

    @property
    def address_count(self) -> int:
        """The public addresses that are billed while it runs; a stop may release them."""
        planned = 0 if self.launch is None else sum(nic.public for nic in self.launch.nics)
        return max(planned, len(self.public_addresses))
