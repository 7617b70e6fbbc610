"""Asks one placement rule about one VM and one node."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from controlplane.rules.expression import Expression, compiled
from controlplane.rules.facts import RuledVm, TooLong, Use, read_facts
from shared.errors import ValidationFailed
from shared.model import Node
from shared.records.placement_rules import PlacementRule


class Facts(Struct, frozen=True):
    """What a rule reads of a VM or of a node, or the reason why it cannot."""

    values: dict[str, Any] = {}
    fault: str = ""


class CompiledRule:
    def __init__(self, record: PlacementRule) -> None:
        self.record = record
        self._expression: Expression | None = None
        self._fault = ""
        try:
            self._expression = compiled(record.expression)
        except ValidationFailed as error:
            # It was checked when it was added, by a release that had other facts or limits.
            self._fault = "; ".join(each.message for each in error.errors)

    @property
    def reads_vm(self) -> bool:
        return self._expression is not None and bool(self._expression.of_vm)

    def of_vm(self, seen: RuledVm) -> Facts:
        return Facts() if self._expression is None else _read(self._expression.of_vm, seen)

    def of_node(self, node: Node) -> Facts:
        return Facts() if self._expression is None else _read(self._expression.of_node, node)

    def fault(self, vm: Facts, node: Facts) -> str | None:
        """Return None if the rule is true, an empty text if it is false, else why it fails."""
        fault = self._fault or vm.fault or node.fault
        if fault or self._expression is None:
            return fault
        return self._expression.fault(vm.values | node.values)

    def refusal(self, vm: Facts, node: Facts) -> str:
        """Return why the node cannot take the VM; empty if it can.

        A rule that fails refuses, since it may have been made to keep VMs away.
        """
        fault = self.fault(vm, node)
        if fault is None:
            return ""
        why = f"the rule cannot be evaluated here: {fault}" if fault else self.record.message
        return f"placement rule {self.record.name}: {why}"


def _read(uses: tuple[Use, ...], thing: RuledVm | Node) -> Facts:
    try:
        return Facts(read_facts(uses, thing))
    except TooLong as error:
        return Facts(fault=str(error))
