"""Asks the placement rules about a VM at a cloud. Pure.

A cloud counts as a node outside the cell, with one label and no devices. Nothing else is known of
it, so a rule whose answer depends on more refuses it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from controlplane.rules.expression import compiled
from controlplane.rules.facts import RuledCell, TooLong, Use, read_facts
from controlplane.rules.policy_facts import ADMISSION_FACTS, JudgedVm
from shared.errors import ValidationFailed
from shared.records.placement_rules import PlacementRule

CLOUD_LABEL = "cloud"


def cloud_refusals(rules: Iterable[PlacementRule], seen: JudgedVm, cloud: str) -> Iterator[str]:
    """Yield a message for each rule that keeps a VM from the cloud of this name."""
    for rule in sorted(rules, key=lambda rule: rule.name):
        if not _holds(rule, seen._replace(cell=RuledCell()), cloud):
            yield (
                f"placement rule {rule.name} does not allow cloud {cloud}: {rule.message} (an "
                f"administrator can let it accept node.labels.{CLOUD_LABEL} == {cloud!r})"
            )


def _holds(rule: PlacementRule, seen: JudgedVm, cloud: str) -> bool:
    try:
        expression = compiled(rule.expression)
        # A cloud VM's spec lacks its disks and NICs, which these facts take from its launch.
        uses = (Use(use.name, ADMISSION_FACTS[use.name], use.keys) for use in expression.of_vm)
        facts = read_facts(uses, seen)
    except (ValidationFailed, TooLong):
        return False
    place = {"node.labels": {CLOUD_LABEL: cloud}, "node.inventory.devices": []}
    return expression.fault(facts | place) is None
