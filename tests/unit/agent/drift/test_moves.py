"""Tests which changes by others keep a guest from migrating, and the way out of each."""

from __future__ import annotations

from typing import Any

import pytest

from agent.drift.comparison import recovery_advice
from agent.drift.moves import changes_since_adoption
from agent.hypervisor.definitions import (
    DefinedDisk,
    DefinedNic,
    Definition,
    Definitions,
    DiskLayer,
    ForeignFile,
)
from agent.hypervisor.disk_plan import WantedDisk
from shared.messages.protocol import Intent
from shared.model import DiskSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, Port
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.core.world import spec

MAC, OTHER_MAC = "52:00:00:00:00:01", "52:00:00:00:00:02"
PORTS = (Port(network="lan", mac=MAC, bridge="br0"),)
WANTED = (WantedDisk(name="vda", pool="default", size_gib=1, files=("web.qcow2",)),)
OVERLAY = ForeignFile(
    disk="vda", target="vda", last="/pool/web.backup", ours="/pool/web.qcow2", over=True
)


def disk(name: str, target: str, device: str = "disk") -> DefinedDisk:
    layer = DiskLayer(f"/pool/{name}", PoolFile(pool="default", name=name))
    return DefinedDisk(target=target, device=device, layers=(layer,))


def differences_of(*disks: DefinedDisk, nics: tuple[DefinedNic, ...]) -> dict[str, str]:
    here = Definition(disks=disks, nics=nics, vcpus=4, memory_mib=64)
    seen = Definitions(live=here, persistent=here)
    sizes = spec(vcpus=1, memory_mib=64)
    found = changes_since_adoption("web", sizes, PORTS, WANTED, seen, ())
    return {each.code: each.message for each in found}


def test_an_adopted_domain_as_it_was_may_migrate() -> None:
    nic = DefinedNic(mac=MAC, source="br0")
    assert differences_of(disk("web.qcow2", "vda"), nics=(nic,)) == {}, "its size is its own matter"


def test_each_change_since_an_adoption_is_named_with_the_way_out() -> None:
    nics = (DefinedNic(mac=MAC, source="br1"), DefinedNic(mac=OTHER_MAC, source="br0"))
    more, cd = disk("more.qcow2", "vdb"), disk("install.iso", "sda", "cdrom")
    found = differences_of(disk("web.qcow2", "vda"), more, cd, nics=nics)
    assert found.keys() == {"disk_added", "media_inserted", "nic_added", "nic_moved"}
    assert "disk vdb was attached" in found["disk_added"]
    assert "release the VM and adopt it again" in found["disk_added"]
    assert f"NIC {OTHER_MAC} was attached" in found["nic_added"]
    assert "virsh change-media web sda --eject" in found["media_inserted"]
    assert not any("next start" in message for message in found.values())
    assert differences_of(nics=()).keys() == {"disk_detached", "nic_detached"}


@pytest.mark.parametrize("runs", [True, False])
def test_a_file_over_an_adopted_disk_is_merged_by_virsh_and_detaches_nothing(runs: bool) -> None:
    advice = recovery_advice(OVERLAY, "web", runs=runs, adopted=True)
    assert "virsh blockcommit web vda --active --pivot --delete --base /pool/web.qcow2" in advice
    assert ("start the VM" in advice) is not runs
    assert "novacron vm merge" not in advice
    assert "detach-disk" not in advice, "its next start would not attach the disk again"


@pytest.mark.virtual_clock
@pytest.mark.parametrize(("pool", "is_copied"), [("default", True), ("shared", False)])
async def test_a_disk_that_others_have_grown_has_to_be_recorded_before_it_is_copied(
    pool: str, is_copied: bool
) -> None:
    async with node() as it:
        wish: dict[str, Any] = {"spec": spec(disks=(DiskSpec(name="root", size_gib=1, pool=pool),))}
        await it.wants(**wish)
        assert await it.agent.check_move(VM) == ()
        it.state.storage.pool(pool)[f"{VM}-root.qcow2"] = 3
        found = await it.agent.check_move(VM)
        assert [each.code for each in found] == (["disk_resized"] if is_copied else [])
        assert all("novacron vm grow-disk web-1 root 3GiB" in each.message for each in found)


@pytest.mark.virtual_clock
async def test_an_adopted_disk_that_others_have_grown_is_adopted_again() -> None:
    async with node() as it:
        uuid = "00000000-0000-0000-0000-000000000001"
        it.state.add_foreign(VM, uuid)
        await it.driver.ensure_volume("default", "web.qcow2", 1)
        wish: dict[str, Any] = {
            "adopted": True,
            "permitted": False,
            "spec": spec(disks=(DiskSpec(name="vda", size_gib=1),)),
            "disks": DiskState(files=(DiskFiles(disk="vda", files=("web.qcow2",)),)),
        }
        await it.wants(intent=Intent.ADOPT, **wish)
        await it.wants(revision=12, **wish)
        assert await it.agent.check_move(VM) == ()
        it.state.storage.pool("default")["web.qcow2"] = 2
        (found,) = await it.agent.check_move(VM)
        assert "1 to 2 GiB by another tool: release the VM and adopt it again" in found.message
