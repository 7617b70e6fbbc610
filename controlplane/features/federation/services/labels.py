"""Serves this cluster's own labels, and finds the VMs that other labels would strand."""

from __future__ import annotations

from msgspec import Struct

from controlplane.features.federation.commands.labels import OWN_LABELS, SetCellLabels
from controlplane.features.federation.wire import STRANDED_NAMES_MAX, CellLabels, StrandedVms
from controlplane.rules.facts import RuledCell
from controlplane.rules.masks import PlacementRules, ruled_cell
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.issue import counted
from controlplane.services.scope import needs
from shared.derived.vm_properties import is_deleted
from shared.errors import StateConflict
from shared.model import Vm
from shared.records.placement_rules import PlacementRule
from shared.text.names import Labels


class CellLabelsPatch(Struct, frozen=True, kw_only=True):
    """``labels`` replace all earlier ones. ``force``: also if VMs then get no node."""

    labels: Labels
    force: bool = False


@needs(Permission.CLUSTER_READ)
async def show_labels(context: Context, principal: Principal) -> CellLabels:
    """Return the name and labels that rules read."""
    return await labels_view(context)


async def labels_view(context: Context, _: str = OWN_LABELS) -> CellLabels:
    cell = ruled_cell(context.state)
    return CellLabels(name=cell.name, labels=cell.labels)


@needs(Permission.CLUSTER_WRITE)
async def change_labels(
    context: Context, principal: Principal, patch: CellLabelsPatch
) -> CellLabels:
    """Replace the labels outside a federation. Raises StateConflict, UpgradeUnfinished."""
    command = SetCellLabels(labels=patch.labels, by=principal.author)
    await dry_run(context, command)
    if not patch.force:
        wanted = CellLabels(name=ruled_cell(context.state).name, labels=patch.labels)
        refuse_stranding(await stranded_by(context, wanted))
    await context.execute(command)
    return await labels_view(context)


async def stranded_by(context: Context, wanted: CellLabels) -> StrandedVms:
    """Return the VMs that a rule refuses every node with these labels, but not with today's."""
    state = context.state
    if not state.count(PlacementRule):
        return StrandedVms(count=0, names=())
    rules = PlacementRules(state)
    vms = [stored.record for stored in state.all_of(Vm) if not is_deleted(stored.record)]

    def blocked() -> dict[str, str]:
        return {vm.id: vm.name for rule in rules.blocking_rules(vms) for vm in rule.vms or vms}

    def newly_blocked() -> list[str]:
        before = blocked()
        rules.assume(RuledCell(wanted.name, wanted.labels))
        return sorted(name for vm_id, name in blocked().items() if vm_id not in before)

    names = await context.offload(newly_blocked)
    return StrandedVms(count=len(names), names=tuple(names[:STRANDED_NAMES_MAX]))


def refuse_stranding(stranded: StrandedVms) -> None:
    """Raise StateConflict if there are any such VMs."""
    if stranded.count:
        names = ", ".join(stranded.names) + (", ..." if stranded.count > STRANDED_NAMES_MAX else "")
        raise StateConflict(
            f"after this change, placement rules would reject every node for "
            f"{counted(stranded.count, 'VM')} ({names}), which prevents migration and HA restart: "
            "change the rules first, or use --force"
        )
