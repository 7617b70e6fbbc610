"""Follows OVN's south database, and prepares it so that nodes find what they know.

A node that connects removes every tunnel and flow that the database lacks. So the other nodes and
the places of all ports are written before the first node can connect; left to the nodes, guests
would lose their connections until the last one has come back.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from controlplane.features.ovn import ovsdb
from controlplane.features.ovn.ovsdb import NOTHING, Connection, Operation, Row, Updates
from controlplane.features.ovn.port import Binding, CheckedPort
from controlplane.features.ovn.wiring import Wiring

log = logging.getLogger("controlplane.ovn.south")

DATABASE = "OVN_Southbound"
# The rows from which the database reads its TCP ports, once it is configured to.
LISTENERS = f"db:{DATABASE},SB_Global,connections"
# The database drops a peer that is idle for twice this time. A node sends nothing while it computes
# flows.
PROBE_MS = 30_000
# A node writes its own ``nb_cfg``, and could set it so high that no higher value fits.
NUMBER_MAX = 2**60

_FOLLOWED = {
    "SB_Global": ("nb_cfg",),
    "Chassis": ("name", "hostname"),
    "Chassis_Private": ("name", "nb_cfg"),
    "Port_Binding": ("logical_port", "chassis", "up", "requested_additional_chassis"),
    "Service_Monitor": ("logical_port", "protocol", "port", "status"),
}


class South:
    """The south database of the leader. Calls raise Unavailable.

    ``number`` is that of the last write that ovn-northd has worked in. ``changed`` is called when
    it changes, or ``nodes``, ``bindings`` or ``health``.
    """

    def __init__(self, connection: Connection, changed: Callable[[], None]) -> None:
        self.number = 0
        self.nodes: dict[str, int] = {}
        self.bindings: dict[str, Binding] = {}
        self.health: dict[CheckedPort, bool] = {}
        self._monitors: dict[str, Row] = {}  # by UUID
        self._connection = connection
        self._changed = changed
        self._names: dict[str, str] = {}  # of chassis, by UUID
        self._misnamed: set[str] = set()  # the UUIDs of those with another hostname
        self._reported: dict[str, int] = {}

    async def follow(self) -> None:
        await self._connection.monitor(DATABASE, _FOLLOWED, self._take_in)

    async def highest_number(self) -> int:
        """Return the highest number that an earlier service gave, or a node reported."""
        where = (("nb_cfg", ">", NUMBER_MAX),)
        await self._transact(
            [{"op": "update", "table": "Chassis_Private", "where": where, "row": {"nb_cfg": 0}}]
        )
        return max([self.number, *self._reported.values()])

    async def add_nodes(self, tunnels: Mapping[str, str]) -> None:
        """Give each node a chassis with its address, as its ovn-controller would write it."""
        encaps = await self._rows("Encap", "chassis_name", "ip")
        present = {(row["chassis_name"], row["ip"]) for row in encaps}
        # An address fits one chassis only: of two nodes that claim it, the one that has it stays.
        owners = {address: node for node, address in tunnels.items()}
        owners |= {address: node for node, address in present if tunnels.get(node) == address}
        displaced = {node for node, address in present if owners.get(address, node) != node}
        operations = [operation for node in displaced for operation in _removal_of(node)]
        remaining = self.nodes.keys() - displaced
        for index, (address, node) in enumerate(owners.items()):
            if node not in remaining or (node, address) not in present:
                operations += _chassis_of(
                    node, address, f"encap{index}", is_new=node not in remaining
                )
        await self._transact(operations)

    async def correct_hostnames(self) -> None:
        """Give each chassis its name as ``hostname``.

        OVN also lets a node take the ports that are requested for its hostname, which may be
        another node's name. A node cannot change that column: one that wants another value can
        write nothing from then on, and is seen not to follow.
        """
        names = {uuid: self._names[uuid] for uuid in self._misnamed}
        for name in names.values():
            log.warning(
                "Open vSwitch on %s has an external-ids:hostname that differs from the node's "
                "name, so the node cannot connect guests: run the site playbook for it",
                name,
            )
        if names:
            await self._transact(
                [ovsdb.update("Chassis", uuid, {"hostname": name}) for uuid, name in names.items()]
            )

    async def bind_ports(self, wiring: Wiring) -> None:
        """Put each port on the first of its nodes. Only that node can say that it is up."""
        chassis = {name: uuid for uuid, name in self._names.items()}
        rows = await self._rows(
            "Port_Binding", "_uuid", "logical_port", "chassis", "additional_chassis"
        )
        operations = []
        for row in rows:
            port = wiring.ports.get(row["logical_port"])
            if port is None or not port.nodes:
                continue
            first, *others = (chassis.get(node) for node in port.nodes)
            columns: Row = {}
            if ovsdb.uuids(row["chassis"]) != ([] if first is None else [first]):
                place = NOTHING if first is None else ("uuid", first)
                columns |= {"chassis": place, "encap": NOTHING, "up": False}
            if any(each not in others for each in ovsdb.uuids(row["additional_chassis"])):
                columns |= {"additional_chassis": NOTHING, "additional_encap": NOTHING}
            if columns:
                operations.append(ovsdb.update("Port_Binding", row["_uuid"][1], columns))
        await self._transact(operations)

    async def set_listeners(self, address: str, nodes_port: int, copy_port: int) -> None:
        """Write the rows of ``LISTENERS``. An IPv6 ``address`` stands in brackets.

        Both ports trust the same CAs: a node could write anything through one that is neither
        read-only nor has a role.
        """
        rows: dict[str, Row] = {
            "nodes": {"target": f"pssl:{nodes_port}:{address}", "role": "ovn-controller"},
            "copies": {"target": f"pssl:{copy_port}:{address}", "read_only": True},
        }
        operations = [
            _insert_as(name, "Connection", row | {"inactivity_probe": PROBE_MS})
            for name, row in rows.items()
        ]
        listed = {"connections": ("set", [("named-uuid", name) for name in rows])}
        await self._transact(
            [*operations, {"op": "update", "table": "SB_Global", "where": (), "row": listed}]
        )

    async def forget(self, node: str) -> None:
        await self._transact(_removal_of(node))

    async def _rows(self, table: str, *columns: str) -> list[Row]:
        (result,) = await self._transact([ovsdb.select(table, *columns)])
        rows: list[Row] = result["rows"]
        return rows

    async def _transact(self, operations: list[Operation]) -> list[Row]:
        return await self._connection.transact(DATABASE, operations)

    def _take_in(self, updates: Updates) -> None:
        for change in updates.get("SB_Global", {}).values():
            self.number = change.get("new", {}).get("nb_cfg", 0)
        for uuid, change in updates.get("Chassis", {}).items():
            self._misnamed.discard(uuid)
            if (row := change.get("new")) is None:
                del self._names[uuid]
                continue
            self._names[uuid] = row["name"]
            if row["hostname"] != row["name"]:
                self._misnamed.add(uuid)
        gone, rows = _gone_and_present(updates, "Chassis_Private", "name")
        for name in gone:
            self._reported.pop(name, None)
        self._reported |= {row["name"]: row["nb_cfg"] for row in rows}
        if "Chassis" in updates or "Chassis_Private" in updates:
            self.nodes = {name: self._reported.get(name, 0) for name in self._names.values()}
        gone, rows = _gone_and_present(updates, "Port_Binding", "logical_port")
        for name in gone:
            self.bindings.pop(name, None)
        for row in rows:
            node = self._name_in(row["chassis"])
            self.bindings[row["logical_port"]] = Binding(
                node=node,
                up=bool(node) and row["up"] is True,
                awaited=self._name_in(row["requested_additional_chassis"]),
            )
        if "Service_Monitor" in updates:
            self._take_in_health(updates["Service_Monitor"])
        self._changed()

    def _take_in_health(self, changes: Mapping[str, Mapping[str, Row]]) -> None:
        for uuid, change in changes.items():
            self._monitors.pop(uuid, None)
            if "new" in change and ovsdb.members(change["new"]["status"]):
                self._monitors[uuid] = change["new"]
        self.health = {
            (row["logical_port"], protocol, row["port"]): row["status"] == "online"
            for row in self._monitors.values()
            for protocol in ovsdb.members(row["protocol"])
        }

    def _name_in(self, references: object) -> str:
        return next((self._names[uuid] for uuid in ovsdb.uuids(references)), "")


async def number_in(connection: Connection) -> int:
    """Return the number of the last write that a south database has; 0 if it is empty."""
    (result,) = await connection.transact(DATABASE, [ovsdb.select("SB_Global", "nb_cfg")])
    return max((int(row["nb_cfg"]) for row in result["rows"]), default=0)


def _gone_and_present(updates: Updates, table: str, key: str) -> tuple[list[str], list[Row]]:
    """Return the keys that rows have lost, and the new rows. One update can have a key in both."""
    changes = updates.get(table, {}).values()
    gone = [change["old"][key] for change in changes if key in change.get("old", ())]
    return gone, [change["new"] for change in changes if "new" in change]


def _chassis_of(node: str, address: str, label: str, *, is_new: bool) -> list[Operation]:
    """Return the operations that give a node its tunnels' address.

    A node may change only an Encap that has its name as ``chassis_name``.
    """
    options = ("map", (("csum", "true"),))
    encap = {"type": "geneve", "ip": address, "chassis_name": node, "options": options}
    row: Row = {"encaps": ("named-uuid", label)}
    chassis: Operation
    if is_new:
        chassis = {"op": "insert", "row": row | {"name": node, "hostname": node}}
    else:
        chassis = {"op": "update", "where": (("name", "==", node),), "row": row}
    return [_insert_as(label, "Encap", encap), {"table": "Chassis", **chassis}]


def _insert_as(label: str, table: str, row: Row) -> Operation:
    return {"op": "insert", "table": table, "uuid-name": label, "row": row}


def _removal_of(node: str) -> list[Operation]:
    named = (("name", "==", node),)
    return [ovsdb.delete("Chassis", named), ovsdb.delete("Chassis_Private", named)]
