"""Writes a wiring into OVN's north database, and reads it back."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container
from typing import NamedTuple

from controlplane.features.ovn import ovsdb
from controlplane.features.ovn.filter_rows import HEALTH_CHECK_MAC, add_filter
from controlplane.features.ovn.ovsdb import NOTHING, Connection, Operation, Row
from controlplane.features.ovn.router_rows import add_machines, add_outside_switch, add_router
from controlplane.features.ovn.rows import SWITCH, RowSet, map_of, row_uuid
from controlplane.features.ovn.wiring import (
    Filter,
    LogicalRouter,
    Machines,
    OutsideSwitch,
    PolicyItem,
    Rewiring,
    Switch,
    SwitchPort,
    Wiring,
)
from shared.errors import Unavailable

DATABASE = "OVN_Northbound"
# A NIC keeps its address for life, and a guest keeps it while its node's ovn-controller is away.
LEASE_S = 365 * 86400
DHCP_MAC = "02:6e:63:00:00:01"

_GLOBAL = row_uuid("global")
_GLOBAL_OPTIONS = map_of(
    {
        # ovn-northd would draw these for each new database, and nodes would recompute all flows.
        "mac_prefix": "02:6e:63",
        "svc_monitor_mac": HEALTH_CHECK_MAC,
        # A gateway counts as dead after 0.6 s, and the next one announces its addresses 1 s later.
        "bfd-min-rx": 200,
        "bfd-min-tx": 200,
        "bfd-mult": 3,
        # Otherwise one filtered NIC makes its whole switch drop what connection tracking finds
        # invalid, such as the one-way traffic of a virtual router. Filters still drop that.
        "use_ct_inv_match": "false",
    }
)
_PORT, _DHCP = "Logical_Switch_Port", "DHCP_Options"
# Only the policy has rows in these.
_POLICY_TABLES = (
    *("Port_Group", "ACL", "Address_Set", "Load_Balancer", "Load_Balancer_Health_Check", "NAT"),
    *("Logical_Router", "Logical_Router_Port", "Logical_Router_Policy", "Gateway_Chassis"),
    "Logical_Router_Static_Route",
)
_PORT_COLUMNS = ("name", "addresses", "port_security", "options", "dhcpv4_options")
_CHANGED = "another program has changed OVN's northbound database"


class _Uuids(NamedTuple):
    """The rows of a switch: its own, and what DHCP says without and with a default route."""

    switch: str
    unrouted: str
    routed: str


class North:
    """A north database that is empty at first. One call at a time; each raises Unavailable."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._switches: dict[str, _Uuids] = {}
        self._switch_of_port: dict[str, str] = {}
        self._policy: dict[str, tuple[PolicyItem, RowSet]] = {}

    async def fill(self, wiring: Wiring, number: int) -> None:
        """Write the first rows."""
        first = ovsdb.insert("NB_Global", _GLOBAL, {"options": _GLOBAL_OPTIONS, "nb_cfg": number})
        change = Rewiring(dict(wiring.switches), dict(wiring.ports), dict(wiring.policy))
        await self._connection.transact(DATABASE, [first, *self._operations(change)])

    async def write(self, change: Rewiring, number: int) -> None:
        """Make a change in one transaction. ovn-northd passes ``number`` on with it."""
        numbered = ovsdb.update("NB_Global", _GLOBAL, {"nb_cfg": number})
        results = await self._connection.transact(DATABASE, [numbered, *self._operations(change)])
        if any(result.get("count") == 0 for result in results):
            raise Unavailable(_CHANGED)

    async def read(self) -> Wiring:
        """Return the switches and ports that are there. A changed policy raises Unavailable."""
        selects = (
            ovsdb.select(SWITCH, "_uuid", "name", "other_config", "ports", "acls", "load_balancer"),
            ovsdb.select(_DHCP, "_uuid", "cidr", "options"),
            ovsdb.select(_PORT, "_uuid", *_PORT_COLUMNS, "type", "tag", "tag_request"),
            *map(ovsdb.select, _POLICY_TABLES),
        )
        results = await self._connection.transact(DATABASE, selects)
        tables = {
            select["table"]: {row["_uuid"][1]: row for row in result["rows"]}
            for select, result in zip(selects, results, strict=True)
        }
        written = RowSet(rows for _, rows in self._policy.values())
        has_others = any(tables[table].keys() - written.rows.keys() for table in _POLICY_TABLES)
        if has_others or not written.is_in(tables):
            raise Unavailable(_CHANGED)
        try:
            wiring = _wiring_of(tables[SWITCH], tables[_DHCP], tables[_PORT], written.rows)
        except (LookupError, ValueError) as error:
            raise Unavailable(_CHANGED) from error
        wiring.policy.update({key: item for key, (item, _) in self._policy.items()})
        self._switches = {name: _uuids_of(name) for name in wiring.switches}
        self._switch_of_port = {name: port.switch for name, port in wiring.ports.items()}
        return wiring

    def _operations(self, change: Rewiring) -> list[Operation]:
        operations: list[Operation] = []
        for name, switch in change.switches.items():
            if switch is not None:
                operations += self._put_switch(name, switch)
        operations += self._change_ports(change)
        operations += self._change_policy(change)
        for name, switch in change.switches.items():
            if switch is None and (rows := self._switches.pop(name, None)) is not None:
                tables = zip((SWITCH, _DHCP, _DHCP), rows, strict=True)
                operations += [ovsdb.delete(table, ovsdb.with_uuid(row)) for table, row in tables]
        return operations

    def _put_switch(self, name: str, switch: Switch) -> list[Operation]:
        put = ovsdb.update if name in self._switches else ovsdb.insert
        rows = self._switches[name] = _uuids_of(name)
        key = ("map", (("requested-tnl-key", str(switch.key)),))
        return [
            put(SWITCH, rows.switch, {"name": name, "other_config": key}),
            put(_DHCP, rows.unrouted, _dhcp_row(switch, is_routed=False)),
            put(_DHCP, rows.routed, _dhcp_row(switch, is_routed=True)),
        ]

    def _change_ports(self, change: Rewiring) -> list[Operation]:
        """Return the operations for ports. OVSDB itself deletes a port that no switch has."""
        operations: list[Operation] = []
        moves: dict[tuple[str, str], list[tuple[str, str]]] = defaultdict(list)
        for name, port in change.ports.items():
            before = self._switch_of_port.pop(name, None)
            if before is not None and (port is None or port.switch != before):
                moves[before, "delete"].append(("uuid", name))
            if port is None:
                continue
            self._switch_of_port[name] = port.switch
            row = _port_row(name, port, self._rows_of(port.switch))
            operations.append((ovsdb.insert if before is None else ovsdb.update)(_PORT, name, row))
            if port.switch != before:
                moves[port.switch, "insert"].append(("uuid", name))
        return operations + [
            ovsdb.mutate(SWITCH, self._rows_of(switch).switch, "ports", how, ports)
            for (switch, how), ports in moves.items()
        ]

    def _change_policy(self, change: Rewiring) -> list[Operation]:
        present = RowSet(self._policy.pop(key)[1] for key in change.policy if key in self._policy)
        for key, item in change.policy.items():
            if item is not None:
                self._policy[key] = item, _rows_for(key, item)
        wanted = RowSet(self._policy[key][1] for key in change.policy if key in self._policy)
        return present.operations_for(wanted)

    def _rows_of(self, switch: str) -> _Uuids:
        if (rows := self._switches.get(switch)) is None:
            raise Unavailable(f"OVN's northbound database has no switch for the network {switch}")
        return rows


def _rows_for(key: str, item: PolicyItem) -> RowSet:
    rows = RowSet()
    match item:
        case Filter():
            add_filter(rows, key, item)
        case LogicalRouter():
            add_router(rows, key, item)
        case OutsideSwitch():
            add_outside_switch(rows, key, item)
        case Machines():
            add_machines(rows, item)
    return rows


def _uuids_of(switch: str) -> _Uuids:
    return _Uuids(*(row_uuid(f"{switch}/{row}") for row in _Uuids._fields))


def _dhcp_row(switch: Switch, *, is_routed: bool) -> Row:
    options = [
        ("server_id", switch.gateway),
        ("server_mac", DHCP_MAC),
        ("lease_time", str(LEASE_S)),
        ("mtu", str(switch.mtu)),
    ]
    if switch.dns:
        options.append(("dns_server", "{" + ",".join(switch.dns) + "}"))
    if is_routed:
        options.append(("router", switch.gateway))
    return {"cidr": switch.subnet, "options": ("map", options)}


def _port_row(name: str, port: SwitchPort, switch: _Uuids) -> Row:
    addresses = f"{port.mac} {port.address}"
    options = [("requested-tnl-key", str(port.key))]
    if port.nodes:
        options.append(("requested-chassis", ",".join(port.nodes)))
    if len(port.nodes) > 1:
        # The destination passes no packet until QEMU announces the guest there.
        options.append(("activation-strategy", "rarp"))
    return {
        "name": name,
        # With "unknown" the port also gets the packets for MACs that no port has.
        "addresses": addresses if port.guarded else ("set", (addresses, "unknown")),
        "port_security": addresses if port.guarded else NOTHING,
        "options": ("map", options),
        "dhcpv4_options": ("uuid", switch.routed if port.routed else switch.unrouted),
    }


def _wiring_of(
    switches: dict[str, Row], dhcp: dict[str, Row], ports: dict[str, Row], of_policy: Container[str]
) -> Wiring:
    """Return the wiring in rows. Raises LookupError or ValueError for rows of another program."""
    wiring = Wiring({}, {})
    for name in (row["name"] for uuid, row in switches.items() if uuid not in of_policy):
        rows = _uuids_of(name)
        wiring.switches[name] = _switch_of(switches[rows.switch], dhcp[rows.routed])
        for port in ovsdb.uuids(switches[rows.switch]["ports"]):
            if port not in of_policy:
                wiring.ports[port] = _port_of(ports[ports[port]["name"]], name, rows)
    return wiring


def _switch_of(row: Row, dhcp: Row) -> Switch:
    options = dict(dhcp["options"][1])
    dns = options.get("dns_server", "").strip("{}")
    return Switch(
        key=int(dict(row["other_config"][1])["requested-tnl-key"]),
        subnet=dhcp["cidr"],
        gateway=options["router"],
        mtu=int(options["mtu"]),
        dns=tuple(dns.split(",")) if dns else (),
    )


def _port_of(row: Row, switch: str, rows: _Uuids) -> SwitchPort:
    (addresses,) = (member for member in ovsdb.members(row["addresses"]) if member != "unknown")
    (dhcp,) = ovsdb.uuids(row["dhcpv4_options"])
    mac, address = addresses.split()
    options = dict(row["options"][1])
    nodes = options.get("requested-chassis")
    return SwitchPort(
        switch=switch,
        key=int(options["requested-tnl-key"]),
        mac=mac,
        address=address,
        guarded=row["port_security"] == addresses,
        routed=dhcp == rows.routed,
        nodes=tuple(nodes.split(",")) if nodes else (),
    )
