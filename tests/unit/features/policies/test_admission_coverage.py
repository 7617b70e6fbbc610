"""Admission rules see each way to create or change a VM, and never guess a fact."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_exemptions import EXEMPT
from controlplane.commands.preconditions import Conditional
from shared.errors import RuleViolated
from shared.model import Vm
from shared.parts.adoption import Adoption
from shared.parts.cloud_instance import CloudDisk
from shared.parts.containers import INITRD, KERNEL, ContainerImage
from shared.parts.expiry import Expiry
from shared.parts.membership import Membership
from shared.parts.spec_parts import Cdrom
from shared.records.cluster import Cluster
from shared.records.images import ImageFormat
from shared.records.vm_groups import VmGroup
from tests.worlds.api.tenant_world import OVN
from tests.worlds.api.world import SPEC, World
from tests.worlds.core.world import ready_image
from tests.worlds.features.api_restores import Cell
from tests.worlds.features.clouds import connect_cloud

DEBIAN = "vm.spec.disks.all(d, !has(d.source) || d.source.image == 'debian-13')"
SHARED_IMAGES = "vm.spec.disks.all(d, !has(d.source) || d.source.shared)"
NO_LAN = "vm.spec.nics.all(n, n.network != 'lan')"
SMALL = "vm.spec.disks.all(d, d.size_gib <= 50)"
RED = {"x-novacron-tenant": "red"}


async def rule(world, expression, mode="deny", status=0):
    name = f"rule-{len((await world.call('GET admission-rules'))['items'])}"
    body = {"name": name, "expression": expression, "message": "no", "mode": mode}
    return await world.call("POST admission-rules", body, status)


async def refused(world, request, body=None, code="rule_violated", **headers):
    answer = await world.call(request, body, 422, **headers)
    assert [error["code"] for error in answer["errors"]] == [code]


async def states(world, **headers):
    return [item["state"] for item in (await world.call("GET violations", **headers))["items"]]


def store(world, record):
    world.state.put(record, world.state.revision)


def only_vm(world):
    (stored,) = world.state.all_of(Vm)
    return stored.record


def begin_upgrade(world):
    (stored,) = world.state.all_of(Cluster)
    world.state.put(replace(stored.record, schema_level=6), stored.revision)


def from_image(image, name="app", size_gib=10, **spec):
    disks = [{"name": "root", "size_gib": size_gib, "source": {"image": image}}]
    return {"name": name, "spec": {"vcpus": 1, "memory_mib": 256, "disks": disks, **spec}}


@pytest.fixture
async def world():
    """The tenant red has a container image, a CD and a namesake of debian-13 of its own."""
    made = World()
    made.limit_requests()
    made.node = made.join("n1", ovn=OVN, artefacts=(INITRD, KERNEL, "tiny-initrd", "tiny-kernel"))
    red = (await made.call("POST tenants", {"name": "red"}))["id"]
    container = {"format": ImageFormat.CONTAINER, "container": ContainerImage(id="sha256:0")}
    for tenant, name, fields in (
        *(("default", name, {}) for name in ("debian-13", "rocky-10")),
        *(("default", name, container) for name in ("web", "web-2")),
        ("default", "rescue", {"format": ImageFormat.ISO}),
        (red, "debian-13", {}),
        (red, "own", container),
        (red, "installer", {"format": ImageFormat.ISO}),
    ):
        store(made, replace(ready_image(made.ids.new("image"), name), tenant=tenant, **fields))
    return made


@pytest.mark.parametrize("tag", ["tomorrows_command", "act_on_vm", None])
async def test_command_is_tested_unless_it_is_exempt_or_the_leaders_own(world, tag):
    class Enlarge(Struct, tag=tag):
        def decide(self, transaction):
            vm = only_vm(world)
            transaction.put(replace(vm, spec=replace(vm.spec, vcpus=2)))

    await world.call("POST vms", {"name": "app", "spec": SPEC})
    await rule(world, "vm.spec.vcpus < 2")
    if tag is None or tag in EXEMPT:
        world.apply(Conditional(command=Enlarge()))
        assert await states(world) == ["violated"]
    else:
        with pytest.raises(RuleViolated):
            world.apply(Conditional(command=Enlarge()))


# Images, CDs and networks.


async def test_own_image_with_a_shared_ones_name_is_told_apart(world):
    by_name = await rule(world, DEBIAN)
    assert "also test shared" in by_name["warnings"][0]
    await world.call("POST vms", from_image("debian-13"), **RED)

    assert not (await rule(world, SHARED_IMAGES))["warnings"]

    assert await states(world, **RED) == ["violated"]
    await refused(world, "POST vms", from_image("debian-13", "second"), **RED)
    await world.call("POST templates", from_image("debian-13", "own"), **RED)
    await refused(world, "POST vm-groups", {"name": "own", "template": "own"}, **RED)
    await world.call("POST vms", from_image("debian-13"))


async def test_later_namesake_does_not_change_which_image_a_vm_has(world):
    await rule(world, SHARED_IMAGES)
    await world.call("POST vms", from_image("rocky-10"), **RED)
    namesake = ready_image(world.ids.new("image"), "rocky-10")
    store(world, replace(namesake, tenant=only_vm(world).tenant))
    assert await states(world, **RED) == []

    store(world, replace(only_vm(world), origins=()))
    assert await states(world, **RED) == ["unknown"]


@pytest.mark.parametrize(
    "expression", [SHARED_IMAGES, "vm.spec.disks[0].source.image.startsWith('web')"]
)
async def test_next_image_is_tested_when_it_is_requested(world, expression):
    await world.call("POST vms", from_image("web", container={}), **RED)
    await rule(world, expression)

    for query in ("", "?dry_run=true"):
        await refused(world, f"PATCH vms/app{query}", {"next_image": "own"}, **RED)
    await world.call("PATCH vms/app", {"next_image": "web-2"}, **RED)


async def test_pending_violation_is_reported_and_excuses_only_itself(world):
    made = await world.call("POST vms", from_image("web", container={}), **RED)
    world.run(made["target"], world.node)
    await world.call("PATCH vms/app", {"next_image": "own"}, **RED)
    await rule(world, f"{SHARED_IMAGES} && !('a' in vm.labels)")
    assert await states(world, **RED) == ["violated"]

    await world.call("PATCH vms/app", {"next_size": {"vcpus": 2}}, **RED)
    await refused(world, "PATCH vms/app", {"labels": {"a": "b"}}, **RED)
    await world.call("PATCH vms/app", {"next_image": None}, **RED)
    assert await states(world, **RED) == []


async def test_cd_is_tested_at_creation_and_insertion(world):
    await rule(world, "vm.spec.cdroms.all(c, c.shared)")
    with_cd = from_image("rocky-10", cdroms=[{"image": "installer"}])
    await refused(world, "POST vms", with_cd, **RED)
    await world.call("POST vms", from_image("rocky-10", power="stopped"), **RED)

    await refused(world, "POST vms/app/cdroms/actions/insert", {"image": "installer"}, **RED)
    await world.call("POST vms/app/cdroms/actions/insert", {"image": "rescue"}, **RED)


async def test_overlay_network_is_not_shared(world):
    await world.call("POST networks", {"name": "own", "overlay": True, "subnet": "10.1.0.0/24"})
    await rule(world, "vm.spec.nics.all(n, n.shared)")
    in_own = from_image("debian-13", nics=[{"network": "own"}])

    await refused(world, "POST vms", in_own)
    await world.call("POST templates", in_own)
    await refused(world, "POST vm-groups", {"name": "own", "template": "app"})
    await world.call("POST vms", from_image("debian-13", nics=[{"network": "lan"}]))


async def test_new_facts_wait_for_the_upgrade(world):
    begin_upgrade(world)
    for expression in (SHARED_IMAGES, "size(vm.spec.cdroms) == 0"):
        assert (await rule(world, expression, status=409))["code"] == "upgrade_unfinished"
    await rule(world, "vm.spec.disks.all(d, d.pool == 'shared') || has(vm.labels.shared)")


async def test_members_that_outlive_their_group_are_tested(world):
    await world.call("POST templates", {"name": "web", "spec": SPEC})
    group = await world.call("POST vm-groups", {"name": "web", "template": "web", "count": 0})
    await world.call("POST vms", {"name": "web-1", "spec": SPEC})
    version = world.state.find(VmGroup, group["id"]).current
    now = world.clock.now()
    member = Membership(
        group=group["id"], group_name="web", version=1, check=version.ready, since=now
    )
    store(world, replace(only_vm(world), member=member))
    await rule(world, "vm.vm_group != ''")

    await refused(world, "POST vm-groups/web/actions/release", {})
    await refused(world, "POST vm-groups/web/members/web-1/actions/release", {})
    await world.call("DELETE vm-groups/web")


async def group_in_own_network(world):
    """Create a group whose overlay network has the name of a newer cluster network."""
    network = await world.call("POST networks", {"name": "app", "overlay": True}, **RED)
    await world.call("POST networks", {"name": "app", "bridge": "br0"})
    await rule(world, "vm.spec.nics.all(n, !n.shared)")
    spec = {**SPEC, "nics": [{"network": "app"}]}
    await world.call("POST templates", {"name": "web", "spec": spec}, **RED)
    await world.call("POST vm-groups", {"name": "web", "template": "web", "count": 0}, **RED)
    return f"DELETE networks/{network['id']}"


async def test_network_of_a_group_without_members_cannot_be_deleted(world):
    deletion = await group_in_own_network(world)

    assert "VM group 'web'" in (await world.call(deletion, None, 409, **RED))["detail"]


async def test_rollback_to_a_version_whose_network_was_deleted_is_tested(world):
    deletion = await group_in_own_network(world)
    group = next(iter(world.state.all_of(VmGroup))).record
    store(world, replace(group, versions=(replace(group.current, proven=True),)))
    await world.call("POST templates", {"name": "alone", "spec": {**SPEC, "nics": []}}, **RED)
    await world.call("PATCH vm-groups/web", {"template": "alone"}, **RED)
    await world.call(deletion, **RED)

    await refused(world, "POST vm-groups/web/actions/rollback", {}, **RED)


async def group_without_its_shared_network(world, how):
    """Create a group in the cluster network app, which its tenant then loses."""
    await world.call("POST networks", {"name": "app", "nat": True})
    await rule(world, "vm.spec.nics.all(n, n.shared)")
    spec = {**SPEC, "nics": [{"network": "app"}]}
    await world.call("POST templates", {"name": "web", "spec": spec}, **RED)
    await world.call("POST vm-groups", {"name": "web", "template": "web", "count": 0}, **RED)
    await world.call(*how)


LOSSES = [("DELETE networks/app",), ("PUT shares/network/app", {"tenants": ["default"]})]


@pytest.mark.parametrize("how", LOSSES)
async def test_overlay_cannot_take_the_name_of_a_groups_network(world, how):
    await group_without_its_shared_network(world, how)

    problem = await world.call("POST networks", {"name": "app", "overlay": True}, 409, **RED)

    assert "VM group 'web'" in problem["detail"]


async def test_rollback_to_a_version_whose_network_became_an_overlay_is_tested(world):
    await group_without_its_shared_network(world, LOSSES[0])
    group = next(iter(world.state.all_of(VmGroup))).record
    store(world, replace(group, versions=(replace(group.current, proven=True),)))
    await world.call("POST templates", {"name": "alone", "spec": {**SPEC, "nics": []}}, **RED)
    await world.call("PATCH vm-groups/web", {"template": "alone"}, **RED)
    await world.call("POST networks", {"name": "app", "overlay": True}, **RED)

    await refused(world, "POST vm-groups/web/actions/rollback", {}, **RED)


async def test_parts_that_adoption_leaves_out_are_unknown(world):
    await world.call("POST vms", {"name": "old", "spec": SPEC})
    for expression in (SMALL, NO_LAN, "size(vm.spec.devices) == 0"):
        await rule(world, expression)
    assert await states(world) == []

    store(world, replace(only_vm(world), adoption=Adoption(ties=("its disk is a device",))))

    assert await states(world) == ["unknown"] * 3


# Clouds.


def at_cloud(size_gib=10):
    order = from_image("debian-13", size_gib=size_gib, nics=[{"network": "lan"}])
    return order | {"flavor": "m.small", "cloud": "amazon"}


@pytest.mark.parametrize("is_upgrading", [False, True])
@pytest.mark.parametrize(
    ("expression", "code"),
    [
        (SMALL, "rule_violated"),
        (NO_LAN, "rule_violated"),
        (DEBIAN.replace("debian-13", "rocky-10"), "rule_violated"),
        ("vm.cloud == ''", "rule_violated"),
        ("vm.spec.disks.all(d, d.pool == 'default')", "rule_error"),
        ("vm.spec.boot.firmware == 'bios'", "rule_error"),
    ],
)
async def test_vm_at_a_cloud_is_refused_like_any_other(world, expression, code, is_upgrading):
    await connect_cloud(world.context)
    await rule(world, expression)
    if is_upgrading:
        begin_upgrade(world)

    for query in ("", "?dry_run=true"):
        await refused(world, f"POST vms{query}", at_cloud(200), code)


@pytest.mark.parametrize(
    ("expression", "is_allowed"),
    [
        ("vm.tenant != 'default' || node.labels.zone == 'dmz'", False),
        ("vm.tenant != 'shop' || node.labels.zone == 'dmz'", True),
        ("!has(vm.labels.data) || has(node.labels.safe)", False),
        ("has(cell.labels.region) && cell.labels.region == 'eu'", False),
        ("cell.labels.region == 'eu' || node.labels.cloud == 'amazon'", True),
        ("vm.spec.nics.all(n, n.network != 'lan') || has(node.labels.lan)", False),
        ("vm.spec.memory_mib < 65536 || node.inventory.memory_mib >= 262144", True),
        ("!node.inventory.devices.exists(d, d.name == 'gpu')", True),
        ("node.inventory.cpu.vendor == 'AMD'", False),
    ],
)
async def test_placement_rules_take_a_cloud_for_a_node_outside_the_cell(
    world, expression, is_allowed
):
    await connect_cloud(world.context)
    store(world, replace(world.state.cluster(), cell_name="rome", cell_labels={"region": "eu"}))
    await world.call(
        "POST placement-rules", {"name": "r", "expression": expression, "message": "m"}
    )
    order = at_cloud() | {"labels": {"data": "personal"}}

    if is_allowed:
        await world.call("POST vms", order)
        return
    for query in ("", "?dry_run=true"):
        assert await world.errors(f"POST vms{query}", order) == {"/cloud": "rule_violated"}
    assert not world.state.vms


async def test_report_follows_a_cloud_vms_disks(world):
    await connect_cloud(world.context)
    for expression in (SMALL, SHARED_IMAGES, DEBIAN):
        await rule(world, expression)
    await world.call("POST vms", at_cloud())
    assert await states(world) == []

    vm = only_vm(world)
    added = (*vm.cloud.disks, CloudDisk(type="gp3", size_gib=500))
    store(world, replace(vm, cloud=replace(vm.cloud, disks=added)))

    assert await states(world) == ["violated", "unknown", "unknown"]


async def test_cloud_vm_without_recorded_names_is_unknown_and_still_guarded(world):
    await connect_cloud(world.context)
    await rule(world, DEBIAN)
    begin_upgrade(world)
    await world.call("POST vms", at_cloud())
    assert only_vm(world).cloud.launch.requested is None
    await rule(world, SMALL)
    await rule(world, f"{NO_LAN} && !('a' in vm.labels)")
    assert await states(world) == ["unknown", "unknown"]

    await world.call("PATCH vms/app", {"description": "old"})
    await refused(world, "PATCH vms/app", {"labels": {"a": "b"}})

    vm = only_vm(world)
    store(world, replace(vm, cloud=replace(vm.cloud, launch=None)))
    assert await states(world) == ["unknown"] * 3


# Restores.


@pytest.fixture
async def backed_up():
    made = Cell()
    made.limit_requests()
    await made.fill()
    made.request = f"POST backups/{made.backup}/actions/restore"
    return made


@pytest.mark.parametrize(
    ("expression", "order"),
    [
        ("vm.spec.vcpus <= 2", {"spec": {"vcpus": 4}}),
        ("size(vm.spec.nics) == 1", {"spec": {"nics": []}}),
        ("!('env' in vm.labels)", {"labels": {"env": "prod"}}),
        ("vm.name.startsWith('web-')", {"name": "db-2"}),
        ("size(vm.spec.disks) == 2", {"into": "volume", "disk": "data", "attach_to": "web-1"}),
    ],
)
async def test_what_a_restore_changes_is_tested(backed_up, expression, order):
    await rule(backed_up, expression)

    for query in ("", "?dry_run=true"):
        await refused(backed_up, backed_up.request + query, order)


@pytest.mark.parametrize(
    "order", [{}, {"name": "copy", "spec": {"vcpus": 2}}, {"into": "same-vm"}], ids=str
)
async def test_restore_is_not_refused_for_what_the_backed_up_vm_had(backed_up, order):
    backed_up.stop()
    for expression in ("false", NO_LAN, "vm.labels.missing == ''"):
        await rule(backed_up, expression)

    await backed_up.call(backed_up.request, order)


async def test_name_that_a_restore_chooses_violates_no_rule(backed_up):
    await rule(backed_up, "vm.name == 'web-1'")
    await rule(backed_up, "vm.spec.vcpus < 2", "warn")

    operation = await backed_up.call(backed_up.request, {"spec": {"vcpus": 2}})

    assert "warning from admission rule rule-1: no" in operation["notes"]


@pytest.mark.parametrize(
    "expression", [f"vm.expires {op} vm.spec.vcpus <= 2" for op in ("&&", "||")]
)
async def test_expiry_that_a_restore_drops_neither_excuses_nor_refuses(backed_up, expression):
    store(backed_up, replace(only_vm(backed_up), expiry=Expiry(once=True)))
    store(backed_up, series := backed_up.back_up())
    await rule(backed_up, expression)
    request = f"POST backups/{series.backups[0].id}/actions/restore"

    await refused(backed_up, request, {"spec": {"vcpus": 4}})
    await backed_up.call(request, {"name": "copy", "spec": {"vcpus": 2}})


async def back_up_with_shared_cd(world, *own_names):
    """Move the VM to a tenant that has CDs of its own, and return the request for a restore."""
    red = (await world.call("POST tenants", {"name": "red"}))["id"]
    for tenant, name in (*((red, name) for name in own_names), ("default", "rescue")):
        image = ready_image(world.ids.new("image"), name)
        store(world, replace(image, tenant=tenant, format=ImageFormat.ISO))
    vm, drive = only_vm(world), Cdrom(image="rescue", pinned=image.id)
    store(world, replace(vm, tenant=red, spec=replace(vm.spec, cdroms=(drive,))))
    store(world, series := world.back_up())
    await rule(world, "vm.spec.cdroms.all(c, c.shared)")
    return f"POST backups/{series.backups[0].id}/actions/restore"


async def test_restore_cannot_exchange_a_shared_cd_for_an_own_one(backed_up):
    request = await back_up_with_shared_cd(backed_up, "installer")

    await refused(backed_up, request, {"spec": {"cdroms": [{"image": "installer"}]}}, **RED)
    await backed_up.call(request, {"spec": {"cdroms": [{"image": "rescue"}, {}]}}, **RED)


async def test_restore_keeps_a_shared_cd_that_has_got_a_namesake(backed_up):
    request = await back_up_with_shared_cd(backed_up, "rescue")

    await backed_up.call(request, {}, **RED)

    assert await states(backed_up, **RED) == []


# Expiries.

START, OVER = "POST vms/web-1/actions/start", {"into": "same-vm"}


def with_expiry(world, *, is_expired):
    world.stop()
    now = world.clock.now()
    expiry = Expiry(until=now + timedelta(days=1), expired_at=now if is_expired else None)
    store(world, replace(only_vm(world), expiry=expiry))


@pytest.mark.parametrize("is_restore", [False, True])
async def test_expired_vm_needs_a_new_date_if_a_rule_requires_an_expiry(backed_up, is_restore):
    with_expiry(backed_up, is_expired=True)
    await rule(backed_up, "vm.expires")
    request, order = (backed_up.request, OVER) if is_restore else (START, {})

    for query in ("", "?dry_run=true"):
        answer = await backed_up.call(request + query, order, 422)
        assert "first set a new date" in answer["errors"][0]["message"]
    await backed_up.call("PATCH vms/web-1", {"expiry": {"for_s": 3600}})
    operation = await backed_up.call(request, order)

    assert await states(backed_up) == []
    assert any("keeps its expiry" in note for note in operation["notes"]) is is_restore


@pytest.mark.parametrize(("is_restore", "is_expired"), [(False, True), (True, True), (True, False)])
@pytest.mark.parametrize(
    ("expression", "mode"),
    [("vm.expires", "warn"), ("vm.expires && false", "deny"), ("vm.expires || true", "deny")],
)
async def test_other_rules_let_an_expiry_be_cancelled(
    backed_up, expression, mode, is_restore, is_expired
):
    with_expiry(backed_up, is_expired=is_expired)
    await rule(backed_up, expression, mode)

    operation = await backed_up.call(*((backed_up.request, OVER) if is_restore else (START, {})))

    assert only_vm(backed_up).expiry is None
    assert any("admission rule" in note for note in operation["notes"]) is (mode == "warn")
