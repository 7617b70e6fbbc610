"""A plan's copies are cloned: for a test, or as a VM that stays."""

from __future__ import annotations

import asyncio
import copy
import json
from typing import Any
from unittest.mock import patch

import pytest

from controlplane.crypto.seeds import opened
from shared.model import Power, Vm
from shared.records.peering.recovery import RecoveryMember, RecoveryPlan
from shared.records.standbys import StandbySeries
from tests.sim.observers.events import Committed, DeleteAsked, SimEvent
from tests.sim.peers.guests import Guest
from tests.sim.peers.sites import ROOT, TPM, Pair, Site, play

TEST = "/recovery-plans/shop/actions/test"
ORDER = {"for_s": 120, "networks": {"lan": "drill"}}
DRILL = {"name": "drill", "overlay": True, "subnet": "10.0.4.0/24"}
LABELS = {"app": "shop"}


class Shop:
    """A plan in Rome. ``records`` has the last state of each of Rome's records."""

    def __init__(self, pair: Pair) -> None:
        self.pair, self.berlin, self.rome = pair, pair.berlin, pair.rome
        self.records: dict[tuple[type, str], Any] = {}
        self.uuids: dict[str, str] = {}
        self.expected: dict[str, Guest] = {}
        pair.watchers.append(self._watch)

    def _watch(self, site: Site, event: SimEvent) -> None:
        for _, _, record in event.records if isinstance(event, Committed) else ():
            if record is None or site is not self.rome:
                continue
            self.records[type(record), record.id] = record
            claim = record.status.backup if isinstance(record, Vm) else None
            if claim and claim.clones and record.domain_uuid not in self.pair.guests.known:
                guest = self.expected.get(record.name) or Guest([], is_fenced=True)
                guest.macs = [port.mac for port in record.ports]
                self.pair.guests.known[record.domain_uuid] = guest
                site.cluster.observe(DeleteAsked(record.id))

    def all_of(self, kind: type) -> list[Any]:
        return [record for (of, _), record in self.records.items() if of is kind]

    @property
    def plan(self) -> RecoveryPlan:
        return self.all_of(RecoveryPlan)[0]

    async def add(self, name: str, address: str, order: str = "", **spec: Any) -> None:
        nics = [{"network": "lan", "address": address}]
        self.uuids[name] = await self.berlin.create(name, nics=nics, **spec)
        labels = LABELS | ({"recovery-order": order} if order else {})
        await self.berlin.ask("PATCH", f"/vms/{name}", {"labels": labels})

    async def replicate(self, **plan: Any) -> None:
        await self.rome.ask("POST", "/networks", DRILL)
        new = {"name": "shop", "peer": "berlin", "labels": LABELS, "every_s": 20, "pause_s": 10}
        await self.rome.ask("POST", "/recovery-plans", new | plan)
        await asyncio.sleep(50)

    async def stop(self, name: str, clone: str) -> None:
        """Stop a guest, and have the judge demand its present disks and TPM of a clone."""
        await self.berlin.do("POST", f"/vms/{name}/actions/shutdown", {})
        guest = self.pair.guests.known[self.uuids[name]]
        self.expected[clone] = Guest([], copy.deepcopy(guest.disks), guest.secret)
        assert any(guest.disks), "it has written"
        await asyncio.sleep(50)

    def files_of(self, vm: Vm) -> list[str]:
        pools = (
            p for n in self.rome.cluster.nodes.values() for p in n.state.storage.pools.values()
        )
        return [name for pool in pools for name in pool if name.startswith(vm.id)]

    async def until_phase(self, operation_id: str, phase: str) -> None:
        await self.rome.until(lambda: self.rome.operations[operation_id].phase == phase, 60, 0.01)


def test_plan_is_tested_in_its_order_while_it_replicates() -> None:
    async def story(pair: Pair) -> None:
        shop, rome = Shop(pair), pair.rome
        await shop.add("web", "10.0.4.2")
        await shop.add("db", "10.0.4.3", "1", **TPM)
        await shop.replicate()
        await shop.stop("db", "db-test")
        planned = await rome.ask("POST", f"{TEST}?dry_run=true", ORDER)
        assert [vm["notes"][0] for vm in planned["vms"]] == [
            "it has 10.0.4.3 in drill",
            "it has 10.0.4.4 in drill, instead of 10.0.4.2",
        ]
        assert rome.vm("db-test") is None
        await rome.do("POST", TEST, ORDER)

        web, db = shop.plan.last_test.vms
        assert shop.plan.passed_at == shop.plan.last_test.at
        assert (db.name, db.data_age_s) == ("db", 0), "a stopped VM's copy lacks nothing"
        assert 0 < web.data_age_s < 30
        assert web.start_s >= db.start_s + 10
        clone, standby = rome.vm("db-test"), rome.vm("db")
        assert pair.runs_in(clone.domain_uuid) == "rome"
        assert clone.labels == {"recovery-test": "shop"}
        assert clone.generation_id != standby.generation_id
        assert shop.files_of(clone)
        assert "last test still exist" in (await rome.request("POST", TEST, ORDER)).body["detail"]

        await asyncio.sleep(260)
        assert not [vm for vm in rome.replay.vms.values() if vm.name.endswith("-test")]
        assert not shop.files_of(clone)
        assert not any(member.problem for member in shop.all_of(RecoveryMember))
        assert max(s.copies[-1].at for s in shop.all_of(StandbySeries)) > shop.plan.passed_at

    play(story, ovn=True)


def test_copies_in_clear_and_a_key_exclude_each_other() -> None:
    async def story(pair: Pair) -> None:
        shop, rome = Shop(pair), pair.rome
        await shop.add("web", "10.0.4.8")
        await shop.replicate()
        refused = await rome.request("POST", "/tenants/default/key", {})
        assert "copies web here in clear" in refused.body["detail"]
        # A key that a node returns after a restore is not checked either.
        with patch("controlplane.features.encryption.commands.keys.ARRIVING_STAGES", ()):
            await rome.ask("POST", "/tenants/default/key", {})
        assert "would be in clear" in str(
            (await rome.request("POST", f"{TEST}?dry_run=true", ORDER)).body
        )

    play(story, ovn=True)


def test_open_network_or_lack_of_quota_creates_nothing() -> None:
    async def story(pair: Pair) -> None:
        shop, rome = Shop(pair), pair.rome
        await shop.add("web", "10.0.4.8")
        await shop.add("db", "10.0.4.9")
        await shop.replicate()
        await rome.ask("POST", "/routers", {"name": "edge"})
        await rome.ask("POST", "/networks", DRILL | {"name": "routed", "router": "edge"})
        networks = {"lan": "routed", "typo": "lan"}
        errors = (await rome.request("POST", TEST, {"networks": networks})).body["errors"]
        assert [error["message"].split(":")[0] for error in errors] == [
            "network 'routed' has a router",
            "no VM of the plan is in 'typo', only in lan",
            "there is no overlay network 'lan'",
        ]
        await rome.ask("PATCH", "/tenants/default", {"quota": {"vms": 3}})
        assert (await rome.request("POST", TEST, ORDER)).body["code"] == "quota_exceeded"
        assert sorted(vm.name for vm in shop.all_of(Vm)) == ["db", "web"]

    play(story, ovn=True)


@pytest.mark.long
def test_cloud_init_configures_the_new_mac_and_skips_the_user_data() -> None:
    async def story(pair: Pair) -> None:
        shop, rome, mac = Shop(pair), pair.rome, "52:54:00:aa:bb:cc"
        nics = [{"network": "lan", "mac": "52:54:00:00:00:01"}, {"network": "prod", "mac": mac}]
        spec = {"vcpus": 1, "memory_mib": 256, "boot": TPM["boot"], "disks": [ROOT], "nics": nics}
        config = json.dumps({"version": 2, "ethernets": {"e": {"match": {"macaddress": mac}}}})
        data = {"user_data": "#!/bin/sh\nmkfs /dev/vdb", "network_config": config}
        for site in pair.sites:
            await site.ask("POST", "/networks", {"name": "prod", "bridge": "br0", "vlan": 5})
        new = {"name": "db", "labels": LABELS, "spec": spec, "cloud_init": data}
        await pair.berlin.do("POST", "/vms", new)
        await shop.replicate()
        await rome.do("POST", TEST, {"networks": {"prod": "drill"}})

        clone = rome.vm("db-test")
        (port,) = clone.ports
        context = rome.cluster.context()
        seed = opened(context.state, context.encryptor, clone.seed)
        assert (seed.network_config, seed.user_data) == (config.replace(mac, port.mac), "")
        assert clone.instance_id != rome.vm("db").instance_id
        assert (port.network, clone.nic_places.gaps) == ("drill", (0,))

    play(story, ovn=True)


@pytest.mark.long
@pytest.mark.parametrize("phase", ["copy", "start"])
def test_cancelled_test_deletes_its_vms(phase: str) -> None:
    async def story(pair: Pair) -> None:
        shop, rome = Shop(pair), pair.rome
        await shop.add("db", "10.0.4.9", "1")
        await shop.add("web", "10.0.4.8")
        await shop.replicate()
        operation_id = (await rome.ask("POST", TEST, ORDER))["id"]
        await shop.until_phase(operation_id, phase)
        await asyncio.sleep(5 if phase == "start" else 0.1)
        await rome.ask("POST", f"/operations/{operation_id}/actions/cancel", {})
        assert (await rome.end_of(operation_id)).state.value == "cancelled"
        await asyncio.sleep(20)
        clones = [vm for vm in shop.all_of(Vm) if vm.name.endswith("-test")]
        assert len(clones) == 2
        assert not any(vm.id in rome.replay.vms or shop.files_of(vm) for vm in clones)
        assert shop.plan.last_test is None

    play(story, ovn=True)


@pytest.mark.long
@pytest.mark.parametrize("has_ended", [False, True])
def test_failover_takes_precedence(has_ended: bool) -> None:
    async def story(pair: Pair) -> None:
        shop, rome = Shop(pair), pair.rome
        await shop.add("db", "10.0.4.9", "1")
        await shop.add("web", "10.0.4.8")
        await shop.replicate()
        operation_id = (await rome.ask("POST", TEST, ORDER))["id"]
        await (rome.end_of(operation_id) if has_ended else shop.until_phase(operation_id, "copy"))
        await rome.do("POST", "/recovery-plans/shop/actions/migrate", {})
        assert {pair.runs_in(uuid) for uuid in shop.uuids.values()} == {"rome"}
        clone = rome.vm("db-test")
        assert clone.spec.power is Power.STOPPED if has_ended else clone is None

    play(story, ovn=True)


@pytest.mark.long
def test_vm_without_a_copy_fails_the_test_and_a_transfer_goes_on() -> None:
    async def story(pair: Pair) -> None:
        shop, rome = Shop(pair), pair.rome
        await shop.add("web", "10.0.4.8")
        await shop.replicate()
        await rome.ask("PATCH", "/recovery-plans/shop", {"mib_per_s": 1})
        await shop.add("db", "10.0.4.9")
        web = next(member for member in shop.all_of(RecoveryMember) if member.name == "web")
        await rome.until(lambda: shop.records[RecoveryMember, web.id].pending, 60, 0.1)
        await asyncio.sleep(30)
        pending = shop.records[RecoveryMember, web.id].pending
        ended = await rome.end_of((await rome.ask("POST", TEST, ORDER))["id"])
        assert "1 of 2 VMs have not started, such as db: it has no copy" in ended.error.detail
        assert (shop.plan.passed_at, shop.plan.last_test.started) == (None, 1)
        assert pair.runs_in(rome.vm("web-test").domain_uuid) == "rome"
        await asyncio.sleep(15)
        member = shop.records[RecoveryMember, web.id]
        assert (member.pending.copy, member.problem) == (pending.copy, "")

    play(story, ovn=True)


@pytest.mark.long
def test_older_copy_of_a_deleted_vm_is_cloned() -> None:
    async def story(pair: Pair) -> None:
        shop, rome = Shop(pair), pair.rome
        await shop.add("db", "10.0.4.9", **TPM)
        await shop.replicate(keep=5)
        await shop.stop("db", "saved")
        wanted = shop.all_of(StandbySeries)[0].copies[-1]
        await pair.berlin.do("POST", "/vms/db/actions/start", {})
        await asyncio.sleep(40)
        await pair.berlin.delete(pair.berlin.vm("db"))
        await rome.until(lambda: not rome.vm("db").transit.arrival.plan, 120, 1)
        assert shop.all_of(StandbySeries)[0].copies[-1] != wanted

        order = {"name": "saved", "copy_at": wanted.at.isoformat()}
        await rome.do("POST", "/vms/db/actions/clone-copy", order)
        await asyncio.sleep(10)
        clone = rome.vm("saved")
        assert (pair.runs_in(clone.domain_uuid), clone.expiry) == ("rome", None)
        refused = await rome.request("POST", "/vms/saved/actions/clone-copy", {"name": "other"})
        assert "is no standby VM" in refused.body["detail"]

    play(story, ovn=True)
