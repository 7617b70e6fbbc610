"""Finds placement rules that leave VMs without any node.

Such a VM runs on where it is, but it could neither move nor start elsewhere after a loss.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from controlplane.rules.masks import PlacementRules
from controlplane.services.issue import NAME, Issue, counted, some
from controlplane.services.schemas.finding_views import FindingCode
from shared.derived.vm_properties import is_deleted
from shared.model import Vm


def check_placement_rules(rules: PlacementRules, vms: Iterable[Vm]) -> Iterator[Issue]:
    for blocking in rules.blocking_rules(vm for vm in vms if not is_deleted(vm)):
        names = some(vm.name for vm in blocking.vms)
        why = blocking.message.removeprefix(f"placement rule {blocking.rule.name}: ")
        whose = f" for {counted(len(blocking.vms), 'VM')} ({names})" if blocking.vms else ""
        yield Issue(
            code=FindingCode.PLACEMENT_RULE_BARS_ALL,
            kind="placement-rule",
            id=blocking.rule.id,
            name=blocking.rule.name,
            detail=f"rejects every node{whose}: {why}",
            remedy=f"novacron placement-rule show {NAME}; try another expression with novacron "
            "placement-rule check, and replace the rule",
        )
