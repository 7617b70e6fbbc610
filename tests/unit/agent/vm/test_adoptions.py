"""Tests that the agent changes an adopted domain only as far as its orders say."""

from __future__ import annotations

import asyncio

import pytest

from agent.storage.drift_tracker import REDEFINITION_SHOWN_S
from agent.vm.reconciler import RESYNC_PERIOD_S
from shared.errors import HypervisorError
from shared.messages.protocol import Intent
from shared.model import BootSpec, DiskSpec, ObservedPower, VmSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.core.world import spec

pytestmark = pytest.mark.virtual_clock

UUID = "00000000-0000-0000-0000-000000000001"
RUNNING = ObservedPower.RUNNING


async def test_a_watched_domain_is_only_looked_at() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        report = await it.wants(intent=Intent.WATCH, generation=0, permitted=False)
        assert (report.power, report.generation) == (RUNNING, 0)
        it.state.guest_powers_off(VM)
        assert (await it.later()).power is ObservedPower.SHUT_OFF
        assert it.hooks.acts == []


async def test_adoption_ignores_a_domain_with_the_same_name_but_another_uuid() -> None:
    async with node() as it:
        it.state.add_foreign(VM, "another")
        for intent in (Intent.WATCH, Intent.ADOPT, Intent.RELEASE):
            report = await it.wants(intent=intent, permitted=False)
            assert report.power is ObservedPower.ABSENT
        assert it.hooks.acts == []


async def test_an_adopted_guest_goes_on_and_its_generation_is_used_up() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        it.state.domains[VM].autostart = True
        before = it.state.domains[VM]
        report = await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        assert (report.power, report.generation, report.permit_used) == (RUNNING, 1, True)
        # An agent that comes back has nothing left to do.
        await it.start_agent()
        await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True, revision=11)
        assert it.hooks.acts == []
        assert (it.state.domains[VM], before.vm_id, before.autostart) == (before, VM, False)


async def test_managed_domain_starts_with_its_original_definition() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        domain = it.state.domains[VM]
        await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        it.state.guest_powers_off(VM)
        it.hooks.acts.clear()
        report = await it.wants(generation=2, adopted=True, revision=12)
        assert (report.power, report.generation) == (RUNNING, 2)
        assert it.hooks.acts == ["define", "start"], "no disk is made for it"
        assert it.state.domains[VM] is domain


async def test_an_adopted_domain_that_was_undefined_outlives_its_next_stop() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        await it.wants(permitted=False, adopted=True, revision=12)
        it.state.undefine(VM)
        report = await it.later()
        assert report.differences is not None
        assert [each.code for each in report.differences] == ["undefined"]
        it.state.guest_powers_off(VM)
        report = await it.wants(generation=2, adopted=True, revision=13)
        assert (report.power, report.fault) == (RUNNING, None)
        await asyncio.sleep(REDEFINITION_SHOWN_S + RESYNC_PERIOD_S)
        assert (await it.later()).differences == ()


async def test_an_adopted_domain_is_defined_again_before_it_is_stopped() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        it.state.domains[VM].undefined = True  # its event was lost
        stop = {"intent": Intent.STOP, "permitted": False, "adopted": True}
        it.hooks.refuse["preserve"] = HypervisorError("no space left on device")
        report = await it.wants(**stop, revision=12)
        assert (report.power, report.fault and report.fault.detail) == (
            RUNNING,
            "no space left on device",
        )
        it.hooks.refuse.clear()
        assert (await it.wants(**stop, revision=13)).power is ObservedPower.STOPPED
        assert VM in it.state.domains


@pytest.mark.parametrize("intent", [Intent.RELEASE, Intent.REMOVE])
async def test_only_a_released_domain_is_defined_again_at_the_end(intent: Intent) -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        it.state.domains[VM].undefined = True
        report = await it.wants(intent=intent, permitted=False, adopted=True, revision=12)
        assert report.removed
        if intent is Intent.REMOVE:
            assert VM not in it.state.domains
            return
        domain = it.state.domains[VM]
        assert (domain.vm_id, domain.undefined) == (None, False)
        # Whoever undefines it from now on wants it gone.
        it.state.undefine(VM)
        await asyncio.sleep(100)
        assert domain.undefined


async def test_adopted_domain_is_marked_again_after_it_was_redefined() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        domain = it.state.domains[VM]
        await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        it.state.guest_powers_off(VM)
        domain.vm_id, domain.generation = None, 0
        report = await it.wants(adopted=True, revision=12)
        assert (report.power, report.generation, report.fault) == (
            ObservedPower.SHUT_OFF,
            1,
            None,
        )
        # Somebody starts it beside a permit: that one is not ours.
        domain.vm_id, domain.generation = None, 0
        domain.start()
        await it.wants(generation=2, adopted=True, revision=13)
        assert (domain.vm_id, domain.power) == (None, RUNNING)


async def test_a_removal_leaves_what_others_need() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        it.state.add_foreign("another", "")
        disks = tuple(DiskSpec(name=name, size_gib=1) for name in ("vda", "vdb", "vdc"))
        files = tuple(DiskFiles(disk=d.name, files=(f"{d.name}.qcow2",)) for d in disks)
        for name in ("vda.qcow2", "vda+old.qcow2", "vdb.qcow2", "vdc.qcow2", "clone.qcow2"):
            await it.driver.ensure_volume("default", name, 1)
        it.state.storage.over["default", "clone.qcow2"] = "vdb.qcow2"
        taken = PoolFile(pool="default", name="vdc.qcow2")
        it.state.domains["another"].disks = {"vda": taken}
        wish = {
            "adopted": True,
            "spec": VmSpec(vcpus=1, memory_mib=64, boot=BootSpec(), disks=disks),
            "disks": DiskState(files=files),
        }
        await it.wants(intent=Intent.ADOPT, permitted=False, **wish)
        it.state.guest_powers_off(VM)
        report = await it.wants(intent=Intent.REMOVE, permitted=False, revision=12, **wish)
        assert report.removed
        left = await it.driver.volumes("default")
        assert left == ("clone.qcow2", "vda+old.qcow2", "vdb.qcow2", "vdc.qcow2")


async def test_a_release_leaves_the_guest_and_nothing_of_ours() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        wish = {"adopted": True, "autostart": True, "permitted": False, "revision": 12}
        report = await it.wants(intent=Intent.RELEASE, **wish)
        assert report.removed
        domain = it.state.domains[VM]
        assert (domain.power, domain.vm_id, domain.autostart) == (RUNNING, None, True)
        assert it.fence.facts(VM).used_generation == 0


async def test_a_mark_whose_answer_is_lost_is_found_to_be_there() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        it.hooks.lose_answers_of = "mark"
        report = await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        assert (report.power, report.generation, report.fault) == (RUNNING, 1, None)
        assert it.hooks.acts == ["mark"]


async def test_adopting_a_domain_of_another_vm_is_reported_as_a_fault() -> None:
    async with node() as it:
        it.state.add_foreign(VM, UUID)
        it.state.domains[VM].vm_id = "vm-2"
        report = await it.wants(intent=Intent.ADOPT, permitted=False, adopted=True)
        assert report.fault is not None
        assert "belongs to vm-2" in report.fault.detail


async def test_a_released_guest_goes_on_without_the_agent() -> None:
    async with node() as it:
        await it.wants()
        domain = it.state.domains[VM]
        it.hooks.acts.clear()
        release = {"intent": Intent.RELEASE, "permitted": False, "has_run": True}
        report = await it.wants(**release, revision=11, autostart=True)
        assert (report.removed, report.fault) == (True, None)
        assert it.hooks.acts == ["release"]
        assert (domain.vm_id, domain.power, domain.autostart) == (None, RUNNING, True)
        # An agent whose report was lost is told again, also after the domain was undefined.
        await it.start_agent()
        assert (await it.wants(**release, revision=11, autostart=True)).removed
        del it.state.domains[VM]
        assert (await it.wants(**release, revision=11, autostart=True)).removed
        assert VM not in it.state.domains


async def test_a_release_that_died_half_way_is_carried_on() -> None:
    async with node() as it:
        await it.wants()
        it.hooks.lose_answers_of = "release"
        release = {"intent": Intent.RELEASE, "permitted": False, "has_run": True}
        assert (await it.wants(**release, revision=11)).removed
        assert it.state.domains[VM].vm_id is None


async def test_a_refused_release_changes_nothing_and_is_not_tried_again_by_itself() -> None:
    async with node() as it:
        await it.wants()
        domain = it.state.domains[VM]
        it.hooks.refuse["release"] = HypervisorError("its cloud-init disk is missing")
        release = {"intent": Intent.RELEASE, "permitted": False, "has_run": True}
        report = await it.wants(**release, revision=11)
        assert report.fault is not None
        assert (report.removed, report.keeps_managed, domain.vm_id) == (False, True, VM)
        assert report.power is RUNNING, "or the leader would take the guest for a crashed one"
        it.hooks.refuse.clear()
        await asyncio.sleep(100)
        assert (it.reports[-1].fault, domain.vm_id) == (report.fault, VM)
        # The leader manages the VM again, until its user releases it once more.
        assert (await it.wants(revision=12, permitted=False)).power is RUNNING
        assert (await it.wants(**release, revision=13)).removed


@pytest.mark.parametrize("is_over", [True, False])
async def test_a_release_does_not_give_a_guest_an_older_disk(is_over: bool) -> None:
    async with node() as it:
        disks = {"spec": spec(disks=(DiskSpec(name="root", size_gib=1),))}
        await it.wants(**disks)
        theirs = PoolFile(pool="default", name="of-others.qcow2")
        it.state.storage.pool("default")[theirs.name] = 1
        if is_over:
            it.state.storage.over["default", theirs.name] = f"{VM}-root.qcow2"
        it.state.domains[VM].disks["vda"] = theirs
        it.state.guest_powers_off(VM)
        release = {"intent": Intent.RELEASE, "permitted": False, "has_run": True}
        report = await it.wants(**disks, **release, revision=11)
        assert it.state.domains[VM].disks == {"vda": theirs}
        assert report.removed is is_over
        assert (report.fault and report.fault.code) == (None if is_over else "disk_elsewhere")
