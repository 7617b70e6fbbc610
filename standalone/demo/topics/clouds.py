"""Adds a simulated AWS account with a created VM, an adopted one, and an instance to import."""

from __future__ import annotations

from functools import partial

from controlplane.features.backups.simulated import SimulatedVault
from controlplane.features.cloud_moves.simulated import connect
from controlplane.features.clouds.simulated import SimulatedCloud
from shared.records.price_lists import month_of
from standalone.demo.builder import Builder, Step

# The example key of AWS's documentation.
KEY = (
    "Access key ID,Secret access key\n"
    "AKIAIOSFODNN7EXAMPLE,wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY\n"
)
URL = "aws://eu-central-1"
MAPS = {
    "images": {"debian-13": "ami-0d13a5c1e7b2f4a90"},
    "flavors": {"micro": "t3.small", "small": "t3.medium", "large": "m5.xlarge"},
    "networks": {"office": "subnet-0a1b2c3d/sg-0a1b2c3d", "dmz": "subnet-0e4f5a6b/public"},
    "limits": {"default": "200"},
}


def steps(provider: SimulatedCloud) -> tuple[Step, ...]:
    return (Step(6, partial(_connect, provider)), Step(0.015, _add_source))


def reach_from(vault: SimulatedVault, provider: SimulatedCloud) -> None:
    """Let the vault import from the account, and upload to it."""
    connect(vault, provider, "amazon", URL)


async def _add_source(builder: Builder) -> None:
    networks = {"subnet-1": "office"}
    await builder.post("/import-sources", name="rented", url="cloud://amazon", networks=networks)


async def _connect(provider: SimulatedCloud, builder: Builder) -> None:
    adopted = provider.add("status-page", "t3.micro", public_addresses=("203.0.113.80",))
    provider.add("old-jenkins", "m5.xlarge", (100,))
    await builder.post("/clouds", name="amazon", url=URL, key=KEY)
    await builder.request("PATCH", "/clouds/amazon", MAPS)
    hourly = {"t3.micro": "0.012", "t3.small": "0.024", "t3.medium": "0.048", "m5.xlarge": "0.23"}
    await builder.post(
        "/price-lists",
        name="amazon",
        description="Sample prices",
        cloud="amazon",
        first_month=month_of(builder.clock.now().date()),
        backdate=True,
        currency="EUR",
        flavor_hour=hourly,
        disk_gib_month={"gp3": "0.095"},
        snapshot_gib_month={"default": "0.054"},
        address_month="3.60",
    )
    await builder.post("/clouds/amazon/actions/adopt", instance=adopted.id)
    await builder.post("/vms", name="shop-edge", template="web-server", cloud="amazon")
