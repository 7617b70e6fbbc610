"""Tests clouds through the API: connecting, maps, limits, prices and what a cloud VM refuses."""

from __future__ import annotations

import email
import gzip
import json
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.restored_vm import restored_vm
from controlplane.commands.holdings import held_by
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.clouds.checks import cloud_figures
from controlplane.features.clouds.commands.progress import (
    BeginRequest,
    CreationUnsent,
    ObserveInstance,
    RemoveCloudVm,
    RequestAccepted,
)
from controlplane.features.clouds.services.clouds import CLOUDS
from controlplane.features.clouds.user_data import user_data_of
from controlplane.features.costs.month import month_costs
from controlplane.features.costs.services.price_lists import tariff_in
from controlplane.features.costs.services.report_views import Report, costs_view
from controlplane.registry import ROUTES
from controlplane.services.context import Principal, Scope
from controlplane.services.resources.named_resources import get_item
from shared.model import Vm
from shared.parts.cloud_instance import InstanceState
from shared.parts.restores import NUMBERS_PER_S
from shared.providers.port import TAG, Resource, ResourceType
from shared.records.cloud_init import Seed
from shared.records.clouds import Cloud
from shared.records.cluster import Cluster
from shared.records.ledger import DAY_S, Day, Line, days_from, start_of
from shared.runtime.codec import pack
from tests.worlds.api.request_bodies import BODIES
from tests.worlds.api.world import SPEC, World
from tests.worlds.core.world import ready_image
from tests.worlds.features.clouds import KEY, SECRET, connect_cloud

ORDER = {
    "flavor": "m.small",
    "cloud": "amazon",
    "spec": {
        "disks": [{"name": "root", "source": {"image": "debian-13"}}],
        "nics": [{"network": "lan"}],
    },
}
NEW = {"name": "second", "url": "aws://eu-west-1", "key": KEY}


class CloudWorld(World):
    """It is noon on the first of a month of 30 days."""

    async def create(self, name: str, status: int = 0, **fields: Any) -> Any:
        return await self.call("POST vms", {**ORDER, "name": name, **fields}, status)

    async def adopt(self, name: str, *more: Any, tenant: str = "default", **fields: Any) -> Vm:
        found = self.cloud.add(name, *more, **fields)
        request, headers = "POST clouds/amazon/actions/adopt", {"x-novacron-tenant": tenant}
        vm_id = (await self.call(request, {"instance": found.id}, **headers))["target"]
        tags = {**found.tags, TAG: self.state.find(Vm, vm_id).cloud.tag}
        self.apply(ObserveInstance(vm_id=vm_id, seen=self.cloud.change(found.id, tags=tags)))
        return self.state.find(Vm, vm_id)

    async def limit(self, amount: str | None) -> dict[str, Any]:
        cloud = await self.call("PATCH clouds/amazon", {"limits": {"default": amount}})
        return next(iter(cloud["limits"]), {})


@pytest.fixture
async def world() -> CloudWorld:
    world = CloudWorld()
    world.limit_requests()
    await connect_cloud(world.context)
    return world


async def test_key_is_stored_encrypted_and_never_returned_or_audited(world: CloudWorld) -> None:
    world.cloud.missing = ("ec2:RunInstances",)
    assert (await world.call("POST clouds?dry_run=true", NEW))["missing"] == ["ec2:RunInstances"]
    assert world.state.count(Cloud) == 1
    created = await world.call("POST clouds", NEW, **{"idempotency-key": "one"})
    assert "ec2:RunInstances" in created["warnings"][0]
    stored = (*(one.record for one in world.state.all_of(Cloud)), *world.state.history.values())
    assert SECRET.encode() not in pack(stored) + json.dumps(created).encode()
    again = await world.call("POST clouds", {**NEW, "name": "third"}, 409)
    assert again["detail"] == "this account and region are already cloud second"


async def test_change_lists_all_errors_and_refuses_another_accounts_key(world: CloudWorld) -> None:
    patch = {
        "flavors": {"m.small": "t3.huge", "none": "t3.small"},
        "networks": {"lan": "sg-1"},
        "limits": {"nobody": "1", "default": "1.500"},
    }
    assert await world.errors("PATCH clouds/amazon", patch) == {
        "/flavors/m.small": "not_found",
        "/flavors/none": "not_found",
        "/networks/lan": "bad_format",
        "/limits/nobody": "not_found",
        "/limits/default": "bad_format",
    }
    await world.call("POST flavors", {"name": "big", "vcpus": 4, "memory_mib": 1024})
    too_small = await world.errors("PATCH clouds/amazon", {"flavors": {"big": "t3.small"}})
    assert too_small == {"/flavors/big": "too_small"}
    world.cloud.accounts["OTHER"] = "999999999999"
    other = {"key": KEY.replace("IOSFO", "OTHER")}
    assert await world.errors("PATCH clouds/amazon", other) == {"/key": "other_account"}


async def test_clouds_wait_for_the_upgrade(world: CloudWorld) -> None:
    (stored,) = world.state.all_of(Cluster)
    world.state.put(replace(stored.record, schema_level=5), stored.revision)
    assert (await world.call("POST clouds", NEW, 409))["code"] == "upgrade_unfinished"
    assert (await world.create("web", 409))["code"] == "upgrade_unfinished"


async def test_creation_lists_everything_unmapped_or_unsupported(world: CloudWorld) -> None:
    await world.call("POST flavors", {"name": "big", "vcpus": 4, "memory_mib": 1024})
    spec = {
        "disks": [{"name": "root", "source": {"image": "alma"}}],
        "nics": [{"network": "dmz", "address": "10.0.0.4"}],
        "guest": {"ssh_keys": ["none"]},
    }
    order = {**ORDER, "name": "web", "flavor": "big", "spec": spec, "expiry": {"for_s": 600}}
    assert await world.errors("POST vms", order) == {
        "/flavor": "not_mapped",
        "/spec/disks/0/source/image": "not_mapped",
        "/spec/nics/0/network": "not_mapped",
        "/spec/nics/0/address": "unsupported_at_cloud",
        "/spec/guest/ssh_keys/0": "not_found",
        "/expiry": "unsupported_at_cloud",
    }


async def test_maxima_limits_and_link_states_are_refused(world: CloudWorld) -> None:
    spec = {"max_vcpus": 8, "max_memory_mib": 8192, "cpu_limit": 1, "ha": {"start_delay_s": 9}}
    spec["nics"] = [ORDER["spec"]["nics"][0] | {"mbit_per_s": 9}]
    order = {**ORDER, "name": "web", "spec": ORDER["spec"] | spec, "link": "down"}
    places = ("max_vcpus", "max_memory_mib", "cpu_limit", "ha/start_delay_s", "nics/0/mbit_per_s")
    pointers = ("/link", *(f"/spec/{place}" for place in places))
    assert await world.errors("POST vms", order) == dict.fromkeys(pointers, "unsupported_at_cloud")


async def test_mapping_of_a_tenants_image_is_closed_to_others_with_that_name(
    world: CloudWorld,
) -> None:
    bank = (await world.call("POST tenants", {"name": "bank"}))["id"]
    world.state.put(replace(ready_image("image-2", "debian-13"), tenant=bank), 1)
    await world.call("PATCH clouds/amazon", {"images": {"debian-13": "ami-payroll"}})
    world.state.put(ready_image("image-1", "debian-13"), 1)
    errors = await world.errors("POST vms", {**ORDER, "name": "web"})
    assert errors == {"/spec/disks/0/source/image": "not_mapped"}
    member = Principal("ada", frozenset({CLOUDS.reads}), Scope())
    seen = await get_item(world.context, member, CLOUDS, "amazon")
    assert (seen.images, seen.account, list(seen.networks)) == ({}, "", ["lan"])


async def test_restricted_network_is_not_deleted_while_a_cloud_maps_it(world: CloudWorld) -> None:
    await world.call("POST tenants", {"name": "bank"})
    for name in ("secure", "lan"):
        await world.call("POST networks", {"name": name, "bridge": f"br-{name}"})
    await world.call("PUT shares/network/secure", {"tenants": ["bank"]})
    await world.call("PATCH clouds/amazon", {"networks": {"secure": "subnet-0bbb1234"}})

    refused = await world.call("DELETE networks/secure", None, 409)

    assert "novacron cloud set amazon --unmap network:secure" in refused["detail"]
    await world.call("DELETE networks/lan")  # Its mapping is open to all tenants already.
    await world.call("PATCH clouds/amazon", {"networks": {"secure": None}})
    await world.call("DELETE networks/secure")


async def test_limit_is_zero_by_default_and_also_covers_the_next_month(world: CloudWorld) -> None:
    await world.limit(None)
    assert (await world.create("web-1", 409))["code"] == "cloud_limit_exceeded"
    world.clock.at = datetime(2026, 11, 30, 23, tzinfo=UTC)
    await world.limit("31")
    await world.create("web-1")
    assert "0.04 EUR this month and 31.76 next month" in (await world.create("b", 409))["detail"]
    assert (await world.limit("19"))["percent"] == 83


async def test_limit_counts_what_deleted_vms_have_cost_in_this_month(world: CloudWorld) -> None:
    vm = await world.adopt("old", "t3.small", ())
    world.clock.at += timedelta(hours=100)
    stopped = world.cloud.change(vm.cloud.id, state=InstanceState.STOPPED)
    world.apply(ObserveInstance(vm_id=vm.id, seen=stopped))
    world.clock.at += timedelta(hours=100)
    assert [(await world.limit("20"))[part] for part in ("spent", "this_month")] == [
        "2.00",
        "12.16",
    ]
    release = await world.call("POST vms/old/actions/release")
    world.apply(RemoveCloudVm(operation_id=release["id"]))
    assert (await world.limit("20"))["this_month"] == "2.00"
    world.clock.at += timedelta(days=30)
    assert (await world.limit("20"))["this_month"] == "0.00"


async def reprice(world: CloudWorld, provider: str, level: int, **fields: Any) -> Any:
    """Replace the price list by one in which a second of an instance costs 1."""
    (cloud,), (cluster,) = world.state.all_of(Cloud), world.state.all_of(Cluster)
    world.state.put(replace(cloud.record, url=f"{provider}://x"), cloud.revision)
    world.state.put(replace(cluster.record, schema_level=level), cluster.revision)
    await world.call("DELETE price-lists/amazon")
    new = {"name": "new", "cloud": "amazon", "first_month": "2026-11", "currency": "EUR"}
    return await world.call(
        "POST price-lists", new | {"flavor_hour": {"t3.small": "3600"}} | fields
    )


@pytest.mark.parametrize(
    ("provider", "level", "fields", "lived_s", "billed_s"),
    [
        ("openstack", REVIEW_LEVEL, {}, 0, 3600),
        ("openstack", REVIEW_LEVEL, {}, 3600, 3600),
        ("openstack", REVIEW_LEVEL, {}, 3601, 7200),
        ("openstack", REVIEW_LEVEL, {"billing_unit_s": 1}, 22, 22),
        ("openstack", REVIEW_LEVEL - 1, {}, 22, 3600),
        ("aws", REVIEW_LEVEL, {}, 22, 60),
    ],
)
async def test_limit_counts_each_begun_billing_unit(
    world: CloudWorld, provider: str, level: int, fields: dict, lived_s: int, billed_s: int
) -> None:
    await reprice(world, provider, level, **fields)
    for number in (1, 2):
        vm = await world.adopt("job", "t3.small", ())
        world.clock.at += timedelta(seconds=lived_s)
        assert (await world.limit("1"))["spent"] == f"{number * billed_s}.00"
        world.apply(ObserveInstance(vm_id=vm.id, seen=None))
        assert (await world.limit("1"))["spent"] == f"{number * billed_s}.00"


@pytest.mark.parametrize("by", ["vm", "day", "tenant"])
@pytest.mark.parametrize(("level", "billed_s"), [(REVIEW_LEVEL, 10800), (REVIEW_LEVEL - 1, 3624)])
async def test_report_rounds_each_instances_month_up_once(
    world: CloudWorld, by: str, level: int, billed_s: int
) -> None:
    await reprice(world, "openstack", level, bills_stopped=False)
    job, web = [held_by(world.state, await world.adopt(n, "t3.small", ()))[0] for n in "ab"]
    renamed, first = replace(web, name="c"), date(2026, 11, 1)
    lines = (
        (Line(holding=job, held_s=22, run_s=22), Line(holding=web, held_s=3700, run_s=1)),
        (Line(holding=renamed, held_s=1, run_s=1),),
        (Line(holding=renamed, held_s=1800, run_s=1800),) * 2,
    )
    days = [
        Day(day=day, start_s=start_of(day), end_s=start_of(day) + DAY_S, lines=of_day)
        for day, of_day in zip(days_from(first, date(2026, 11, 3)), lines, strict=True)
    ]
    costs = month_costs(days, tariff_in(world.state, first), first, days[-1].end_s, by=by)
    assert costs.totals == {"default": 100 * billed_s}
    assert [charge.used for charge in costs.charges] == [billed_s]


async def test_billing_unit_needs_a_cloud_and_a_finalized_upgrade(world: CloudWorld) -> None:
    new = {"name": "x", "first_month": "2027-01", "currency": "EUR", "address_month": "1"}
    new |= {"billing_unit_s": 60}
    assert await world.errors("POST price-lists", new) == {"/billing_unit_s": "not_allowed"}
    assert (await reprice(world, "aws", REVIEW_LEVEL - 1))["billing_unit_s"] is None
    refused = await world.call("POST price-lists", new | {"cloud": "amazon"}, 409)
    assert refused["code"] == "upgrade_unfinished"


async def attempted(world: CloudWorld, attempts: int) -> tuple[str, str]:
    """Return a new VM's id and operation, after a throttled call and some without an answer."""
    operation = await world.create("web")
    for _ in range(attempts + 1):
        world.apply(BeginRequest(operation_id=operation["id"]))
    world.apply(CreationUnsent(vm_id=operation["target"]))
    return operation["target"], operation["id"]


async def test_restored_creation_counts_as_the_most_attempts_possible(world: CloudWorld) -> None:
    vm_id, operation_id = await attempted(world, 0)
    (cluster,), epoch = world.state.all_of(Cluster), 1_800_000_000
    world.state.put(replace(cluster.record, epoch=epoch), cluster.revision)
    stored = world.state.vms[vm_id]
    restored = restored_vm(stored.record, epoch * NUMBERS_PER_S, world.clock.now())
    world.state.put(restored, stored.revision)

    world.apply(RemoveCloudVm(operation_id=operation_id))

    (cloud,) = world.state.all_of(Cloud)
    assert [creation.instances for creation in cloud.record.unconfirmed] == [2]


@pytest.mark.parametrize(
    ("provider", "attempts", "end", "unconfirmed"),
    [
        ("openstack", 0, "deleted", 0),
        ("openstack", 1, "deleted", 1),
        ("openstack", 2, "released", 2),
        ("openstack", 1, "accepted", 0),
        ("openstack", 1, "listed", 0),
        ("openstack", 2, "accepted", 1),
        ("openstack", 2, "listed", 1),
        ("aws", 2, "accepted", 0),
        ("aws", 1, "deleted", 1),
    ],
)
async def test_attempts_that_no_instance_accounts_for_count_against_the_limit(
    world: CloudWorld, provider: str, attempts: int, end: str, unconfirmed: int
) -> None:
    (stored,) = world.state.all_of(Cloud)
    world.state.put(replace(stored.record, url=f"{provider}://x"), stored.revision)
    vm_id, operation_id = await attempted(world, attempts)
    if end in ("accepted", "listed"):
        found = world.cloud.add("web", "t3.small", (10,))
        if end == "accepted":
            world.apply(
                RequestAccepted(vm_id=vm_id, operation_id=operation_id, instance_id=found.id)
            )
        world.apply(ObserveInstance(vm_id=vm_id, seen=found))
    if end == "released":
        await world.call("POST vms/web/actions/release")
    else:
        world.apply(RemoveCloudVm(operation_id=(await world.call("DELETE vms/web"))["id"]))

    cloud = await world.call("GET clouds/amazon")
    assert sum(creation["instances"] for creation in cloud["unconfirmed"]) == unconfirmed
    assert cloud["limits"][0]["next_month"] == ("0.00", "15.88", "31.76")[unconfirmed]


async def test_unconfirmed_creation_costs_and_alerts_until_it_is_cleared(world: CloudWorld) -> None:
    vm_id, _ = await attempted(world, 2)
    await world.call("POST vms/web/actions/release")
    world.clock.at += timedelta(days=3)
    assert (await world.limit("40"))["spent"] == "3.08"
    assert "includes 2 instances whose" in (await world.create("next", 409))["detail"]
    assert cloud_figures(world.context)["novacron_cloud_creations_unconfirmed"] == {("amazon",): 1}
    stranger = Principal("other", frozenset({CLOUDS.reads}), Scope(tenant="tenant-other"))
    assert (await get_item(world.context, stranger, CLOUDS, "amazon")).unconfirmed == ()
    assert await world.errors("PATCH clouds/amazon", {"clear_unconfirmed": [vm_id, "web"]}) == {
        "/clear_unconfirmed/1": "not_found"
    }
    cleared = await world.call("PATCH clouds/amazon", {"clear_unconfirmed": [vm_id]})
    assert (cleared["unconfirmed"], cleared["limits"][0]["this_month"]) == ([], "0.00")


async def test_attempts_are_not_recorded_before_the_upgrade_is_finalized(world: CloudWorld) -> None:
    (stored,) = world.state.all_of(Cluster)
    world.state.put(replace(stored.record, schema_level=REVIEW_LEVEL - 1), stored.revision)
    vm_id, _ = await attempted(world, 2)
    await world.call("POST vms/web/actions/release")
    assert world.state.named(Cloud, "amazon").unconfirmed == ()
    refused = await world.call("PATCH clouds/amazon", {"clear_unconfirmed": [vm_id]}, 409)
    assert refused["code"] == "upgrade_unfinished"


@pytest.mark.parametrize(
    ("tenant", "instance_type", "is_refused"),
    [("default", "t3.medium", True), ("default", "t3.small", False), ("red", "t3.medium", False)],
)
async def test_limit_that_cannot_count_a_vm_admits_no_other(
    world: CloudWorld, tenant: str, instance_type: str, is_refused: bool
) -> None:
    await world.call("POST tenants", {"name": "red"})
    await world.adopt("odd", instance_type, (), tenant=tenant)

    answer = await world.create("web", 422 if is_refused else 202)

    if is_refused:
        (error,) = answer["errors"]
        assert "t3.medium at amazon: no price, so the limit cannot count VM odd" in error["message"]


async def test_what_has_no_price_is_not_created_and_is_never_free(world: CloudWorld) -> None:
    vm = await world.adopt("odd", "t3.medium", ())
    price = await world.call("GET vms/odd/cloud-price")
    assert (price["running"], price["unpriced"]) == (None, ["instance type t3.medium at amazon"])
    later = {"name": "later", "cloud": "amazon", "first_month": "2026-12", "address_month": "1"}
    assert await world.errors(
        "POST price-lists", {**later, "currency": "EUR", "vcpu_hour": "1"}
    ) == {"/vcpu_hour": "not_allowed"}
    await world.call("POST price-lists", {**later, "currency": "EUR"})
    assert await world.errors("POST vms", {**ORDER, "name": "next"}) == {"/cloud": "no_price"}

    priced, first = await world.adopt("even"), date(2026, 11, 1)
    held = (held_by(world.state, one)[0] for one in (vm, priced))
    lines = tuple(Line(holding=holding, held_s=DAY_S, run_s=DAY_S) for holding in held)
    day = Day(day=first, start_s=start_of(first), end_s=start_of(first) + DAY_S, lines=lines)
    tariff = tariff_in(world.state, first)
    costs = month_costs([day], tariff, first, day.end_s, by="vm")
    report = Report(costs=costs, tariff=tariff, month="2026-11", by="vm", bill=None, tenants={})
    assert {line.name: line.cost for line in costs_view(report, 9).lines} == {
        "even": "0.51",
        "odd": None,
    }


@pytest.mark.parametrize(
    ("kind", "has_vm", "shown"),
    [
        (ResourceType.SNAPSHOT, True, (False, "db")),
        (ResourceType.SNAPSHOT, False, (False, None)),
        (ResourceType.ADDRESS, True, (False, None)),
        (ResourceType.DISK, True, (True, None)),
    ],
)
async def test_only_kinds_that_novacron_creates_are_orphans(
    world: CloudWorld, kind: ResourceType, has_vm: bool, shown: tuple[bool, str | None]
) -> None:
    tag = (await world.adopt("db")).cloud.tag + ("" if has_vm else "-deleted")
    world.cloud.others["copy"] = Resource(kind=kind, id="copy", tag=tag)
    items = (await world.call("GET clouds/amazon/resources"))["items"]
    assert [(item["orphan"], item["vm_name"]) for item in items if item["id"] == "copy"] == [shown]


@pytest.mark.parametrize(
    ("state", "is_kept"),
    [(InstanceState.GONE, True), (InstanceState.TERMINATING, True), (InstanceState.PENDING, False)],
)
async def test_providers_reason_for_a_termination_outlasts_the_instance(
    world: CloudWorld, state: InstanceState, is_kept: bool
) -> None:
    reason = "Client.InvalidKMSKey.InvalidState: The key is in an incorrect state"
    vm_id, operation_id = await attempted(world, 1)
    for seen in (world.cloud.add("web", state=state, detail=reason), None, None):
        world.apply(ObserveInstance(vm_id=vm_id, seen=seen))
    error = (await world.call(f"GET operations/{operation_id}"))["error"]
    fault = (await world.call("GET vms/web"))["status"]["fault"]
    events = (await world.call("GET events"))["items"]
    (event,) = (event for event in events if event["kind"] == "vm.gone")
    assert [reason in json.dumps(shown) for shown in (error, fault, event)] == [is_kept] * 3


async def test_cloud_that_bills_stopped_instances_says_so_in_the_plan(world: CloudWorld) -> None:
    await world.adopt("web", "t3.small", ())
    await world.call("DELETE price-lists/amazon")
    fields = {"name": "all", "cloud": "amazon", "first_month": "2026-11", "currency": "EUR"}
    prices = {"flavor_hour": {"t3.small": "0.02"}, "bills_stopped": True}
    await world.call("POST price-lists", fields | prices)
    (planned,) = (await world.call("POST vms/web/actions/shutdown?dry_run=true", {}))["vms"]
    assert "keeps costing 14.40 EUR a month (traffic and taxes" in planned["notes"][0]


async def test_plans_and_explanations_compare_the_clouds(world: CloudWorld) -> None:
    (planned,) = (await world.call("POST vms?dry_run=true", {**ORDER, "name": "web"}))["vms"]
    (offer,) = planned["clouds"]
    assert (offer["chosen"], offer["type"], offer["reasons"]) == (True, "t3.small", [])
    assert (offer["price"]["running"], offer["available"]) == ("15.40", "1000.00")
    await world.call("POST vms", {"name": "local", "spec": SPEC})
    (offer,) = (await world.call("GET vms/local/placement"))["clouds"]
    assert "spec.boot.kernel is not supported at a cloud: leave it out" in offer["reasons"]


async def test_adoption_makes_a_protected_vm_without_quota_or_a_node(world: CloudWorld) -> None:
    await world.call("POST tenants", {"name": "web", "quota": {"vms": 0}})
    tags = {"Name": "x", "Env": "prod", "aws:stack": "a", "note": "two words"}
    vm = await world.adopt("My Shop (old)", tenant="web", tags=tags)
    assert (vm.name, vm.labels, vm.protected) == ("my-shop-old", {"env": "prod"}, True)
    assert (await world.call("GET vms"))["items"] == []
    (row,) = (await world.call("GET vms?view=row", **{"x-novacron-tenant": "web"}))["items"]
    assert (row["cloud"], row["phase"], row["power"]) == ("amazon", "Running", "running")
    assert world.state.vm_ids_to_place() == []
    assert "still has 1 VM " in (await world.call("DELETE clouds/amazon", None, 409))["detail"]
    for found, why in (
        (world.cloud.machines[vm.cloud.id], "already VM my-shop-old"),
        (world.cloud.add("a", tags={TAG: "cluster-other/vm-1"}), "another cluster manages it"),
        (world.cloud.add("b", managed_by="autoscaling group web"), "would replace it"),
    ):
        refused = await world.call("POST clouds/amazon/actions/adopt", {"instance": found.id}, 409)
        assert why in refused["detail"]


async def test_every_other_route_of_a_vm_is_unsupported_at_a_cloud(world: CloudWorld) -> None:
    await world.adopt("web", "m5d.large")
    supported = {"", "/console-log", "/upcoming", "/relations", "/cloud-price"}
    supported |= {f"/actions/{action}" for action in ("start", "reboot", "release")}
    exports = {f"/actions/{action}" for action in ("export", "create-image", "create-template")}
    exports.add("/actions/migrate-back")  # It has no original.
    for route in ROUTES:
        _, is_of_vm, rest = route.path.partition("/api/v1/vms/{vm}")
        if is_of_vm and rest not in supported:
            body = BODIES.get(f"{route.method} /vms/{{vm}}{rest}", {})
            request = f"{route.method} vms/web{rest.replace('{', '').replace('}', '')}"
            refused = await world.call(request, None if route.method == "GET" else body, 409)
            code = "state_conflict" if rest in exports else "unsupported_at_cloud"
            assert refused["code"] == code, request
    for request, body in (
        ("PATCH vms/web", {"spec": {"vcpus": 4}}),
        ("PATCH vms/web", {"expiry": {"for_s": 600}}),
        ("POST standbys", {"name": "copy", "vm": "web"}),
    ):
        assert (await world.call(request, body, 409))["code"] == "unsupported_at_cloud"
    assert (await world.call("PATCH vms/web", {"labels": {"a": "b"}}))["labels"] == {"a": "b"}


def test_user_data_keeps_each_text_whole_and_is_compressed_when_needed() -> None:
    nested = 'Content-Type: multipart/mixed; boundary="b"\nMIME-Version: 1.0\n\n--b\n\n#!/x\n--b--'
    seed = Seed(
        hostname="web", ssh_keys=("k",), vendor_data=nested, user_data="#!/bin/sh\necho é\n"
    )
    data = user_data_of(seed, 16384)
    parts = (part for part in email.message_from_bytes(data).walk() if not part.is_multipart())
    assert [part.get_payload(decode=True).decode() for part in parts] == [
        "#!/x",
        seed.user_data,
        '#cloud-config\n{"hostname": "web", "ssh_authorized_keys": ["k"]}\n',
    ]
    assert gzip.decompress(user_data_of(seed, 100)) == data


async def test_diskless_openstack_flavor_is_mapped_only_after_the_upgrade(
    world: CloudWorld,
) -> None:
    """A leader of 0.7 would create its servers without a volume."""
    body = {"flavors": {"m.small": "t3.small"}}
    await reprice(world, "openstack", REVIEW_LEVEL - 1)
    (cloud,) = world.state.all_of(Cloud)
    old = replace(cloud.record.flavors["m.small"], root_gib=0)
    world.state.put(replace(cloud.record, flavors={"m.small": old}), cloud.revision)

    assert "map it again" in str(await world.create("web", 422))
    assert (await world.call("PATCH clouds/amazon", body, 409))["code"] == "upgrade_unfinished"
    (cluster,) = world.state.all_of(Cluster)
    world.state.put(replace(cluster.record, schema_level=REVIEW_LEVEL), cluster.revision)
    await world.call("PATCH clouds/amazon", body)
    assert "gp3 disks at amazon: no price" in str(await world.create("web", 422))
