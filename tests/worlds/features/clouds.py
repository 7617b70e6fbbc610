"""Sets a cloud up through the product's use cases, for worlds of any kind."""

from __future__ import annotations

from typing import Any

from controlplane.features.clouds.schemas import CloudPatch, CloudView, NewCloud
from controlplane.features.clouds.services.clouds import change_cloud, create_cloud
from controlplane.features.costs.services.price_lists import NewPriceList, create_price_list
from controlplane.services.context import ROLES, Context, Principal, Scope
from controlplane.services.resources.flavors import NewFlavor, create_flavor
from controlplane.services.schemas.requests import NewVm
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import create_vm
from shared.model import DiskSpec, NicSpec, VmSpec
from shared.parts.spec_parts import DiskSource
from shared.records.flavors import Flavor
from shared.records.price_lists import month_of

ADMIN = Principal("admin", ROLES["admin"], Scope())
SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
KEY = f"Access key ID,Secret access key\nAKIAIOSFODNN7EXAMPLE,{SECRET}\n"
AMAZON = NewCloud(name="amazon", url="aws://eu-central-1", key=KEY)
MAPS = CloudPatch(
    images={"debian-13": "ami-0abc1234"},
    flavors={"m.small": "t3.small"},
    networks={"lan": "subnet-0abc1234/sg-0abc1234"},
    limits={"default": "1000"},
)
# In a month of 30 days, a VM of ``SPEC`` costs 14.40 + 1.00.
PRICES: dict[str, Any] = {
    "flavor_hour": {"t3.small": "0.02"},
    "disk_gib_month": {"gp3": "0.1"},
    "address_month": "3.60",
}
SPEC = VmSpec(
    vcpus=1,
    memory_mib=1024,
    disks=(DiskSpec(name="root", size_gib=10, source=DiskSource(image="debian-13")),),
    nics=(NicSpec(network="lan"),),
)


async def connect_cloud(
    context: Context,
    new: NewCloud = AMAZON,
    maps: CloudPatch = MAPS,
    prices: dict[str, Any] = PRICES,
) -> CloudView:
    """Create a cloud at which VMs of ``SPEC`` with the flavor m.small can be created."""
    if context.state.named(Flavor, "m.small") is None:
        await create_flavor(context, ADMIN, NewFlavor(name="m.small", vcpus=1, memory_mib=1024))
    await create_cloud(context, ADMIN, new)
    month = month_of(context.clock.now().date())
    fields = {"name": new.name, "cloud": new.name, "first_month": month, "currency": "EUR"}
    await create_price_list(context, ADMIN, NewPriceList(**fields, **prices))
    return await change_cloud(context, ADMIN, new.name, maps)


async def create_at_cloud(
    context: Context, name: str, cloud: str = "amazon", spec: VmSpec = SPEC, **fields: Any
) -> OperationView:
    flavor = context.state.named(Flavor, "m.small")
    new = NewVm(name=name, spec=spec, flavor=flavor, cloud=cloud, **fields)
    return await create_vm(context, ADMIN, new)
