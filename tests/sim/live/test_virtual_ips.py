"""Virtual IPs, from the API to the filters of simulated nodes, and through restores."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

from agent.simulated.firewalls import SimulatedFirewalls
from controlplane.features.security_groups.schemas import NicPatch
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.features.undelete.services.requests import VmUndeleteOrder, undelete_vm
from controlplane.services.context import Scope
from controlplane.services.identity.tenants import NewTenant, create_tenant
from controlplane.services.schemas.requests import AdoptOrder
from controlplane.services.schemas.views import VmView
from controlplane.services.vm.adoption import adopt_domain
from controlplane.services.vm.clones import CloneOrder, clone_vm
from controlplane.services.vm.nics import add_nic, remove_nic
from controlplane.services.vm.vms import act_on_vm, delete_vm
from shared.derived.live_changes import pending_change
from shared.derived.states import VmAction
from shared.errors import HypervisorError, StateConflict
from shared.model import NicSpec, Power
from tests.sim.bench import ADMIN
from tests.sim.observers.events import DeleteAsked
from tests.sim.recovery_bench import RecoveryBench, run
from tests.worlds.sim.live_changes import GROWS, LAN, done, outcome, restart

VIP = "10.0.4.150"
WITH_VIP = NicSpec(network="lan", virtual_ips=(VIP,))


def allowed(bench: RecoveryBench, name: str = "web-1") -> set[str]:
    vm = bench.vm(name)
    return bench.node_of(vm).state.virtual_ips.get(vm.id, set())


def recorded(bench: RecoveryBench, name: str) -> tuple[str, ...]:
    vm = bench.vm(name)
    assert vm.spec.nics[0].virtual_ips == vm.ports[0].virtual_ips
    return vm.ports[0].virtual_ips


async def as_owner(bench: RecoveryBench, use_case: Any, name: str, *arguments: Any) -> Any:
    bench.principal = replace(ADMIN, scope=Scope(bench.vm(name).tenant))
    try:
        return await bench.call(use_case, name, *arguments)
    finally:
        bench.principal = ADMIN


async def set_ips(bench: RecoveryBench, name: str, *addresses: str) -> VmView:
    return await as_owner(bench, set_nic_groups, name, "lan", NicPatch(virtual_ips=addresses))


async def apply_to_rival(bench: RecoveryBench, *addresses: str) -> None:
    await set_ips(bench, "rival", *addresses)
    await bench.until(lambda: pending_change(bench.vm("rival")) is None)
    assert allowed(bench, "rival") == {*addresses}


async def create_rival(bench: RecoveryBench, nic: NicSpec = LAN) -> None:
    """Create the VM ``rival`` of another tenant."""
    tenant = await bench.call(create_tenant, NewTenant(name="other"))
    bench.principal = replace(ADMIN, scope=Scope(tenant.id))
    await bench.create("rival", nics=(nic,), **GROWS)
    bench.principal = ADMIN


def test_address_applies_at_once_follows_its_guest_and_not_its_clone() -> None:
    async def story(bench: RecoveryBench) -> None:
        source = bench.node_of(await bench.create("web-1", nics=(LAN,)))
        await done(bench, await set_ips(bench, "web-1", VIP))
        assert allowed(bench) == {VIP}
        await bench.ended(await bench.migrate())
        await bench.until(lambda: not source.state.virtual_ips)
        assert allowed(bench) == {VIP}
        await restart(bench)
        assert allowed(bench) == {VIP}
        await bench.call(clone_vm, "web-1", CloneOrder(name="clone"))
        assert recorded(bench, "clone") == ()

        await done(bench, await bench.call(remove_nic, "web-1", "lan"))
        await bench.until(lambda: not allowed(bench))
        await create_rival(bench, WITH_VIP)
        await apply_to_rival(bench)
        await done(bench, await bench.call(add_nic, "web-1", WITH_VIP))
        assert allowed(bench) == {VIP}

    run(story)


@pytest.mark.parametrize("end", ["agent returns", "repeated", "stopped"])
def test_address_is_reserved_until_its_guest_cannot_use_it(
    end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object, migrating: bool) -> None:
        raise HypervisorError("ebtables has failed")

    async def story(bench: RecoveryBench) -> None:
        node = bench.node_of(await bench.create("web-1", nics=(WITH_VIP,), **GROWS))
        await create_rival(bench)
        if end == "agent returns":
            node.crash_agent()
            answer = await set_ips(bench, "web-1")
        else:
            monkeypatch.setattr(SimulatedFirewalls, "apply", refuse)
            failed = await outcome(bench, await set_ips(bench, "web-1"))
            assert "its node keeps trying: ebtables has failed" in str(failed.error)
        await asyncio.sleep(5)
        with pytest.raises(StateConflict, match="of another tenant"):
            await set_ips(bench, "rival", VIP)

        monkeypatch.undo()
        if end == "agent returns":
            node.start_agent()
            await done(bench, answer)
        elif end == "repeated":
            await done(bench, await set_ips(bench, "web-1"))
        else:
            await bench.call(act_on_vm, "web-1", VmAction.STOP)
        await apply_to_rival(bench, VIP)

    run(story)


@pytest.mark.parametrize("is_taken", [False, True])
def test_undeleted_vm_gets_its_address_only_if_that_is_free(is_taken: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", nics=(WITH_VIP,))
        bench.observe(DeleteAsked(vm.id))
        await bench.call(delete_vm, "web-1")
        await create_rival(bench, WITH_VIP if is_taken else LAN)
        notes = (await bench.call(undelete_vm, vm.id, VmUndeleteOrder())).notes
        assert recorded(bench, "web-1") == (() if is_taken else (VIP,))
        assert any(VIP in note for note in notes) is is_taken

    run(story)


@pytest.mark.parametrize("is_recovered", [False, True], ids=["in the backup", "recovered"])
def test_address_stays_with_the_tenant_that_got_it_after_the_backup(is_recovered: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        await create_rival(bench, WITH_VIP)
        await as_owner(bench, act_on_vm, "rival", VmAction.STOP)
        if is_recovered:
            await bench.back_up()
        await bench.create("web-1", nics=(LAN,), **GROWS)
        if not is_recovered:
            await bench.back_up()
        await set_ips(bench, "rival")
        await done(bench, await set_ips(bench, "web-1", VIP, "10.0.4.151"))

        await bench.restore()
        if is_recovered:
            with pytest.raises(StateConflict, match="must not start"):
                await as_owner(bench, act_on_vm, "rival", VmAction.START)
            with pytest.raises(StateConflict, match="yet to recover"):
                await set_ips(bench, "rival", "10.0.4.151")
            await bench.recover()
        await bench.settled()

        assert (recorded(bench, "web-1"), recorded(bench, "rival")) == ((VIP, "10.0.4.151"), ())
        assert allowed(bench) == {VIP, "10.0.4.151"}

    run(story)


def test_restored_vm_does_not_start_with_an_address_that_has_become_virtual() -> None:
    async def story(bench: RecoveryBench) -> None:
        await bench.create("old", nics=(NicSpec(network="lan", address=VIP),), power=Power.STOPPED)
        await bench.create("web-1", nics=(LAN,))
        await bench.back_up()
        await bench.call(remove_nic, "old", "lan")
        await done(bench, await set_ips(bench, "web-1", VIP))
        await bench.restore()
        assert recorded(bench, "web-1") == (VIP,)
        with pytest.raises(StateConflict, match="has become a virtual IP of 'web-1'"):
            await bench.call(act_on_vm, "old", VmAction.START)

    run(story)


def test_address_waits_for_the_record_copy_and_its_filter_holds_no_lock() -> None:
    async def story(bench: RecoveryBench) -> None:
        node = bench.node_of(await bench.create("web-1", nics=(LAN,)))
        with patch.object(node.record_copies, "write", Mock(side_effect=OSError("full"))):
            failed = await outcome(bench, await set_ips(bench, "web-1", VIP))
            assert ("record copy" in str(failed.error), allowed(bench)) == (True, set())
        await bench.until(lambda: allowed(bench) == {VIP})

        with patch.object(SimulatedFirewalls, "apply", lambda *_, **__: asyncio.sleep(600)):
            await set_ips(bench, "web-1")
            await asyncio.sleep(5)
            assert bench.vm("web-1").ports[0].leaving_ips == (VIP,)
            await bench.call(act_on_vm, "web-1", VmAction.STOP)

    run(story, nodes=1)


def test_address_of_a_vm_without_a_record_copy_stays_reserved() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", nics=(WITH_VIP,))
        node = bench.node_of(vm)
        await bench.disaster.strike(bench.backup)
        node.crash_agent()
        node.record_copies.files.clear()
        node.start_agent()
        await bench.disaster.until_recovered()
        await create_rival(bench)
        with pytest.raises(StateConflict, match="yet to recover"):
            await set_ips(bench, "rival", VIP)
        await bench.call(adopt_domain, node.name, AdoptOrder(domain=vm.id))
        with pytest.raises(StateConflict, match="of another tenant"):
            await set_ips(bench, "rival", VIP)

    run(story, nodes=1)
