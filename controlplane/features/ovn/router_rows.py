"""Renders routers, their outside networks and their load balancers as OVN's rows. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from msgspec.structs import replace

from controlplane.features.ovn.rows import Reference, RowSet, map_of, switch_uuid
from controlplane.features.ovn.wiring import (
    Balancer,
    LogicalRouter,
    Machines,
    OuterPort,
    OutsideSwitch,
    router_port,
)
from shared.parts.attachments import bare_address
from shared.parts.firewall import PORT_MAX, IpProtocol

_MACHINES_SET = "machines"
# Clouds serve the credentials of a machine there.
_LINK_LOCAL = "169.254.0.0/16"
_WITH_ACK = "tcp.flags == 0x10/0x10"
_PORT_KEY_MAX = 32767
# In a switch: the key of the port to the router, or to the uplink. In a router: the key that OVN
# gives the gateway's port, which cannot be requested.
_FIRST_KEY = 1
_CHECK_TIMEOUT_MAX_S = 3
_CHECK_FAILURES = 2


def check_delay_s(check_s: int) -> int:
    """Return for how long a health check can keep its result after a backend has changed."""
    return _CHECK_FAILURES * (check_s + min(check_s, _CHECK_TIMEOUT_MAX_S))


def add_machines(rows: RowSet, machines: Machines) -> None:
    sets = {f"api_{port}": addresses for port, addresses in machines.api}
    for name, addresses in (sets | {_MACHINES_SET: (*machines.addresses, _LINK_LOCAL)}).items():
        rows.add("Address_Set", name, name=name, addresses=("set", addresses))


def add_outside_switch(rows: RowSet, network_id: str, switch: OutsideSwitch) -> None:
    key = map_of({"requested-tnl-key": switch.key})
    rows.add("Logical_Switch", f"{network_id}/switch", name=network_id, other_config=key)
    tag = ("set", () if switch.vlan is None else (switch.vlan,))
    name = f"{network_id}-uplink"
    port = rows.add(
        "Logical_Switch_Port",
        name,
        name=name,
        type="localnet",
        addresses="unknown",
        options=map_of({"network_name": switch.uplink, "requested-tnl-key": _FIRST_KEY}),
        tag_request=tag,
        tag=tag,
    )
    rows.link(switch_uuid(network_id), "ports", port)


def add_router(rows: RowSet, router_id: str, router: LogicalRouter) -> None:
    ports, keys = [], {_FIRST_KEY, _FIRST_KEY + 1}
    for inner in router.inner:
        # The key follows from the network, so that the others stay when one is added or removed.
        key = inner.key % _PORT_KEY_MAX + 1
        while key in keys:
            key = key % _PORT_KEY_MAX + 1
        keys.add(key)
        subnet, name = IPv4Network(inner.subnet), router_port(router_id, inner.switch)
        # Guests keep the MAC of their gateway when the network gets another router.
        mac = _mac(0x026E64 << 24 | inner.key)
        options = map_of({"requested-tnl-key": key})
        address = f"{subnet[1]}/{subnet.prefixlen}"
        ports.append(_add_router_port(rows, name, mac=mac, networks=address, options=options))
        _add_switch_port(rows, inner.switch, name, {"requested-tnl-key": _FIRST_KEY})
    columns: dict[str, list[Reference]] = {
        "ports": ports,
        "static_routes": [],
        "nat": [],
        "policies": [],
        "load_balancer": [],
    }
    if router.outer is not None:
        for column, reference in _add_outside(rows, router_id, router, router.outer):
            columns[column].append(reference)
    # The last two keep OVN from storing the MAC of every host and router in the outside network.
    options = map_of(
        {
            "requested-tnl-key": router.key,
            "always_learn_from_arp_request": "false",
            "dynamic_neigh_routers": "true",
        }
    )
    sets = {column: ("set", tuple(references)) for column, references in columns.items()}
    rows.add("Logical_Router", router_id, name=router_id, options=options, **sets)


def _add_outside(
    rows: RowSet, router_id: str, router: LogicalRouter, outer: OuterPort
) -> Iterator[tuple[str, Reference]]:
    """Add a router's way out, and yield the rows for each column of the router."""
    name = router_port(router_id, outer.switch)
    subnets = "{" + ", ".join(inner.subnet for inner in router.inner) + "}"
    yield "ports", _add_outer_port(rows, name, outer)
    # Outside hosts can neither pose as a VM nor reach one at its private address.
    match = f'outport == "{name}-peer" && (ip4.src == {subnets} || ip4.dst == {subnets})'
    columns = {"direction": "to-lport", "priority": 1001, "match": match, "action": "drop"}
    rows.link(switch_uuid(outer.switch), "acls", rows.add("ACL", f"{name}/private", **columns))
    route = {"ip_prefix": "0.0.0.0/0", "nexthop": outer.next_hop, "output_port": name}
    yield "static_routes", rows.add("Logical_Router_Static_Route", f"{name}/route", **route)
    translations = [("snat", outer.address, inner.subnet) for inner in router.inner]
    translations += [("dnat_and_snat", *pair) for pair in outer.floating]
    for kind, external, internal in translations:
        label = f"{name}/{external}/{internal}"
        yield "nat", rows.add("NAT", label, type=kind, external_ip=external, logical_ip=internal)
    inports = ", ".join(f'"{router_port(router_id, inner.switch)}"' for inner in router.inner)
    leaving = f'inport == {{{inports}}} && outport == "{name}"'
    for priority, terms, action in _policies(subnets, outer):
        columns = {"priority": priority, "match": f"{leaving} && {terms}", "action": action}
        label = f"{name}/{priority}/{terms}"
        yield "policies", rows.add("Logical_Router_Policy", label, **columns)
    for balancer in outer.balancers:
        reference = _add_balancer(rows, balancer)
        yield "load_balancer", reference
        # With the router's alone, a backend would answer clients of its own network directly.
        for inner in router.inner:
            rows.link(switch_uuid(inner.switch), "load_balancer", reference)
        if balancer.inactive:
            used = {other.port for other in outer.balancers}
            free_port = next(port for port in range(PORT_MAX, 0, -1) if port not in used)
            yield "load_balancer", _add_inactive(rows, balancer, free_port)


def _policies(subnets: str, outer: OuterPort) -> Iterator[tuple[int, str, str]]:
    """Yield priority, match and action for the packets that leave a router."""
    own = f"ip4.src == {subnets}"
    for port in outer.api_ports:
        yield 400, f"{own} && ip4.dst == $api_{port} && tcp.dst == {port}", "allow"
    # Policies know no connections. These are the replies to a machine that calls a floating IP.
    if outer.floating:
        called = ", ".join(internal for _, internal in outer.floating)
        yield 400, f"ip4.src == {{{called}}} && ({_WITH_ACK} || icmp4.type == 0)", "allow"
    # Not only from its backends: a VM that has ceased to be one keeps its TCP connections.
    for port in sorted({lb.target_port for lb in outer.balancers if lb.protocol is IpProtocol.TCP}):
        yield 400, f"{own} && {_WITH_ACK} && tcp.src == {port}", "allow"
    yield 300, f"ip4.dst == ${_MACHINES_SET}", "drop"
    if outer.closed:
        yield 300, "ip4.dst == {" + ", ".join(outer.closed) + "}", "drop"
    yield 200, own, "allow"
    # An unguarded NIC can forge its source, and SNAT would leave a foreign one as it is.
    yield 100, "ip", "drop"


def _add_outer_port(rows: RowSet, name: str, outer: OuterPort) -> Reference:
    address = IPv4Address(outer.address)
    gateways = tuple(
        rows.add(
            "Gateway_Chassis",
            f"{name}/{node}",
            name=f"{name}-{node}",
            chassis_name=node,
            priority=100 - rank,
        )
        for rank, node in enumerate(outer.gateways)
    )
    key = _FIRST_KEY + 1 + int(address) - int(IPv4Address(outer.first))
    # A gateway that takes over announces the router's address, floating IPs and balancers.
    _add_switch_port(
        rows, outer.switch, name, {"requested-tnl-key": key, "nat-addresses": "router"}
    )
    # The role's ovn_gateway.py recognizes this port by its key and its MAC.
    return _add_router_port(
        rows,
        name,
        # The upstream router's ARP entry stays right when another router gets the address.
        mac=_mac(0x066E << 32 | int(address)),
        networks=f"{address}/{IPv4Network(outer.subnet).prefixlen}",
        options=map_of({"requested-tnl-key": _FIRST_KEY + 1, "gateway_mtu": outer.mtu}),
        gateway_chassis=("set", gateways),
    )


def _add_inactive(rows: RowSet, balancer: Balancer, free_port: int) -> Reference:
    """Add the rows for a balancer's inactive backends, and return the one for its router."""
    inactive = replace(balancer, backends=balancer.inactive, port=free_port)
    if balancer.check_s:
        # OVN sends connections to a backend whose check has no result yet. It also checks those of
        # a row that no router or switch has, and rows share the result for a backend.
        _add_balancer(rows, replace(inactive, id=f"{balancer.id}/checked"))
    # A gateway has flows to undo DNAT only for the backends in its router's rows. OVN 23.03 manages
    # without them, but later releases track SNAT in another zone. With a health check, OVN chooses
    # no backend that it cannot probe, so this row drops new connections.
    draining = replace(inactive, id=f"{balancer.id}/draining", check_s=1)
    return _add_balancer(rows, draining, can_probe=False)


def _add_balancer(rows: RowSet, balancer: Balancer, *, can_probe: bool = True) -> Reference:
    frontend = f"{balancer.address}:{balancer.port}"
    checks, sources = [], {}
    if balancer.check_s:
        timing = {
            "interval": balancer.check_s,
            "timeout": min(balancer.check_s, _CHECK_TIMEOUT_MAX_S),
            "failure_count": _CHECK_FAILURES,
            "success_count": 1,
        }
        table, label = "Load_Balancer_Health_Check", f"{balancer.id}/check"
        checks.append(rows.add(table, label, vip=frontend, options=map_of(timing)))
        # Checks come from the second address of the backend's subnet, which is reserved.
        for backend in balancer.backends if can_probe else ():
            address = IPv4Interface(backend.address)
            sources[str(address.ip)] = f"{backend.port}:{address.network[2]}"
    targets = (f"{bare_address(b.address)}:{balancer.target_port}" for b in balancer.backends)
    # With a hash of these, every gateway chooses the same backend. OVN 23.03 has no UDP ports here.
    fields = ("ip_dst", "ip_src", "tp_dst", "tp_src") if balancer.protocol is IpProtocol.TCP else ()
    # While all backends fail, clients retry: a migration makes a check fail for a moment.
    options = {"reject": "false" if balancer.backends else "true"}
    if balancer.protocol is IpProtocol.UDP:
        # A flow would stay with a removed backend for as long as its client sends. TCP connections
        # are left to finish.
        options["ct_flush"] = "true"
    return rows.add(
        "Load_Balancer",
        balancer.id,
        name=balancer.id,
        protocol=balancer.protocol.value,
        vips=map_of({frontend: ",".join(targets)}),
        selection_fields=("set", fields),
        options=map_of(options),
        health_check=("set", tuple(checks)),
        ip_port_mappings=map_of(sources),
    )


def _add_router_port(rows: RowSet, name: str, **columns: object) -> Reference:
    return rows.add("Logical_Router_Port", name, name=name, **columns)


def _add_switch_port(rows: RowSet, switch: str, peer: str, options: dict[str, object]) -> None:
    """Add the port of a switch that leads to a router's port."""
    name = f"{peer}-peer"
    port = rows.add(
        "Logical_Switch_Port",
        name,
        name=name,
        type="router",
        addresses="router",
        options=map_of(options | {"router-port": peer}),
    )
    rows.link(switch_uuid(switch), "ports", port)


def _mac(number: int) -> str:
    return number.to_bytes(6).hex(":")
