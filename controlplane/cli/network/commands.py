"""Implements `novacron network`: the networks that VMs' NICs connect to."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import changes
from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Table
from sdk.views.resource import NetworkView

_ONLY_FOR_GUESTS = ("Name servers", "Anti-spoofing", "VMs")
_router_option = click.option("--router", help="Attach the overlay network to this router.")
_closed_option = click.option(
    "--closed",
    multiple=True,
    metavar="SUBNET",
    help="Subnet or address that VMs behind the outside network's routers cannot connect to; "
    "repeatable.",
)


@click.group()
def network() -> None:
    """Create, change and delete networks for VMs."""


@example("Use VLAN 20 on the nodes' bridge br0", "prod --bridge br0 --vlan 20")
@example("Pass tagged VLANs to a firewall VM", "fw --bridge br0 --trunk 20,30-39 --unguarded")
@example("Create an overlay network behind a router", "app --router edge")
@example(
    "Offer outside addresses to routers",
    "public --uplink wan --subnet 192.0.2.0/24 --first 192.0.2.100 --last 192.0.2.199",
)
@network.command("create")
@click.argument("name", metavar="NETWORK")
@click.option(
    "--overlay",
    is_flag=True,
    help="Create a private tenant network (SDN) across all nodes that have OVN.",
)
@_router_option
@click.option(
    "--uplink",
    help="Create an outside network for routers and floating IPs, behind the nodes' uplink of this "
    "name; needs --subnet, --first and --last.",
)
@_closed_option
@click.option("--bridge", help="Use the bridge of this name on every node that has it.")
@click.option("--vlan", type=int, help="VLAN ID on the bridge or uplink.")
@click.option(
    "--trunk",
    metavar="TAGS",
    help="Pass only these VLANs of the bridge to guests, tagged, such as 20,30-39; needs "
    "--unguarded.",
)
@click.option(
    "--nat",
    is_flag=True,
    help="Create a private network on each node, with outgoing access by NAT.",
)
@click.option("--subnet", help="Assign guest addresses from this subnet, such as 10.0.4.0/24.")
@click.option("--gateway", help="Default gateway for guests, or for routers.")
@click.option("--dns", multiple=True, metavar="ADDRESS", help="DNS server for guests; repeatable.")
@click.option("--first", help="First address to assign.")
@click.option("--last", help="Last address to assign.")
@click.option(
    "--dhcp6", is_flag=True, help="Let guests get addresses from the network's DHCPv6 server."
)
@click.option(
    "--unguarded", is_flag=True, help="Turn off anti-spoofing: guests may send from any address."
)
@click.option(
    "--mtu", type=int, help="MTU of an overlay network; by default the largest that fits all nodes."
)
@output_option
@pass_invocation
def create_network(
    invocation: Invocation,
    /,
    name: str,
    dns: tuple[str, ...],
    closed: tuple[str, ...],
    overlay: bool,
    nat: bool,
    dhcp6: bool,
    unguarded: bool,
    form: str | None,
    **given: str | int | None,
) -> None:
    """Create a network.

    Tenant operators can create overlay networks; --router implies --overlay. All other networks are
    cluster-wide. Without --bridge, --nat or --uplink, each node uses the bridge from its agent's
    configuration.
    """
    overlay = overlay or given["router"] is not None
    body = changes.given(**given)
    body |= {"name": name, "nat": nat, "dns": list(dns), "guarded": not unguarded}
    body |= {"dhcp6": True} if dhcp6 else {}
    body |= {"closed": list(closed)} if closed else {}
    body |= {"overlay": True} if overlay else {}
    output = invocation.output(form)
    with changes.naming_fields(body, guarded="--unguarded"):
        answer = invocation.client.post(path_of("networks"), body)
    show_created(output, answer, NetworkView, _summary)
    if output.form is Format.TABLE and given["trunk"] is not None:
        invocation.terminal.tell(
            "its guests can use any address in these VLANs, so only the tenant 'default' can use "
            f"it until you run: novacron tenant share network {name} --with TENANT"
        )
    needs_bridge = not overlay and given["uplink"] is None
    if output.form is Format.TABLE and needs_bridge and not answer.decode(NetworkView).nodes:
        needs = " with libvirt 11, VLAN-aware" if given["vlan"] or given["trunk"] else ""
        remedy = (
            f"create this bridge on a node{needs}"
            if given["bridge"]
            else "set its bridge in the agents' configuration, or create it with --bridge or --nat"
        )
        invocation.terminal.tell(
            f"no node has this network yet, so it cannot be used by VMs: {remedy}"
        )


@example("Attach an overlay network to a router", "app --router edge")
@example("Keep tenants away from the storage network", "public --closed 10.0.8.0/24")
@network.command("set")
@click.argument("name", metavar="NETWORK")
@_router_option
@click.option("--no-router", is_flag=True, help="Detach the network from its router.")
@click.option(
    "--dns", multiple=True, metavar="ADDRESS", help="Replace the DNS servers; repeatable."
)
@click.option("--no-dns", is_flag=True, help="Remove the DNS servers.")
@_closed_option
@click.option("--no-closed", is_flag=True, help="Remove all closed subnets.")
@click.option(
    "--drop-tags",
    is_flag=True,
    help="Drop the VLAN tags of new NICs, and of existing ones of tenants other than default; "
    "cannot be undone.",
)
@output_option
@pass_invocation
def set_network(
    invocation: Invocation,
    name: str,
    router: str | None,
    no_router: bool,
    dns: tuple[str, ...],
    no_dns: bool,
    closed: tuple[str, ...],
    no_closed: bool,
    drop_tags: bool,
    form: str | None,
) -> None:
    """Change a network's DNS servers, router, closed subnets or VLAN tags.

    Existing guests get new DNS servers only by DHCP in an overlay network. --closed replaces all
    earlier closed subnets.
    """
    output, patch = invocation.output(form), changes.set_or_clear("router", router, no_router)
    for field, values, clear in (("dns", dns, no_dns), ("closed", closed, no_closed)):
        if values and clear:
            raise click.UsageError(f"--{field} and --no-{field} are mutually exclusive")
        patch |= {field: list(values)} if values or clear else {}
    patch |= {"drop_tags": True} if drop_tags else {}
    options = "--router, --no-router, --dns, --no-dns, --closed, --no-closed or --drop-tags"
    answer = changes.patch_object(invocation, path_of("networks", name), patch, options)
    changes.show_changed(output, answer, NetworkView, _summary)
    if drop_tags and output.form is Format.TABLE and answer.decode(NetworkView).vms:
        invocation.terminal.tell("novacron doctor lists the VMs whose NICs still pass tags")


def _table(networks: Sequence[NetworkView], _: datetime) -> Table:
    rows = tuple(
        (
            each.name,
            _where(each),
            each.subnet or out.NOTHING,
            # The API names no nodes to callers who may not see them.
            str(len(each.nodes) or out.NOTHING),
            str(each.vms),
        )
        for each in networks
    )
    return Table(("NAME", "TYPE", "SUBNET", "NODES", "VMS"), rows)


def _fields(seen: NetworkView) -> list[tuple[str, str]]:
    by = "DHCP and DHCPv6" if seen.dhcp6 else "DHCP"
    assigned = f"{seen.first} to {seen.last}" if seen.first else f"none: guests use {by}"
    fields = [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Type", _where(seen)),
        *([("Reaches", ", ".join(seen.reaches))] if seen.reaches else []),
        ("Subnet", seen.subnet or out.NOTHING),
        ("Gateway", seen.gateway or out.NOTHING),
        ("Name servers", ", ".join(seen.dns) or out.NOTHING),
        ("Address range", assigned),
        *([("Closed", ", ".join(seen.closed) or out.NOTHING)] if seen.uplink else []),
        *([("MTU", str(seen.mtu))] if seen.mtu else []),
        ("Anti-spoofing", "yes" if seen.guarded else "no: guests can use other guests' addresses"),
        ("Nodes", ", ".join(seen.nodes) or out.NOTHING),
        ("VMs", str(seen.vms)),
    ]
    return [field for field in fields if not (seen.uplink and field[0] in _ONLY_FOR_GUESTS)]


def _summary(created: NetworkView) -> str:
    addresses = f", {created.first} to {created.last}" if created.first else ""
    closed = f"; closed: {', '.join(created.closed)}" if created.closed else ""
    reaches = f"; reaches {', '.join(created.reaches)}" if created.reaches else ""
    return f"{_where(created)}{addresses}{closed}{reaches}"


def _where(seen: NetworkView) -> str:
    if seen.overlay:
        return f"overlay, router {seen.router}" if seen.router else "overlay"
    if seen.nat:
        return "NAT on each node"
    if seen.trunk:
        return f"bridge {seen.bridge}, trunk {seen.trunk}"
    vlan = f", VLAN {seen.vlan}" if seen.vlan is not None else ""
    if seen.uplink:
        return f"outside, uplink {seen.uplink}{vlan}"
    where = f"bridge {seen.bridge}{vlan}" if seen.bridge else "set by each node"
    return f"{where}, passes all VLAN tags" if seen.passes_all_tags else where


add_resource_commands(
    network, "network", NetworkView, _table, _fields, delete_help="Delete networks that no VM uses."
)
