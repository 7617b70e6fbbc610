"""Records clouds: accounts at providers, with their name maps and spending limits."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct, field

from shared.model import Record
from shared.records.ledger import Holding
from shared.text.open_enum import OpenEnum

# Each one is polled by a process of its own, of about 60 MiB.
CLOUDS_MAX = 16
# A creation adds up the prices of a tenant's VMs there in the leader's transaction.
VMS_PER_CLOUD_MAX = 1000
# Calls that may have created a VM's instance. Each can leave one that no listing shows.
CREATION_ATTEMPTS_MAX = 2
# Bounds the cloud's record: with so many unconfirmed creations, no further one begins.
UNCONFIRMED_MAX = 200
# Bounds the cloud's record: with so many temporary snapshots and images, no transfer begins.
ARTIFACTS_MAX = 1200
# The most entries in each map of a cloud.
MAPPINGS_MAX = 200
# The part of a limit from which people are told.
LIMIT_WARNING_PERCENT = 80


class InstanceType(Struct, frozen=True, kw_only=True, gc=False):
    """A provider's instance type or flavor.

    ``root_gib``: it includes one disk of this size, and gets no others. Otherwise its disks are
    created with it, as ``disk_type``. ``stop_loses`` says what a stop of such an instance destroys.
    """

    name: str
    vcpus: int
    memory_mib: int
    root_gib: int | None = None
    disk_type: str = ""
    stop_loses: str = ""


class Spent(Struct, frozen=True, gc=False):
    """What a tenant's deleted and released VMs have cost in a month, as a decimal number."""

    month: str
    amount: str


class Orphan(Struct, frozen=True, kw_only=True, gc=False):
    """An instance, disk, snapshot or image with this cluster's tag that no record names."""

    kind: str
    id: str
    type: str
    size_gib: int = 0


class ArtifactKind(OpenEnum):
    """An EBS snapshot; or an AMI or a Glance image."""

    SNAPSHOT = "snapshot"
    IMAGE = "image"
    UNKNOWN = "unknown"


class Artifact(Struct, frozen=True, kw_only=True, gc=False):
    """A snapshot or an image that an operation has created to transfer a disk.

    ``tag`` is ``CLUSTER/OPERATION``. ``disk`` is a disk's name in an uploaded backup, or its ref at
    an import source; an AMI has none, and no size. ``vm`` is the VM that is created from it.
    ``problem`` is why the provider has refused its deletion.
    """

    kind: ArtifactKind
    id: str
    tag: str
    disk: str = ""
    size_gib: int = 0
    vm: str = ""
    problem: str = ""

    @property
    def operation(self) -> str:
        return self.tag.partition("/")[2]


class UnconfirmedCreation(Struct, frozen=True, kw_only=True, gc=False):
    """Up to ``instances`` instances with ``tag`` may have run ``since`` then, without a record.

    ``holding`` is what each has, with the id, tenant and name of the VM that they were for.
    """

    holding: Holding
    tag: str
    since: datetime
    instances: int


class CloudStatus(Struct, frozen=True, kw_only=True, gc=False):
    """``listed_at`` is when the instances were last listed, to within ten minutes.

    ``problem`` is why calls have failed since ``problem_since``; it may name the account, so
    tenants get ``summary``.
    """

    listed_at: datetime | None = None
    problem: str = ""
    summary: str = ""
    problem_since: datetime | None = None
    orphans: tuple[Orphan, ...] = ()


class Cloud(Record, frozen=True, kw_only=True):
    """One region of one account. ``endpoint`` replaces the provider's own addresses.

    ``account`` is the AWS account or the OpenStack project of the credentials in ``secret``, and
    never changes. ``limits`` and ``spent`` are by tenant id. ``owners`` has, by ``KIND:NAME``, the
    tenant whose image or network a mapping was made for. While it is ``read_only``, nothing is
    changed at the provider. ``unconfirmed`` creations count against limits until they are cleared.
    Only the snapshots and images in ``artifacts`` are ever deleted.
    """

    name: str
    created_at: datetime
    updated_at: datetime
    url: str
    region: str
    endpoint: str = ""
    account: str
    key_id: str
    secret: bytes
    read_only: bool = False
    images: dict[str, str] = field(default_factory=dict)
    flavors: dict[str, InstanceType] = field(default_factory=dict)
    networks: dict[str, str] = field(default_factory=dict)
    owners: dict[str, str] = field(default_factory=dict)
    limits: dict[str, str] = field(default_factory=dict)
    spent: dict[str, Spent] = field(default_factory=dict)
    unconfirmed: tuple[UnconfirmedCreation, ...] = ()
    artifacts: tuple[Artifact, ...] = ()
    status: CloudStatus = CloudStatus()

    @property
    def provider(self) -> str:
        return self.url.partition(":")[0]

    @property
    def usual_billing_unit_s(self) -> int:
        """The billing unit of a price list that states none."""
        return 60 if self.provider == "aws" else 3600

    @property
    def has_creation_tokens(self) -> bool:
        """Whether all attempts at a creation make at most one instance."""
        return self.provider == "aws"
