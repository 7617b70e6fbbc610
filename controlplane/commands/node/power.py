"""Records a node's power devices, and which replicas can ask them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.power.agents import identity, outlet
from controlplane.power.answers import answers_after, answers_for, wrong_devices
from shared.errors import FieldError, StateConflict, ValidationFailed
from shared.model import Node, NodeState
from shared.parts.node_power import NodePower, PowerDevice, PowerFault, PowerTestJournal


class SetPower(Struct, frozen=True, kw_only=True, tag="set_power"):
    """Replaces a node's power devices and returns the node's id. None are left if there are none.

    What a test has proven stays if the devices are the same ones, and so does what each of them has
    said while the node was connected. Raises NotFound,
    UpgradeUnfinished, StateConflict during a test of the devices, ValidationFailed for an outlet
    that belongs to another node.
    """

    node_id: str
    devices: tuple[PowerDevice, ...]
    on_again: bool = True
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "a node's power devices")
        node = transaction.node(self.node_id)
        for operation in transaction.operations_on(node.id):
            if isinstance(operation.saga, PowerTestJournal):
                raise StateConflict(
                    f"{operation.id} is testing these devices: wait for it to finish"
                )
        if faults := tuple(outlet_conflicts(node.id, self.devices, transaction.nodes())):
            raise ValidationFailed(faults)
        power = self._power(node.power)
        if power == node.power:
            return node.id
        transaction.audit("node.set_power", node.id, self.by)
        transaction.event(
            "node.power_changed", node.id, self.by, name=node.name, devices=len(self.devices)
        )
        transaction.put(replace(node, power=power, updated_at=transaction.now))
        return node.id

    def _power(self, before: NodePower | None) -> NodePower | None:
        if not self.devices:
            return None
        if before is None:
            return NodePower(devices=self.devices, on_again=self.on_again)
        are_same = set(map(identity, self.devices)) == set(map(identity, before.devices))
        return NodePower(
            devices=self.devices,
            on_again=self.on_again,
            proven_at=before.proven_at if are_same else None,
            faults=before.faults if self.devices == before.devices else (),
            answers=answers_for(self.devices, before.answers),
        )


class Connection(Struct, frozen=True):
    """Names the time for which a node has been connected, and the boot in which it is."""

    since: datetime
    boot_id: str

    @classmethod
    def of(cls, node: Node) -> Connection | None:
        """Return a node's connection; None while it is unreachable."""
        return cls(node.state_since, node.boot_id) if node.state is NodeState.READY else None


class NotePowerCheck(Struct, frozen=True, kw_only=True, tag="note_power_check"):
    """Records whether a replica can ask a node's power devices; ``why`` is empty if it can.

    Faults of replicas that are not among the registered ones are dropped. Does nothing if the
    devices are no longer those that were asked.

    ``said`` has the devices that have answered, by identity, and whether they say "on". That counts
    only if the node has been connected all the time since, by ``connection``.
    """

    node_id: str
    devices: tuple[PowerDevice, ...]
    replica: str
    why: str
    replicas: frozenset[str]
    by: Author
    said: dict[str, bool] = {}
    connection: Connection | None = None

    def decide(self, transaction: Transaction) -> None:
        node = transaction.find(Node, self.node_id)
        if node is None or node.power is None or node.power.devices != self.devices:
            return
        self._note_faults(transaction, node, node.power)
        if self.connection is not None and self.connection == Connection.of(node):
            note_answers(transaction, node.id, self.said, self.by)

    def _note_faults(self, transaction: Transaction, node: Node, power: NodePower) -> None:
        noted = faults_after(power.faults, self.replica, self.why, self.replicas, transaction.now)
        if noted == power.faults:
            return
        known = {fault.replica for fault in power.faults}
        if self.why and self.replica not in known:
            transaction.event(
                "node.power_unreachable",
                node.id,
                self.by,
                name=node.name,
                replica=self.replica,
                why=self.why,
            )
        elif not noted:
            transaction.event("node.power_reachable", node.id, self.by, name=node.name)
        changed = replace(power, faults=noted)
        transaction.put(replace(node, power=changed, updated_at=transaction.now))


def note_answers(
    transaction: Transaction, node_id: str, power_states: Mapping[str, bool], by: Author
) -> None:
    """Record what devices have said while their node was connected; an event names wrong ones."""
    node = transaction.node(node_id)
    power = node.power
    if (
        power is None
        or (noted := answers_after(power, power_states, transaction.now)) == power.answers
    ):
        return
    changed = replace(power, answers=noted)
    known = set(map(identity, wrong_devices(power)))
    for device in wrong_devices(changed):
        if identity(device) not in known:
            transaction.event(
                "node.power_says_off",
                node.id,
                by,
                name=node.name,
                agent=device.agent,
                address=device.address,
                plug=device.plug,
            )
    transaction.put(replace(node, power=changed, updated_at=transaction.now))


def outlet_conflicts(
    node_id: str, devices: Iterable[PowerDevice], nodes: Iterable[Node]
) -> Iterator[FieldError]:
    """Yield a fault for each device that another node has too, or that is listed twice."""
    owners = {
        outlet(device): node.name
        for node in nodes
        if node.power is not None and node.id != node_id
        for device in node.power.devices
    }
    seen: dict[tuple[str, int | None, str, str], int] = {}
    for position, device in enumerate(devices):
        key, pointer = outlet(device), f"/devices/{position}"
        if key in owners:
            why = f"already controls node {owners[key]}: fencing would power off both nodes"
            yield FieldError(pointer, "in_use", why)
        if seen.setdefault(key, position) != position:
            yield FieldError(pointer, "duplicate", f"is the same as device {seen[key] + 1}")


def faults_after(
    faults: tuple[PowerFault, ...],
    replica: str,
    why: str,
    replicas: frozenset[str],
    now: datetime,
) -> tuple[PowerFault, ...]:
    """Return a node's faults after a replica's check; ``why`` is empty if it succeeded."""
    others = [fault for fault in faults if fault.replica != replica and fault.replica in replicas]
    if not why:
        return tuple(others)
    since = next((fault.since for fault in faults if fault.replica == replica), now)
    mine = PowerFault(replica=replica, why=why, since=since)
    return tuple(sorted((*others, mine), key=lambda each: each.replica))
