"""Provides what the `vm` commands say about VMs at clouds."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from decimal import Decimal

from controlplane.cli.cloud.views import NOT_INCLUDED, money, price_words
from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.invocation import Invocation
from sdk.views.cloud import CloudResourceList
from sdk.views.plan import CloudPriceView
from sdk.views.vm import VmCloudView, VmView


def instances_of(invocation: Invocation, vms: Sequence[str]) -> dict[str, VmCloudView]:
    """Return the instances of those VMs that are at clouds, for a confirmation."""
    found = {}
    for vm in vms:
        with suppress(ApiProblem):  # The change itself reports a VM that cannot be read.
            if cloud := invocation.client.get_as(VmView, path_of("vms", vm)).cloud:
                found[vm] = cloud
    return found


def deletion_words(vm: str, cloud: VmCloudView) -> str:
    staying = ", ".join(disk.id for disk in cloud.disks if not disk.deleted_with_vm)
    disks = f"; the disks {staying} stay, and keep costing money" if staying else " and its disks"
    return out.printable(f"{vm} with its instance at cloud {cloud.name}{disks}")


def instance_fields(invocation: Invocation, vm: VmView) -> list[tuple[str, str]]:
    cloud = vm.cloud
    assert cloud is not None, "the VM is at a cloud"
    price = invocation.client.get_as(CloudPriceView, path_of("vms", vm.id, "cloud-price"))
    disks = [
        f"{disk.id} {disk.size_gib} GiB {disk.type}".strip()
        + ("" if disk.deleted_with_vm else ", stays after a deletion")
        for disk in cloud.disks
    ]
    addresses = [
        f"{address} (public)" if address in cloud.public_addresses else address
        for address in vm.status.addresses
    ]
    stale = f"{out.stamp(cloud.as_of)}: the provider has not answered since"
    artifacts = [
        f"{one.kind} {one.id}, {one.size_gib} GiB; per month: {money(one.price, price.currency)}"
        for one in price.artifacts
    ]
    held = "its original was freed, so it cannot start: import it for its data, or delete it"
    original = f"{cloud.original} (novacron vm migrate {vm.name} --back)"
    return [
        *([("Held", held)] if cloud.held else []),
        *([("Original", original)] if cloud.original and not cloud.held else []),
        ("Cloud", cloud.name),
        *([("As of", stale)] if cloud.as_of else []),
        ("Instance", cloud.instance or "not confirmed yet"),
        ("Adopted", "yes" if cloud.adopted else "no"),
        ("Size", f"{cloud.type}: {vm.spec.vcpus} vCPUs, {out.mebibytes(vm.spec.memory_mib)}"),
        ("Flavor", vm.flavor or out.NOTHING),
        ("Disks", "\n".join(disks) or out.NOTHING),
        *([("Stop", f"refused: it would lose {cloud.stop_loses}")] if cloud.stop_loses else []),
        ("Addresses", "\n".join(addresses) or out.NOTHING),
        ("Price", f"{price_words(price)}\n{NOT_INCLUDED}"),
        *([("Also billed", "\n".join(artifacts))] if artifacts else []),
        ("Labels", out.labels(vm.labels)),
        ("Protected", "yes" if vm.protected else "no"),
    ]


def original_fields(vm: VmView) -> list[tuple[str, str]]:
    """Return why the original of a move to a cloud is held; nothing for other VMs."""
    if (moved := vm.moved) is None:
        return []
    if moved.vm is None:
        return [("Moving to", f"cloud {moved.cloud}; it cannot start meanwhile")]
    back, remove = f"novacron vm migrate {vm.name} --back", f"novacron vm rm {vm.name}"
    remedy = f"this original cannot start: free it ({back}), or delete it ({remove})"
    return [("Moved to", f"cloud {moved.cloud}, as {moved.vm}\n{remedy}")]


def remaining_cost(invocation: Invocation, cloud: str, instance_id: str) -> str:
    """Return what an instance and its disks and addresses cost; "unknown" if that is not listed."""
    try:
        answer = invocation.client.get_once(path_of("clouds", cloud, "resources"))
        found = answer.decode(CloudResourceList)
    except CliError:
        return "unknown"
    instance = next((item for item in found.items if item.id == instance_id), None)
    if instance is None:
        return "unknown, since the provider does not list it"
    prices = [item.price for item in found.items if item.instance == instance_id]
    is_known = None not in prices and not found.unlisted.keys() & {"disk", "address"}
    total = f"{sum(Decimal(price or 0) for price in prices):.2f}" if is_known else None
    return (
        f"{money(total, found.currency)} for its disks and addresses, plus "
        f"{money(instance.price, found.currency)} if it runs or the provider bills stopped ones"
    )


def creation_command(vm: VmView, cloud: str) -> str:
    """Return the command that creates a VM like this one at a cloud."""
    spec = vm.spec
    words = ["novacron", "vm", "create", f"{vm.name[:61]}-c", "--cloud", cloud]
    options = [
        ("--flavor", vm.flavor or ""),
        *(("--image", disk.source.image) for disk in spec.disks[:1] if disk.source),
        *(
            ("--disk", f"{disk.name if index else 'root'}={disk.size_gib}GiB")
            for index, disk in enumerate(spec.disks)
        ),
        *(("--nic", nic.network) for nic in spec.nics),
        *(("--ssh-key", key) for key in spec.guest.ssh_keys),
        *(("--label", f"{key}={value}") for key, value in sorted(vm.labels.items())),
    ]
    return shlex.join([*words, *(word for option in options if option[1] for word in option)])
