"""Adds a VM group in the middle of an update to a cluster in memory."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.transaction import Author
from controlplane.features.vm_groups.commands.groups import CreateVmGroup
from shared.model import DEFAULT_TENANT, ObservedPower, Vm
from shared.parts.membership import Health, Membership, ReadyCheck
from tests.worlds.api.world import World
from tests.worlds.features.vm_groups import version, vm_group

FAILURE = "<b>the guest agent does not answer</b>"


def add_mail_group(world: World) -> None:
    """Make three VMs members: mail-1 is protected, mail-2 is outdated, and mail-3 fails."""
    versions = (version(proven=True), version(2, proven=True))
    group = vm_group("mail", count=3, versions=versions, last_version=2)
    group_id = world.apply(CreateVmGroup(group=group, by=Author("ada")))
    ready = Membership(
        group=group_id,
        group_name=group.name,
        version=2,
        check=ReadyCheck(),
        since=world.clock.now(),
        health=Health.READY,
        was_ready=True,
        has_settled=True,
    )
    members = {
        "mail-1": ready,
        "mail-2": replace(ready, version=1),
        "mail-3": replace(ready, health=Health.FAILING, failure=FAILURE),
    }
    for name, member in members.items():
        vm = world.state.named(Vm, name, DEFAULT_TENANT)
        assert vm is not None
        status = replace(vm.status, power_seen=ObservedPower.RUNNING)
        vm = replace(vm, member=member, protected=name == "mail-1", status=status)
        world.state.put(vm, world.state.revision)
