"""Plans are empty unless something differs, and refuse what loses data or the API would refuse."""

from __future__ import annotations

from collections.abc import Callable

import msgpack
import pytest

from controlplane.cli.terraform.values import UNKNOWN, unknown_paths
from standalone import simulated_publisher
from tests.worlds.cli.terraform import SPEC, Failed, Instance, Run, new_vm

# An unknown value with the refinement "not null".
REFINED = msgpack.ExtType(12, msgpack.packb({1: False}))
USER_DATA = {"user_data": "#cloud-config\npassword: guest-secret\n"}
STOPPED = SPEC | {"power": "stopped"}


def test_all_invalid_values_are_reported_at_their_attributes(run: Run) -> None:
    vm = new_vm(run, "No Name", spec={"vcpus": 0, "cpu": REFINED}, timeouts={"create": "soon"})

    with pytest.raises(Failed) as failure:
        vm.plan()

    assert [line.partition(":")[0] for line in str(failure.value).splitlines()] == [
        "name",
        "spec",
        "timeouts",
    ]
    assert "spec.vcpus must be at least 1" in str(failure.value)


def test_refusal_of_the_api_names_the_attribute_and_leaves_no_state(run: Run) -> None:
    vm = new_vm(run, "lost", spec=SPEC | {"nics": [{"network": "nowhere"}]})

    with pytest.raises(Failed, match=r"^spec: .*spec\.nics\[0\]\.network: "):
        vm.apply()
    assert vm.state is None


def test_unrelated_update_keeps_every_value_known(run: Run) -> None:
    vm = new_vm(run, "known", spec=SPEC | {"nics": [{"network": "lan"}]}).apply()

    planned = vm.plan(labels={"tier": "web"})

    assert planned == vm.state | {"labels": {"tier": "web"}}


def test_nic_with_a_slot_needs_a_stop_and_makes_only_the_nics_status_unknown(run: Run) -> None:
    vm = new_vm(run, "nics").apply()
    for spec in ({"power": "stopped"}, {"nics": [{"network": "lan", "slot": 192}]}):
        with pytest.raises(Failed, match=r"^spec: This would shut down"):
            vm.plan(spec=SPEC | spec)
    run.api("POST", "/vms/nics/actions/stop")

    planned = vm.plan()

    assert list(unknown_paths(planned)) == [("status", "nics")]
    assert vm.apply().state["status"]["nics"][0]["mac"]
    assert vm.is_unchanged()


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("added", {"cloud_init": USER_DATA | {"vendor_data": "#cloud-config\n"}}),
        ("unknown-text", {"cloud_init": {"user_data": REFINED}}),
        ("unknown-object", {"cloud_init": UNKNOWN}),
        ("unknown-list", {"spec": SPEC | {"disks": UNKNOWN}}),
        ("unknown-flag", {"spec": SPEC | {"display": UNKNOWN}}),
        ("new-template", {"template": "other"}),
        ("other-tenant", {"tenant": "not-created-yet"}),
    ],
)
def test_replacing_a_vm_needs_allow_replace(run: Run, name: str, changes: dict) -> None:
    vm = new_vm(run, name, cloud_init=USER_DATA).apply()
    (attribute,) = changes
    if attribute in ("template", "tenant"):
        Instance(run, attribute, name=changes[attribute]).plan()

    with pytest.raises(Failed, match=f"^{attribute}: This would replace the vm") as failure:
        vm.plan(**changes)
    assert "guest-secret" not in str(failure.value)

    vm.plan(allow_replace=True)
    assert set(vm.replacing) == {attribute}


def test_unknown_value_of_a_mutable_field_is_an_update(run: Run) -> None:
    vm = new_vm(run, "mutable").apply()

    assert vm.plan(description=REFINED)["description"] == REFINED
    assert vm.replacing == []


def test_kind_without_data_is_replaced_without_consent(run: Run) -> None:
    flavor = Instance(run, "flavor", name="small", vcpus=1, memory_mib=64).apply()

    flavor.plan(vcpus=2)

    assert flavor.replacing == ["vcpus"]


def test_object_with_a_share_is_not_replaced(run: Run) -> None:
    flavor = Instance(run, "flavor", name="reserved", vcpus=1, memory_mib=64).apply()
    run.api("PUT", "/shares/flavor/reserved", {"tenants": ["default"]})

    with pytest.raises(Failed, match="would lose its share"):
        flavor.plan(vcpus=2)


def test_lower_count_of_a_group_needs_allow_replace(run: Run) -> None:
    Instance(run, "template", name="member", spec=SPEC).apply()
    group = Instance(run, "vm_group", name="workers", template="member", count=2).apply()

    with pytest.raises(Failed, match=r"^vm_group_count: This would shrink"):
        group.plan(count=1)
    group.apply(allow_replace=True)
    assert run.api("GET", "/vm-groups/workers")["count"] == 1


def test_keeping_fewer_snapshots_needs_allow_replace(run: Run) -> None:
    hourly = {"labels": {"db": "yes"}, "snapshot": True, "every_s": 3600, "keep": 5}
    schedule = Instance(run, "schedule", name="hourly", **hourly).apply()

    with pytest.raises(Failed, match=r"^keep: .* lose data"):
        schedule.plan(keep=2)


def test_groups_cloud_init_is_planned_by_a_viewer_and_rolled_out(
    run: Run, new_run: Callable
) -> None:
    Instance(run, "template", name="seeded", spec=SPEC).apply()
    settings = {"template": "seeded", "count": 0, "cloud_init": USER_DATA}
    group = Instance(run, "vm_group", name="seeded", **settings).apply()
    Instance(run, "service_account", name="viewer", roles=[{"role": "viewer"}]).apply()
    key = Instance(run, "api_key", name="view", service_account="viewer").apply()

    group.run = new_run(token=key.state["token"])

    assert group.is_unchanged()
    assert not group.is_unchanged(cloud_init={"user_data": "#cloud-config\n"})

    group.run = run
    assert group.apply().is_unchanged()
    assert run.api("GET", "/vm-groups/seeded")["versions"][-1]["number"] == 2


def test_protected_object_is_neither_destroyed_nor_replaced(run: Run) -> None:
    volume = Instance(run, "volume", name="kept", size_gib=2, protected=True).apply()

    with pytest.raises(Failed, match="never replaced"):
        volume.plan(size_gib=1, allow_replace=True, protected=False)
    with pytest.raises(Failed, match="is protected"):
        volume.destroy()
    assert run.api("GET", "/volumes/kept")["protected"]


def test_removed_argument_gets_its_default_once(run: Run) -> None:
    vm = new_vm(run, "holder").apply()
    volume = Instance(run, "volume", name="data", size_gib=1, vm=vm.state["id"]).apply()
    group = Instance(run, "security_group", name="web", allow=["tcp:22"]).apply()
    assert volume.is_unchanged()
    assert volume.state["vm"] == vm.state["id"]

    volume.apply(vm=None)
    group.apply(allow=None)

    assert run.api("GET", "/volumes/data")["vm"] is None
    assert run.api("GET", "/security-groups/web")["allow"] == []
    run.api("POST", "/volumes/data/actions/attach", {"vm": "holder"})
    assert volume.is_unchanged()


def test_drift_in_a_list_is_shown_and_repaired(run: Run) -> None:
    disks = [{"name": "root", "size_gib": 1, "limits": {"iops": 100}}]
    vm = new_vm(run, "limited", spec=SPEC | {"disks": disks}).apply()
    run.api("POST", "/vms/limited/disks/root/actions/limit", {"iops": 500})

    assert vm.refresh()["spec"]["disks"][0]["limits"]["iops"] == 500
    vm.apply()
    assert run.api("GET", "/vms/limited")["spec"]["disks"][0]["limits"]["iops"] == 100


def test_vm_left_stopped_by_an_interrupted_change_is_started(run: Run) -> None:
    vm = new_vm(run, "halfway").apply()
    run.api("PATCH", "/vms/halfway", {"labels": {"novacron.restart": "pending"}})
    run.api("POST", "/vms/halfway/actions/stop")

    assert not vm.is_unchanged()
    vm.apply()

    assert run.api("GET", "/vms/halfway")["status"]["phase"] == "Running"
    assert vm.is_unchanged()


def test_import_records_what_the_api_does_not_return(run: Run) -> None:
    new_vm(run, "older", cloud_init=USER_DATA).apply()
    revision = run.api("GET", "/vms/older")["revision"]
    vm = new_vm(run, "older")
    vm.adopt("default/older")
    assert vm.is_unchanged()

    vm.apply(cloud_init=USER_DATA)

    assert "only recorded in the state" in run.warnings[0]
    assert run.api("GET", "/vms/older")["revision"] == revision
    with pytest.raises(Failed, match="This would replace"):
        vm.plan(cloud_init={"user_data": "#cloud-config\n"})


def test_changed_password_is_set(run: Run) -> None:
    user = Instance(run, "user", name="ada", password="correct horse battery staple").apply()
    assert user.is_unchanged()

    user.apply(password="another long and good phrase")

    login = {"user": "ada", "password": "another long and good phrase"}
    assert run.api("POST", "/sessions", login)["access_token"]


def test_image_follows_an_update_also_if_its_build_is_deleted(
    run: Run, new_run: Callable[..., Run], monkeypatch: pytest.MonkeyPatch
) -> None:
    image = Instance(run, "image", name="debian", catalog="debian-13").apply()
    for is_deleted in (False, True):
        build = image.state["id"]
        # The publisher's file grows, so it has a new checksum.
        monkeypatch.setattr(simulated_publisher, "MIB", 2 * simulated_publisher.MIB)
        run.api("POST", "/images/debian/actions/update")
        if is_deleted:
            run.api("DELETE", f"/images/{build}")

        image.run = new_run()
        assert image.is_unchanged()
        assert build != image.state["id"] == run.api("GET", "/images/debian")["id"]


def test_relative_expiry_is_set_once_and_cancelled_by_its_removal(run: Run) -> None:
    vm = new_vm(run, "brief", expiry={"for_s": 3600}).apply()
    assert vm.is_unchanged()

    vm.apply(expiry=None)

    assert run.api("GET", "/vms/brief")["expiry"] is None
    assert vm.is_unchanged()


def with_image(name: object) -> dict:
    return STOPPED | {"disks": [{"name": "root", "size_gib": 10, "source": {"image": name}}]}


def owned_by(run: Run, tenant: str, **config: object) -> Instance:
    """Return a VM that is older than a rule of its tenant, which it violates."""
    run.api("POST", "/tenants", {"name": tenant})
    return new_vm(run, "old", tenant=tenant, spec=STOPPED, allow_replace=True, **config).apply()


def require_owner(run: Run, tenant: str) -> None:
    rule = {"name": tenant, "expression": "'owner' in vm.labels", "message": "Name an owner"}
    run.api("POST", "/admission-rules", rule | {"of_tenant": tenant, "mode": "deny"})


def test_misspelled_reference_fails_the_plan_of_a_creation_and_a_replacement(run: Run) -> None:
    vm = new_vm(run, "spelled", spec=STOPPED, allow_replace=True).apply()

    with pytest.raises(Failed, match=r"^spec: Cannot replace .* no image 'debain'"):
        vm.plan(spec=with_image("debain"), cloud_init=USER_DATA)
    with pytest.raises(Failed, match=r"^spec: Cannot create .* no image 'debain'"):
        new_vm(run, "new", spec=with_image("debain"), cloud_init=UNKNOWN).plan()
    with pytest.raises(Failed, match=r"^vm: Cannot create .* no vm 'speled'"):
        Instance(run, "volume", name="data", size_gib=1, vm="speled").plan()


def test_object_that_another_provider_block_creates_first_is_no_error(new_run: Callable) -> None:
    vm = new_vm(new_run(), "early", spec=STOPPED, allow_replace=True).apply()
    Instance(new_run(), "image", name="later", catalog="debian-13").plan()

    vm.plan(spec=with_image("later"), cloud_init=USER_DATA)

    assert "before its replacement is fully tested" in vm.run.warnings[-1]


def test_rule_fails_the_plan_also_beside_a_new_or_unknown_object(run: Run) -> None:
    run.api("POST", "/flavors", {"name": "first", "vcpus": 1, "memory_mib": 64})
    vm = owned_by(run, "ruled", flavor="first")
    require_owner(run, "ruled")
    Instance(run, "flavor", name="second", vcpus=1, memory_mib=64).plan()

    for flavor in ("first", "second", UNKNOWN):
        with pytest.raises(Failed, match=r"Cannot replace the vm old: .*Name an owner"):
            vm.plan(cloud_init=USER_DATA, flavor=flavor)
    for name in ("new", "old"):  # The same run may destroy the VM of that name.
        with pytest.raises(Failed, match=r"Cannot create the vm: .*Name an owner"):
            new_vm(run, name, tenant="ruled").plan()
    vm.plan(labels={"owner": UNKNOWN})
    assert vm.replacing


def test_saved_plan_destroys_nothing_if_its_replacement_is_refused_by_now(run: Run) -> None:
    vm = owned_by(run, "saved")
    vm.plan(cloud_init=USER_DATA)
    require_owner(run, "saved")

    with pytest.raises(Failed, match=r"Name an owner.*Nothing has been destroyed"):
        vm.destroy_as_planned()

    assert run.api("GET", "/vms/old", tenant="saved")["id"] == vm.state["id"]
    vm.destroy()


def test_network_in_use_changes_its_dns_but_is_not_replaced(run: Run) -> None:
    settings = {"name": "office", "bridge": "br0", "subnet": "10.9.0.0/24"}
    network = Instance(run, "network", dns=["10.9.0.2"], **settings).apply()
    vm = new_vm(run, "user", spec=STOPPED | {"nics": [{"network": "office"}]}).apply()

    network.apply(dns=["10.9.0.53"])
    assert run.api("GET", "/networks/office")["dns"] == ["10.9.0.53"]
    with pytest.raises(Failed, match=r"^dns: Cannot change .* not an IP address"):
        network.plan(dns=["10.9"])
    with pytest.raises(Failed, match=r"in use: network 'office' is used by VM user"):
        network.plan(dns=["10.9.0.53"], guarded=False)
    network.plan(allow_replace=True)
    with pytest.raises(Failed, match="The vm user goes on using it"):
        vm.plan()


def test_snapshots_stay_unless_the_plan_of_their_volume_destroys_the_vm(new_run: Callable) -> None:
    first = new_run()
    vm = new_vm(first, "wiki").apply()
    volume = Instance(first, "volume", name="pages", size_gib=1, vm="wiki").apply()
    first.api("POST", "/vms/wiki/snapshots", {"name": "nightly"})
    vm.config = volume.config = None
    vm.plan()  # This plan is abandoned.

    volume.run = new_run()
    with pytest.raises(Failed, match="delete the snapshot first"):
        volume.destroy()

    assert "nightly" in volume.run.warnings[0]
    assert first.api("GET", "/vms/wiki/snapshots")["items"]


def test_replacement_of_a_vm_names_the_volume_that_loses_it(run: Run) -> None:
    vm = new_vm(run, "mail", spec=STOPPED, allow_replace=True).apply()
    Instance(run, "volume", name="spool", size_gib=1, vm="mail").apply()

    vm.plan(cloud_init=USER_DATA)

    assert "These lose their VM: volume spool." in run.warnings[-1]


def test_volume_that_names_an_id_follows_a_replacement_of_the_same_name(run: Run) -> None:
    vm = new_vm(run, "news", spec=STOPPED, allow_replace=True).apply()
    volume = Instance(run, "volume", name="articles", size_gib=1, vm=vm.state["id"]).apply()
    vm.plan(cloud_init=USER_DATA)
    volume.plan(vm=UNKNOWN)

    vm.destroy_as_planned()
    new_id = new_vm(run, "news", spec=STOPPED, cloud_init=USER_DATA).apply().state["id"]
    volume.config |= {"vm": new_id}
    volume.apply_saved_plan()

    assert run.api("GET", "/volumes/articles")["vm"] == new_id
    assert volume.is_unchanged()


@pytest.mark.parametrize("is_known", [True, False])
def test_replacement_that_is_created_first_is_not_in_its_own_way(run: Run, is_known: bool) -> None:
    blue, green, subnet = ("blue", "green", "10.8.0") if is_known else ("day", "night", "10.7.0")
    run.api("POST", "/networks", {"name": blue, "bridge": "br0", "subnet": f"{subnet}.0/24"})
    old, new = (STOPPED | {"nics": [{"network": blue, "address": f"{subnet}.{n}"}]} for n in (5, 6))
    vm = new_vm(run, blue, spec=old, allow_replace=True).apply()
    vm.plan(name=green if is_known else UNKNOWN, spec=new, cloud_init=USER_DATA)

    new_vm(run, green, spec=new, cloud_init=USER_DATA).apply()
    vm.destroy_as_planned()

    assert vm.state is None


def test_saved_plan_destroys_nothing_if_the_new_name_has_been_taken(run: Run) -> None:
    vm = new_vm(run, "renamed", spec=STOPPED, allow_replace=True).apply()
    vm.plan(name="wanted", cloud_init=USER_DATA)
    run.api("POST", "/vms", {"name": "wanted", "spec": STOPPED})

    with pytest.raises(Failed, match=r"name_taken.*Nothing has been destroyed"):
        vm.destroy_as_planned()


def test_rule_that_the_run_changes_first_stops_only_a_replacement(run: Run) -> None:
    vm = owned_by(run, "relaxed")
    fields = {"expression": "'owner' in vm.labels", "message": "Name an owner", "mode": "deny"}
    rule = Instance(run, "admission_rule", name="relaxed", of_tenant="relaxed", **fields).apply()
    rule.plan(mode="warn")

    new_vm(run, "new", tenant="relaxed").plan()

    assert "Name an owner" in run.warnings[-1]
    with pytest.raises(Failed, match=r"Cannot replace the vm old: .*Name an owner"):
        vm.plan(cloud_init=USER_DATA)


def test_snapshots_stay_while_the_replacement_of_their_vm_may_be_refused(new_run: Callable) -> None:
    run = new_run()
    vm = new_vm(run, "blog", allow_replace=True).apply()
    volume = Instance(run, "volume", name="posts", size_gib=1, vm="blog").apply()
    volume.config = None
    vm.plan(cloud_init=USER_DATA)
    volume.plan()
    run.api("POST", "/vms/blog/snapshots", {"name": "nightly"})

    with pytest.raises(Failed, match="delete the snapshot first"):
        volume.destroy_as_planned()
    assert run.api("GET", "/vms/blog/snapshots")["items"]

    for first, second in ((vm, volume), (volume, vm)):
        vm.run = volume.run = new_run()
        first.plan()
        with pytest.raises(Failed, match="Cannot replace the vm blog and destroy its volume"):
            second.plan()
