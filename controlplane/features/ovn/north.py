"""Writes a wiring into OVN's north database, and reads it back.

Each row's UUID follows from the id of its record. A south database that was made from one north
database so fits the next one row for row, and nodes change no flow when another replica leads.
"""

from __future__ import annotations

import uuid
from collections import defaultdict
from typing import NamedTuple

from controlplane.features.ovn import ovsdb
from controlplane.features.ovn.ovsdb import NOTHING, Connection, Operation, Row
from controlplane.features.ovn.wiring import Rewiring, Switch, SwitchPort, Wiring
from shared.errors import Unavailable

DATABASE = "OVN_Northbound"
# A NIC keeps its address for life, and a guest keeps it while its node's ovn-controller is away.
LEASE_S = 365 * 86400
DHCP_MAC = "02:6e:63:00:00:01"

_NAMESPACE = uuid.UUID("0b0f6d0e-32a1-5c47-8e55-6e6f76616372")
_GLOBAL = str(uuid.uuid5(_NAMESPACE, "global"))
# ovn-northd would draw these for each new database, and every node would compute its flows again.
_GLOBAL_OPTIONS = ("map", (("mac_prefix", "02:6e:63"), ("svc_monitor_mac", "02:6e:63:00:00:02")))
_SWITCH, _PORT, _DHCP = "Logical_Switch", "Logical_Switch_Port", "DHCP_Options"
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

    async def fill(self, wiring: Wiring, number: int) -> None:
        """Write the first rows."""
        first = ovsdb.insert("NB_Global", _GLOBAL, {"options": _GLOBAL_OPTIONS, "nb_cfg": number})
        change = Rewiring(dict(wiring.switches), dict(wiring.ports))
        await self._connection.transact(DATABASE, [first, *self._operations(change)])

    async def write(self, change: Rewiring, number: int) -> None:
        """Make a change in one transaction. ovn-northd passes ``number`` on with it."""
        numbered = ovsdb.update("NB_Global", _GLOBAL, {"nb_cfg": number})
        results = await self._connection.transact(DATABASE, [numbered, *self._operations(change)])
        if any(result.get("count") == 0 for result in results):
            raise Unavailable(_CHANGED)

    async def read(self) -> Wiring:
        selects = (
            ovsdb.select(_SWITCH, "_uuid", "name", "other_config", "ports"),
            ovsdb.select(_DHCP, "_uuid", "cidr", "options"),
            ovsdb.select(
                _PORT, "_uuid", "name", "addresses", "port_security", "options", "dhcpv4_options"
            ),
        )
        results = await self._connection.transact(DATABASE, selects)
        tables = ({row["_uuid"][1]: row for row in result["rows"]} for result in results)
        try:
            wiring = _wiring_of(*tables)
        except (LookupError, ValueError) as error:
            raise Unavailable(_CHANGED) from error
        self._switches = {name: _uuids_of(name) for name in wiring.switches}
        self._switch_of_port = {name: port.switch for name, port in wiring.ports.items()}
        return wiring

    def _operations(self, change: Rewiring) -> list[Operation]:
        operations: list[Operation] = []
        for name, switch in change.switches.items():
            if switch is not None:
                operations += self._put_switch(name, switch)
        operations += self._change_ports(change)
        for name, switch in change.switches.items():
            if switch is None and (rows := self._switches.pop(name, None)) is not None:
                tables = zip((_SWITCH, _DHCP, _DHCP), rows, strict=True)
                operations += [ovsdb.delete(table, ovsdb.with_uuid(row)) for table, row in tables]
        return operations

    def _put_switch(self, name: str, switch: Switch) -> list[Operation]:
        put = ovsdb.update if name in self._switches else ovsdb.insert
        rows = self._switches[name] = _uuids_of(name)
        key = ("map", (("requested-tnl-key", str(switch.key)),))
        return [
            put(_SWITCH, rows.switch, {"name": name, "other_config": key}),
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
        for (switch, how), ports in moves.items():
            where = ovsdb.with_uuid(self._rows_of(switch).switch)
            mutations = (("ports", how, ("set", ports)),)
            operations.append(
                {"op": "mutate", "table": _SWITCH, "where": where, "mutations": mutations}
            )
        return operations

    def _rows_of(self, switch: str) -> _Uuids:
        if (rows := self._switches.get(switch)) is None:
            raise Unavailable(f"OVN's northbound database has no switch for the network {switch}")
        return rows


def _uuids_of(switch: str) -> _Uuids:
    return _Uuids(*(str(uuid.uuid5(_NAMESPACE, f"{switch}/{row}")) for row in _Uuids._fields))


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


def _wiring_of(switches: dict[str, Row], dhcp: dict[str, Row], ports: dict[str, Row]) -> Wiring:
    """Return the wiring in rows. Raises LookupError or ValueError for rows of another program."""
    wiring = Wiring({}, {})
    for name in (row["name"] for row in switches.values()):
        rows = _uuids_of(name)
        wiring.switches[name] = _switch_of(switches[rows.switch], dhcp[rows.routed])
        for port in ovsdb.uuids(switches[rows.switch]["ports"]):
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
