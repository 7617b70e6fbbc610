"""Settles VMs that were released after the backup from which the cluster was restored.

Their domains are libvirt's own, so nothing may start, move or delete them as VMs. The record that
has come back with the backup only watches the domain: its user manages it again, or releases it.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import RECOVERED
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.locate_vm import ReleasedDomain
from shared.derived.adoption_ties import Tie, TieCode
from shared.derived.states import RUNNING_POWERS
from shared.model import Condition, ObservedPower, Power, Vm
from shared.parts.adoption import Adoption, AdoptionStage

# Its record may be older than its disks.
_TIE = Tie(
    TieCode.OLD_RECORD, detail="to use it as before, release it again, and adopt its domain"
).encode()


def watch_released(
    transaction: Transaction, vm: Vm, found: tuple[ReleasedDomain, ...], by: Author
) -> None:
    """Let a VM's record only watch the domain that has left NovaCron; a running one comes first."""
    place = next((each for each in found if each.power in RUNNING_POWERS), found[0])
    adoption = vm.adoption or Adoption(ties=(_TIE,))
    noted = Condition(
        type=RECOVERED,
        status=False,
        reason="released",
        message=(
            f"its domain on {place.node_name} was released after the backup from which the "
            "cluster was restored, and is no longer managed: release the VM again (novacron vm "
            f"release {vm.name}), or manage it (novacron vm manage {vm.name})"
        ),
        since=transaction.now,
    )
    status = replace(
        without_condition(vm.status, RECOVERED),
        node=place.node_id,
        attempt=None,
        power_seen=place.power,
        unproven=None,
        leftovers=(),
        has_run=True,
        crashes=0,
        not_before=None,
        fault=None,
    )
    transaction.event(
        "vm.found_released",
        vm.id,
        by,
        tenant=vm.tenant,
        node=place.node_id,
        power=place.power.value,
    )
    power = Power.STOPPED
    if place.power in RUNNING_POWERS:
        power = Power.PAUSED if place.power is ObservedPower.PAUSED else Power.RUNNING
    put_vm(
        transaction,
        replace(
            vm,
            adoption=replace(adoption, stage=AdoptionStage.WATCHED, created=False),
            deleting=False,
            next_size=None,  # Its domain keeps its definition.
            spec=replace(vm.spec, power=power),
            status=with_condition(status, noted),
        ),
    )
