"""No object is created twice, and none leaves the state unless it was deleted."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from controlplane.cli.terraform.cluster import Private
from controlplane.cli.terraform.values import UNKNOWN
from sdk import retries
from sdk.errors import OutcomeUnknown, Unreachable
from tests.worlds.cli.terraform import SPEC, Failed, Instance, Run, new_vm

NewRun = Callable[..., Run]
# No node has this label, so the creation waits.
UNPLACEABLE = SPEC | {"placement": {"node_labels": {"rack": "none"}}}


@pytest.fixture(scope="module")
def public(login: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> str:
    run = Run(login | {"HOME": str(tmp_path_factory.mktemp("home"))})
    addresses = {"subnet": "192.0.2.0/24", "first": "192.0.2.10", "last": "192.0.2.50"}
    body = {"name": "public", "uplink": "wan", "gateway": "192.0.2.1", **addresses}
    run.api("POST", "/networks", body)
    run.provider.cluster.transport.close()
    return "public"


def after_creation(run: Run, fault: Callable[[], None]) -> None:
    """Call ``fault`` after the API has carried out each POST of a run, except dry runs."""
    transport = run.provider.cluster.transport
    request = transport.request

    def send(method, path, **options):
        response = request(method, path, **options)
        if method == "POST" and not options.get("query"):
            fault()
        return response

    transport.request = send


def lose_response() -> None:
    raise OutcomeUnknown("the connection was lost")


def count(run: Run, collection: str) -> int:
    return len(run.api("GET", collection)["items"])


def test_lost_response_is_fetched_again_by_one_of_two_equal_resources(
    new_run: NewRun, public: str
) -> None:
    first, second = new_run(), new_run()
    before = count(second, "/floating-ips")
    after_creation(first, lose_response)
    lost = Instance(first, "floating_ip", network=public)
    with pytest.raises(Failed, match="may or may not"):
        lost.apply()
    assert lost.state is None

    twins = [Instance(second, "floating_ip", network=public).apply() for _ in range(2)]

    assert twins[0].state["id"] != twins[1].state["id"]
    assert count(second, "/floating-ips") == before + 2


def test_killed_run_is_continued_only_in_its_workspace(new_run: NewRun) -> None:
    unsaved = new_vm(new_run(), "killed").apply()

    with pytest.raises(Failed, match=r"^name: .*import it"):
        new_vm(new_run(workspace="other"), "killed").apply()
    assert new_vm(new_run(), "killed").apply().state["id"] == unsaved.state["id"]


@pytest.mark.parametrize("end", ["in order", "killed after saving", "response lost"])
def test_object_in_the_state_is_not_given_to_another_resource(
    new_run: NewRun, public: str, end: str
) -> None:
    first, second = new_run(), new_run()
    address = Instance(first, "floating_ip", network=public)
    if end == "response lost":
        after_creation(first, lose_response)
        with pytest.raises(Failed):
            address.apply()
        address.run = second
        address.adopt(second.api("GET", "/floating-ips")["items"][-1]["address"])
    elif end == "in order":
        address.apply()
        first.provider.journal.close()
    else:
        address.apply().run = second
        address.refresh()

    other = Instance(second, "floating_ip", network=public).apply()

    assert other.state["id"] != address.state["id"]


@pytest.mark.parametrize("kind", ["vm", "volume"])
def test_unsaved_object_that_was_deleted_is_created_again(new_run: NewRun, kind: str) -> None:
    config = {"name": "again"} | ({"spec": SPEC} if kind == "vm" else {"size_gib": 1})
    unsaved = Instance(new_run(), kind, **config).apply()
    unsaved.run.api("DELETE", f"/{kind}s/again")

    assert Instance(new_run(), kind, **config).apply().state["id"] != unsaved.state["id"]


@pytest.mark.parametrize("cause", ["timeout", "stop", "outage"])
def test_unfinished_creation_is_a_warning_and_is_awaited_later(new_run: NewRun, cause: str) -> None:
    run = new_run()
    vm = new_vm(
        run, cause, spec=UNPLACEABLE, timeouts={"create": "0.1s" if cause == "timeout" else "1m"}
    )

    def unreachable(*_, **__):
        raise Unreachable("no replica responds")

    if cause == "stop":
        after_creation(run, run.provider.stopping.set)
    elif cause == "outage":
        transport = run.provider.cluster.transport
        transport.wait = unreachable
        after_creation(run, lambda: setattr(transport, "request", unreachable))
    vm.apply()
    assert "is not ready yet" in run.warnings[0]
    created = vm.state["id"]

    vm.run = new_run()
    assert vm.plan()["pending_operation"] == UNKNOWN
    vm.apply(spec=SPEC | {"placement": {"node_labels": {}}})
    vm.run.provider.cluster.transport.wait(vm.state["pending_operation"])
    assert vm.is_unchanged()
    assert (vm.state["id"], vm.state["pending_operation"]) == (created, None)


def test_failed_creation_of_a_volume_is_not_tainted_and_can_be_continued(new_run: NewRun) -> None:
    volume = Instance(new_run(), "volume", name="orphan", size_gib=1, vm="missing")
    new_vm(volume.run, "missing").plan()  # Its creation then fails.
    with pytest.raises(Failed, match="is not in the state"):
        volume.apply()
    assert volume.state is None

    volume.run.provider.journal.close()
    volume.run = new_run()
    volume.apply(vm=new_vm(volume.run, "present").apply().state["name"])

    assert volume.run.api("GET", "/volumes/orphan")["vm_name"] == "present"


def test_deletion_elsewhere_is_noticed_and_spares_a_namesake(run: Run) -> None:
    volume = Instance(run, "volume", name="reused", size_gib=1).apply()
    run.api("DELETE", "/volumes/reused")
    run.api("POST", "/volumes", {"name": "reused", "size_gib": 1})

    volume.config = None
    run.check(run.provider.apply(volume._request()))

    assert volume.refresh() is None
    assert run.api("GET", "/volumes/reused")


def token_in_own_tenant(run: Run, tenant: str) -> str:
    Instance(run, "tenant", name=tenant).apply()
    roles = [{"role": "operator", "tenant": tenant}]
    Instance(run, "service_account", name=tenant, tenant=tenant, roles=roles).apply()
    key = Instance(run, "api_key", name="key", tenant=tenant, service_account=tenant).apply()
    return key.refresh()["token"]


def test_resource_stays_in_its_tenant_when_the_providers_changes(new_run: NewRun) -> None:
    token = token_in_own_tenant(new_run(), "shop")
    volume = Instance(new_run(token=token), "volume", name="own", size_gib=1).apply()

    volume.run = new_run(tenant="default")

    assert volume.is_unchanged()
    assert volume.state["tenant"] == "shop"


def test_object_hidden_from_the_login_stays_in_the_state(new_run: NewRun) -> None:
    admin = new_run()
    stranger = new_run(token=token_in_own_tenant(admin, "stranger"))
    Instance(admin, "service_account", name="other", tenant="stranger").apply()
    hidden = [
        Instance(admin, "volume", name="hidden", size_gib=1),
        Instance(admin, "placement_rule", name="hidden", expression="true", message="never"),
        Instance(admin, "api_key", name="hidden", tenant="stranger", service_account="other"),
    ]
    for instance in hidden:
        state = instance.apply().state
        instance.run = stranger

        with pytest.raises(Failed, match="Cannot read"):
            instance.refresh()
        assert instance.state == state


def test_cluster_wide_object_outlives_the_providers_tenant(new_run: NewRun) -> None:
    admin = new_run()
    tenant = Instance(admin, "tenant", name="brief").apply()
    flavor = Instance(
        new_run(tenant="brief"), "flavor", name="wide", vcpus=1, memory_mib=64
    ).apply()
    volume = Instance(admin, "volume", name="within", size_gib=1, tenant="brief").apply()
    admin.api("DELETE", f"/volumes/{volume.state['id']}", tenant="brief")
    tenant.destroy()

    flavor.run = admin

    assert flavor.is_unchanged()
    assert volume.refresh() is None


@pytest.mark.parametrize(
    ("name", "change", "error"),
    [
        ("cluster", {"cluster": "000000"}, "is in the cluster 000000"),
        ("lagging", {"revision": "1.999999.999999"}, "Cannot read"),
    ],
)
def test_404_of_another_cluster_or_a_lagging_replica_proves_nothing(
    run: Run, name: str, change: dict, error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = Instance(run, "volume", name=name, size_gib=1).apply()
    run.api("DELETE", f"/volumes/{name}")
    volume.private = replace(Private.decode(volume.private), **change).encode()
    monkeypatch.setattr(retries, "is_temporary", lambda _: False)

    with pytest.raises(Failed, match=error):
        volume.refresh()
    assert volume.state is not None


def test_unknown_settings_do_not_fall_back_to_the_environment(new_run: NewRun) -> None:
    vm = new_vm(new_run(endpoints=UNKNOWN), "elsewhere")

    assert vm.plan()["id"] == UNKNOWN
    with pytest.raises(Failed, match="not known before the apply"):
        vm.apply()


def test_context_is_not_overridden_by_the_environment(new_run: NewRun) -> None:
    with pytest.raises(Failed, match="there is no saved login 'staging'"):
        new_run(context="staging")


def test_floating_ip_is_detached_before_its_deletion(run: Run, public: str) -> None:
    Instance(run, "router", name="edge", outside=public).apply()
    Instance(run, "network", name="in", overlay=True, subnet="10.1.0.0/24", router="edge").apply()
    new_vm(run, "reachable", spec=SPEC | {"nics": [{"network": "in"}]}).apply()
    address = Instance(run, "floating_ip", network=public, vm="reachable").apply()
    before = count(run, "/floating-ips")

    address.destroy()

    assert count(run, "/floating-ips") == before - 1
