"""Validates the request for an outside network."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from msgspec.structs import replace

from controlplane.commands.resources.outside_networks import (
    OUTSIDE_ADDRESSES_MAX,
    CreateOutsideNetwork,
    uplink_faults,
)
from controlplane.commands.transaction import Author
from controlplane.services.context import Context
from controlplane.services.schemas.networks import NewNetwork
from controlplane.services.spec.validation import name_faults
from shared.errors import FieldError, ValidationFailed
from shared.records.networks import Network


def outside_command(
    context: Context, by: Author, new: NewNetwork, uplink: str
) -> CreateOutsideNetwork:
    """Return the command for a new outside network. Raises ValidationFailed."""
    nodes = [stored.record for stored in context.state.nodes.values()]
    faults = [*name_faults(new.name), *uplink_faults(nodes, uplink), *closed_faults(new.closed)]
    for name in ("bridge", "trunk", "nat", "dhcp6", "dns", "mtu", "router"):
        if getattr(new, name):
            faults.append(FieldError(f"/{name}", "not_allowed", "cannot be combined with uplink"))
    for name in ("subnet", "first", "last"):
        if getattr(new, name) is None:
            message = "is required with uplink: routers and floating IPs get addresses of a range"
            faults.append(FieldError(f"/{name}", "missing", message))
    addresses = _addresses(new, faults) if new.subnet else {}
    if faults:
        raise ValidationFailed(tuple(faults))
    now = context.clock.now()
    network = Network(id="", name=new.name, created_at=now, updated_at=now, vlan=new.vlan)
    network = replace(network, **addresses)
    return CreateOutsideNetwork(network=network, uplink=uplink, closed=new.closed, by=by)


def closed_faults(closed: tuple[str, ...]) -> Iterator[FieldError]:
    """Yield a fault for each text that is not exactly an IPv4 subnet or address."""
    for index, text in enumerate(closed):
        try:
            subnet = str(ipaddress.IPv4Network(text, strict=False))
        except ValueError:
            subnet = "192.0.2.0/28"
        if subnet not in (text, f"{text}/32"):
            message = f"{text} is not an IPv4 address, or a subnet such as {subnet}"
            yield FieldError(f"/closed/{index}", "bad_format", message)


def _addresses(new: NewNetwork, faults: list[FieldError]) -> dict[str, str | None]:
    """Return the subnet, gateway, first and last address of an outside network."""
    try:
        subnet = ipaddress.IPv4Network(new.subnet)
    except ValueError as error:
        message = f"{error}: specify an IPv4 subnet such as 192.0.2.0/24"
        faults.append(FieldError("/subnet", "bad_format", message))
        return {}
    usable: dict[str, str | None] = {}
    for name in ("gateway", "first", "last"):
        text = getattr(new, name) or (str(subnet.network_address + 1) if name == "gateway" else "")
        address = _ipv4(text)
        if address is not None and address in subnet and address not in (subnet[0], subnet[-1]):
            usable[name] = str(address)
        elif text:
            faults.append(FieldError(f"/{name}", "not_allowed", f"is not an address of {subnet}"))
    if len(usable) == 3:
        gateway, first, last = (int(ipaddress.IPv4Address(text)) for text in usable.values())
        if not 0 <= last - first < OUTSIDE_ADDRESSES_MAX:
            message = f"must be the first address or one of the {OUTSIDE_ADDRESSES_MAX} after it"
            faults.append(
                FieldError("/last", "too_small" if last < first else "too_large", message)
            )
        if first <= gateway <= last:
            message = f"{usable['gateway']} is in the range: specify another gateway or range"
            faults.append(FieldError("/gateway", "not_allowed", message))
    return {"subnet": str(subnet), **usable}


def _ipv4(text: str) -> ipaddress.IPv4Address | None:
    try:
        return ipaddress.IPv4Address(text)
    except ValueError:
        return None
