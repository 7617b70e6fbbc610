"""The samples of a cloud, of its price list, and of a VM's instance there."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.journals.cloud_moves import Moved
from shared.parts.cloud_instance import (
    CloudDisk,
    CloudInstance,
    CloudNic,
    InstanceState,
    Launch,
    MappedName,
    Requested,
)
from shared.records.clouds import (
    Artifact,
    ArtifactKind,
    Cloud,
    CloudStatus,
    InstanceType,
    Orphan,
    Spent,
    UnconfirmedCreation,
)
from shared.records.ledger import Holding
from shared.records.price_lists import PriceList

AT = datetime(2026, 1, 2, 3, 4, 5, 678900, tzinfo=UTC)
INSTANCE = CloudInstance(
    cloud="cloud-1",
    cloud_name="amazon",
    id="i-1",
    tag="cluster-1/vm-1",
    tagged=True,
    type="m5d.large",
    state=InstanceState.ERROR,
    detail="no valid host",
    disks=(CloudDisk(id="vol-1", type="gp3", size_gib=8, deleted_with_vm=True),),
    public_addresses=("203.0.113.9",),
    stop_loses="the data on its instance store",
    launch=Launch(
        image="ami-1",
        disks_gib=(8,),
        nics=(CloudNic(network="subnet-1", groups=("sg-1",), public=True),),
        attempts=2,
        requested=Requested(
            image=MappedName(name="debian-13", shared=True),
            disks_gib=(("root", 8),),
            networks=(MappedName(name="lan", shared=True),),
        ),
    ),
    as_of=AT,
    month="2026-01",
    run_s=60,
    running_since=AT,
    original="vm-0",
    held=True,
)
MOVED = Moved(
    cloud="cloud-1",
    cloud_name="amazon",
    vm="vm-2",
    tag="cluster-1/vm-2",
    name="web",
    is_created=True,
    instance="i-2",
    is_gone=True,
    imported_as="vm-3",
)
CLOUD = Cloud(
    id="cloud-1",
    name="amazon",
    created_at=AT,
    updated_at=AT,
    url="aws://eu-central-1",
    region="eu-central-1",
    endpoint="https://ec2.example.net",
    account="123456789012",
    key_id="0123456789abcdef",
    secret=b"sealed",
    read_only=True,
    images={"debian-13": "ami-1"},
    flavors={
        "large": InstanceType(
            name="m5d.large",
            vcpus=2,
            memory_mib=8192,
            root_gib=8,
            disk_type="gp3",
            stop_loses="all",
        )
    },
    networks={"lan": "subnet-1/sg-1/public"},
    owners={"image:debian-13": "tenant-1"},
    limits={"tenant-1": "200"},
    spent={"tenant-1": Spent("2026-01", "1.5")},
    unconfirmed=(
        UnconfirmedCreation(
            holding=Holding(id="vm-2", tenant="tenant-1", name="web-2", flavor="amazon/m5d.large"),
            tag="cluster-1/vm-2",
            since=AT,
            instances=2,
        ),
    ),
    artifacts=(
        Artifact(
            kind=ArtifactKind.SNAPSHOT,
            id="snap-1",
            tag="cluster-1/op-1",
            disk="root",
            size_gib=8,
            vm="vm-1",
            problem="it is in use",
        ),
    ),
    status=CloudStatus(
        listed_at=AT,
        problem="timed out",
        summary="does not answer",
        problem_since=AT,
        orphans=(Orphan(kind="disk", id="vol-2", type="gp3", size_gib=8),),
    ),
)
PRICE_LIST = PriceList(
    id="price-list-1",
    name="2027",
    created_at=AT,
    first_month="2027-01",
    currency="JPY",
    decimals=0,
    description="after the move",
    vcpu_hour="1.5",
    memory_gib_hour="0.6",
    flavor_hour={"large": "9"},
    device_hour={"l4": "80"},
    disk_gib_month={"fast": "18"},
    snapshot_gib_month={"fast": "9"},
    address_month="300",
    label_hour={"os=windows": "4"},
    label_month={"support=gold": "2000"},
    cloud="amazon",
    bills_stopped=True,
    billing_unit_s=3600,
)
