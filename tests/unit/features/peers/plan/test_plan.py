"""Tests what a destination checks, keeps and announces before it pulls a VM."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from controlplane.crypto.seeds import opened
from controlplane.features.peers.client import PeerClient, secret_of
from controlplane.scheduler.request import request_of
from shared.journals.peers import MovedVolume
from shared.parts.attachments import DiskState, Port
from shared.parts.inventory import PoolFacts
from shared.parts.nic_places import NicPlaces
from shared.parts.spec_parts import Cdrom, DeviceSpec, GuestSpec, Watchdog
from shared.records.cloud_init import Seed
from shared.records.identity import WHOLE_CLUSTER, Role
from shared.records.peering.peers import Peer
from shared.text.units import GIB, MIB
from tests.unit.features.peers.plan.conftest import ADDRESS, MIGRATE, NODE, PROD
from tests.worlds.api.pools import KEY, report
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import new_vm

WEB = {"vm": "web-1"}
USER_DATA = "#cloud-config\npassword: swordfish\n"


def codes(reasons):
    return sorted(reason["code"] for reason in reasons)


async def test_the_new_vm_is_the_same_machine_and_a_plan_changes_nothing(clusters):
    berlin, rome = clusters
    old = await berlin.guest(more={"cloud_init": {"user_data": USER_DATA}, "description": "Shop"})
    await rome.call("POST networks", PROD | {"name": "web"})
    report(rome, rome.node_id, "ssd")
    maps = {"networks": {"prod": "web"}, "pools": {"default": "ssd"}}
    revisions = berlin.state.revision, rome.state.revision

    plan = await rome.plan(**maps)

    assert (berlin.state.revision, rome.state.revision) == revisions
    assert (plan["obstacles"], plan["coded_warnings"]) == ([], [])
    assert (plan["copy_bytes"], plan["node_name"]) == (3 * GIB, "n1")
    assert "disk root moves from pool default to ssd" in plan["changes"]

    operation = await rome.call(MIGRATE, WEB | maps)

    new = rome.vm()
    assert (new.domain_uuid, new.instance_id) == (old.domain_uuid, old.id)
    assert (new.labels, new.description, new.spec.disks[0].pool) == (old.labels, "Shop", "ssd")
    assert new.ports == (replace(old.ports[0], network="web"),)
    assert opened(rome.state, rome.context.encryptor, new.seed).user_data == USER_DATA
    assert "swordfish" not in f"{plan} {operation} {rome.state.history}"
    shown = (await rome.call("GET vms/web-1"))["peer_migration"]
    assert shown == (await rome.call("GET vms?view=row"))["items"][0]["peer_migration"]
    assert (shown["stage"], shown["vm"], shown["cluster"]) == ("arriving", old.id, berlin.cell_id)


async def test_cloud_init_data_leaves_only_with_an_audit_record(clusters):
    berlin, rome = clusters
    old = await berlin.guest(more={"cloud_init": {"user_data": USER_DATA}}, nics=[])
    secret = secret_of(rome.context.encryptor, rome.state.named(Peer, "berlin").link)
    asked = {"secret": secret, "tenant": "default", **WEB}

    async def reads():
        records = (await berlin.call("GET audit-records"))["items"]
        return [(r["object"], r["by"]) for r in records if r["action"] == "vm.read_cloud_init"]

    async with berlin.client(token=None) as client:
        for query, more in (("", {}), ("?dry_run=true", {"with_seed": True})):
            url = f"/api/v1/peering/actions/describe{query}"
            assert "swordfish" not in (await client.post(url, json=asked | more)).text
    await rome.plan()
    assert await reads() == []

    await rome.call(MIGRATE, WEB)

    assert await reads() == [(old.id, "peer:rome")]


async def test_mappings_are_checked_with_all_other_input(clusters):
    _, rome = clusters
    await rome.call("POST networks", PROD)
    bad = {
        "networks": {"LAN": "prod", "dmz": "edge", "ok": "prod"},
        "pools": {"fast": "ssd", "slow": "default\n", "ok": "default"},
    }
    revision = rome.state.revision

    created = await rome.call("POST peers", {"name": "oslo", "token": "x", **bad}, 422)
    changed = await rome.call("PATCH peers/berlin", {"tenants": ["web"], **bad}, 422)

    faults = [("/networks", "bad_format"), ("/networks", "not_found")]
    faults += [("/pools", "not_found"), ("/pools", "bad_format")]
    for refusal, other in ((created, "/token"), (changed, "/tenants/0")):
        *found, last = [(error["pointer"], error["code"]) for error in refusal["errors"]]
        assert (found, last[0]) == (faults, other)
    assert rome.state.revision == revision
    await rome.call("PATCH peers/berlin", {"networks": {"a": "prod"}, "pools": {"fast": None}})


async def test_the_obstacles_of_both_clusters_are_listed_at_once(clusters):
    berlin, rome = clusters
    await berlin.call("POST security-groups", {"name": "web", "allow": ["tcp:80"]})
    await berlin.guest(memory_mib=2048, nics=[{"network": "prod", "groups": ["web"]}])
    berlin.report(pools=(PoolFacts(name="default", capacity_gib=100, free_gib=4.9),))
    await rome.guest(nics=[], memory_mib=2048)
    ceph = {"monitors": ["mon1"], "pool": "vms"}
    await rome.call("POST pools", {"name": "ceph", "ceph": ceph, "key": KEY})
    await rome.call("PATCH tenants/default", {"quota": {"vms": 1}})
    rule = {"name": "owner", "expression": "'owner' in vm.labels", "message": "no owner"}
    await rome.call("POST admission-rules", rule | {"mode": "deny"})
    order = {"pools": {"default": "ceph"}}

    plan = await rome.plan(**order)
    refusal = await rome.call(MIGRATE, WEB | order, 422)

    assert codes(plan["obstacles"]) == [
        *("ceph_destination", "insufficient_memory", "name_taken", "no_staging_space"),
        *("not_found", "not_found", "quota_exceeded", "rule_violated"),
    ]
    assert codes(refusal["errors"]) == codes(plan["obstacles"])
    for remedy in ("--network prod=NETWORK", "--pool default=POOL", "security-group create web"):
        assert remedy in str(plan["obstacles"])
    assert (len(rome.state.vms), berlin.vm().transit) == (1, None)


async def test_a_vm_that_never_ran_is_refused(clusters):
    berlin, rome = clusters
    await berlin.call("POST vms", new_vm(power="stopped", disks=[{"name": "a", "size_gib": 1}]))

    (obstacle,) = (await rome.plan())["obstacles"]

    assert "never run" in obstacle["message"]
    assert "create it in the other cluster" in obstacle["message"]


async def test_only_a_node_that_copies_directly_gets_the_vm(clusters):
    berlin, rome = clusters
    await berlin.guest(nics=[])
    rome.report(copies_directly=False, memory_mib=65536, cpus=64)

    assert "novacron-files.socket" in (await rome.plan())["obstacles"][0]["message"]

    rome.join("n2", **NODE)
    assert (await rome.plan())["node_name"] == "n2"
    await rome.call(MIGRATE, WEB)
    assert request_of(rome.vm()).from_peer


@pytest.mark.parametrize(
    ("network", "is_taken", "address", "link", "warnings"),
    [
        ({}, False, ADDRESS, "up", []),
        ({"gateway": "10.0.4.254"}, False, ADDRESS, "up", ["gateway_changes"]),
        ({}, True, "10.0.4.2", "up", ["address_changes", "address_in_use"]),
        (
            {"guarded": False},
            True,
            "10.0.4.2",
            "down",
            ["address_changes", "address_in_use", "link_down"],
        ),
        ({"subnet": "10.9.0.0/24", "gateway": None}, False, "10.9.0.1", "up", ["address_changes"]),
        ({"subnet": None, "gateway": None}, False, None, "up", ["address_unmanaged"]),
    ],
)
async def test_an_address_stays_or_has_a_warning(
    clusters, network, is_taken, address, link, warnings
):
    berlin, rome = clusters
    await berlin.guest()
    await rome.call("POST networks", PROD | network)
    if is_taken:
        await rome.guest("other")

    plan, operation = await rome.plan(), await rome.call(MIGRATE, WEB)

    assert codes(plan["coded_warnings"]) == warnings
    assert all(f"({code})" in str(operation["notes"]) for code in warnings)
    assert (await rome.call("GET vms/web-1"))["status"]["nics"][0]["address"] == address
    assert rome.vm().spec.nics[0].link == link


async def test_a_new_address_is_not_the_virtual_ip(clusters):
    berlin, rome = clusters
    await berlin.guest(nics=[{"network": "prod", "address": ADDRESS, "virtual_ips": ["10.0.4.2"]}])
    await rome.call("POST networks", PROD)
    await rome.guest("other")

    (nic,) = (await rome.plan())["spec"]["nics"]

    assert (nic["address"], nic["virtual_ips"]) == ("10.0.4.3", ["10.0.4.2"])


@pytest.mark.parametrize(("is_taken", "guarded"), [(False, False), (True, True), (True, False)])
async def test_a_virtual_ip_stays_or_has_a_warning(clusters, is_taken, guarded):
    berlin, rome = clusters
    await berlin.guest(nics=[{"network": "prod", "virtual_ips": ["10.0.4.150"]}])
    await rome.call("POST networks", PROD | {"guarded": guarded})
    if is_taken:
        await rome.guest("other", nics=[{"network": "prod", "address": "10.0.4.150"}])

    plan, _ = await rome.plan(), await rome.call(MIGRATE, WEB)

    is_down = is_taken and not guarded
    assert codes(plan["coded_warnings"]) == ["link_down"] * is_down + ["virtual_ip_lost"] * is_taken
    assert (rome.vm().spec.nics[0].link == "down") is is_down
    assert rome.vm().ports[0].virtual_ips == ("10.0.4.150",) * (not is_taken)


@pytest.mark.parametrize(
    ("network", "warnings"), [("prod", []), ("lan", ["address_in_use"])], ids=["kept", "in use"]
)
async def test_an_address_that_only_the_guest_knows_counts_too(clusters, network, warnings):
    berlin, rome = clusters
    await rome.call("POST networks", PROD)
    for cluster, name in ((berlin, "web-1"), (rome, "other")):
        vm = await cluster.guest(name, nics=[{"network": "lan"}])
        cluster.change(vm, status=replace(vm.status, addresses=(ADDRESS,)))

    plan = await rome.plan(networks={"lan": network})

    assert codes(plan["coded_warnings"]) == warnings
    assert plan["spec"]["nics"][0]["address"] == (None if warnings else ADDRESS)


async def test_filters_and_isolation_never_change_silently(clusters):
    berlin, rome = clusters
    for cluster, rule in ((berlin, "tcp:80"), (rome, "any")):
        await cluster.call("POST security-groups", {"name": "web", "allow": [rule]})
    await berlin.call("POST networks", {"name": "app", "overlay": True, "subnet": "10.7.0.0/24"})
    nics = [{"network": "app", "groups": ["web"]}, {"network": "prod", "address": ADDRESS}]
    await berlin.guest(nics=nics)
    shared = {"name": "app", "bridge": "br0", "subnet": "10.7.0.0/24", "gateway": "10.7.0.1"}
    await rome.call("POST networks", shared)
    await rome.call("POST networks", {"name": "prod", "overlay": True, "subnet": PROD["subnet"]})

    plan = await rome.plan()

    assert "others can use it here" in plan["obstacles"][0]["message"]
    assert {"default_group", "group_rules_differ", "mtu_lower"} <= {*codes(plan["coded_warnings"])}
    assert (await rome.plan(networks={"app": "app"}))["obstacles"] == []


@pytest.mark.parametrize(("trunk", "differs"), [("21,20", False), ("20", True), (None, True)])
async def test_other_tags_of_a_trunk_are_a_warning(clusters, trunk, differs):
    berlin, rome = clusters
    for cluster, tags in ((berlin, "20-21"), (rome, trunk)):
        network = {"name": "fw", "bridge": "br0", "trunk": tags, "guarded": False}
        await cluster.call("POST networks", network)
    await berlin.guest(nics=[{"network": "fw"}])

    assert ("trunk_differs" in codes((await rome.plan())["coded_warnings"])) == differs


async def test_the_plan_names_other_hardware_and_what_stays_behind(clusters):
    berlin, rome = clusters
    await berlin.guest(more={"expiry": {"for_s": 86400}}, nics=[])
    await berlin.call("POST vms/web-1/snapshots", {"name": "before"})
    nightly = {"name": "nightly", "labels": {"tier": "gold"}, "shutdown": "20:00"}
    await berlin.call("POST schedules", nightly)
    await berlin.call("POST volumes", {"name": "data", "size_gib": 1})
    await rome.call("POST volumes", {"name": "data", "size_gib": 1})
    vm = berlin.vm()
    volume = (await berlin.call("GET volumes/data"))["id"]
    disks = (*vm.spec.disks, replace(vm.spec.disks[0], name="data", volume=volume))
    spec = replace(vm.spec, disks=disks, cdroms=(Cdrom(image="tools", pinned="image-1"),))
    state = DiskState(snapshots=vm.disks.snapshots)
    berlin.change(vm, spec=spec, disks=state, status=replace(vm.status, cpu="x86-64-v3"))
    rome.report(machine_type="pc-q35-10.0")

    plan = await rome.plan()

    assert plan["obstacles"] == []
    assert plan["stays"][:3] == ["snapshot before", "schedule nightly", "its expiry"]
    assert plan["stays"][-1].startswith("CD tools")
    warnings = ["cpu_model_changes", "machine_type_changes", "volume_renamed"]
    assert codes(plan["coded_warnings"]) == warnings


@pytest.mark.parametrize(
    ("roles", "status"),
    [({"default": Role.TENANT_ADMIN}, 403), ({WHOLE_CLUSTER: Role.OPERATOR}, 202)],
)
async def test_a_migration_needs_an_operator_of_the_whole_cluster(clusters, roles, status):
    berlin, rome = clusters
    await berlin.guest(nics=[])
    token = token_of(rome, make_user(rome, "ada", roles))

    await rome.call(MIGRATE, WEB, status, Authorization=f"Bearer {token}")


async def test_an_invalid_description_is_refused_and_creates_nothing(clusters, monkeypatch):
    berlin, rome = clusters
    spec, mac = (await berlin.guest()).spec, "52:54:00:00:00:01"
    await rome.call("POST networks", PROD)
    ask, changes = PeerClient.ask, {}

    async def changed(self, peer, action, body, kind):
        answer = replace(await ask(self, peer, action, body, kind), **changes)
        return msgspec.json.decode(msgspec.json.encode(answer), type=kind)

    monkeypatch.setattr(PeerClient, "ask", changed)
    for changes in (
        {"name": "other"},
        {"ports": ()},
        {"ports": (Port(network="prod", mac="'/><disk"),)},
        {"ports": (Port(network="prod", mac="01:00:5e:00:00:01"),)},
        {"ports": (Port(network="../x", mac=mac),)},
        {"ports": (Port(network="prod", mac=mac, address="nonsense"),)},
        {"addresses": ("nonsense",)},
        {"labels": {"tier": "gold\n"}},
        {"volumes": (MovedVolume(disk="root", name="../x"),)},
        {"volumes": (MovedVolume(disk="other", name="data"),)},
        {"nic_places": NicPlaces(ports={0: 10**9})},
        {"seed": Seed(hostname="web", user_data="x" * MIB)},
        {"spec": replace(spec, guest=GuestSpec(watchdog=Watchdog.UNKNOWN))},
        {"spec": replace(spec, disks=spec.disks * 2)},
        {"spec": replace(spec, devices=(DeviceSpec(name="gpu"),))},
        {"spec": replace(spec, boot=replace(spec.boot, kernel="missing"))},
    ):
        async with rome.client() as client:
            answer = await client.post("/api/v1/peers/berlin/actions/migrate", json=WEB)
        assert answer.json()["code"] in ("cell_refused", "validation"), (changes, answer.text)
    assert not rome.state.vms


async def test_the_instance_id_passes_to_the_next_cluster_but_not_to_a_clone(clusters):
    berlin, rome = clusters
    berlin.change(await berlin.guest(nics=[]), instance_id="vm-first")

    await rome.call(MIGRATE, WEB)
    await berlin.call("POST vms/web-1/actions/clone", {"name": "copy"})

    assert (rome.vm().instance_id, berlin.vm("copy").instance_id) == ("vm-first", "")
