"""Services of type LoadBalancer get an address, and leave nothing behind."""

import itertools

import pytest
from msgspec.structs import replace

from controlplane.cli.kubernetes.services import RANGES_ANNOTATION
from tests.worlds.kubernetes.site import SETTINGS

pytestmark = pytest.mark.etcd


@pytest.fixture(autouse=True)
def backend(site):
    site.vm("w1")
    site.controller = site.new_controller(kinds=("Service",))


def balancers(site):
    found = site.all("load-balancer")
    return sorted((b["floating_ip"], b["protocol"], b["port"], b["target_port"]) for b in found)


def node_ports(site, name="web"):
    return [port["nodePort"] for port in site.get("Service", name)["spec"]["ports"]]


def is_empty(site):
    return (balancers(site), site.all("floating-ip"), site.rules()) == ([], [], ["tcp:22"])


def test_service_gets_an_address_follows_its_spec_and_is_removed(site):
    site.service("web", "tcp:53", "udp:53")
    site.until_ready("Service", "web")
    address, (tcp, udp) = site.address("web"), node_ports(site)
    assert address in site.server.kubectl("get", "service", "web", "-n", "apps")
    assert balancers(site) == [(address, "tcp", 53, tcp), (address, "udp", 53, udp)]
    assert site.rules() == sorted(["tcp:22", f"tcp:{tcp}", f"udp:{udp}"])
    site.assert_settled()

    ports = [{"name": "p0", "port": 53, "nodePort": 30053}]
    ranges = [" 10.0.0.7/8", "192.0.2.9/32", "2001:db8::/32"]
    site.edit("Service", "web", ports=ports, loadBalancerSourceRanges=ranges)
    site.controller.run_pass()
    assert balancers(site) == [(address, "tcp", 53, 30053)]
    assert [rule.removesuffix("/32") for rule in site.rules()] == [
        "tcp:22",
        "tcp:30053@10.0.0.0/8",
        "tcp:30053@192.0.2.9",
    ]
    site.until_ready("Service", "web")
    site.assert_settled()

    site.delete("Service", "web")
    site.until_gone("Service", "web")
    assert is_empty(site)


def test_address_waits_for_a_backend_and_then_stays(site):
    site.do("POST", "/vms/w1/actions/stop")
    site.service("web", "tcp:80")
    assert "not_running" in site.until_reason("Service", "web", "NoBackend").replace(" ", "_")
    assert site.address("web") is None
    site.do("POST", "/vms/w1/actions/start")
    site.until_ready("Service", "web")
    site.do("POST", "/vms/w1/actions/stop")
    site.until_reason("Service", "web", "NoBackend")
    assert site.address("web")


def test_backend_label_narrows_existing_load_balancers(site):
    site.vm("w2", labels={"kubernetes": "prod", "role": "ingress"})
    site.service("web", "udp:53")
    site.until_ready("Service", "web")
    site.new_controller(settings=replace(SETTINGS, backend_labels={"role": "ingress"})).run_pass()
    assert [backend["vm_name"] for backend in site.all("load-balancer")[0]["backends"]] == ["w2"]


def test_source_ranges_never_open_more_than_they_say(site):
    site.service("v6", "udp:53", loadBalancerSourceRanges=["2001:db8::/32"])
    site.service("web", "udp:53", metadata={"annotations": {RANGES_ANNOTATION: "10.0.0.0/8"}})
    site.until_ready("Service", "web")
    assert site.rules() == ["tcp:22", f"udp:{node_ports(site)[0]}@10.0.0.0/8"]
    assert "blocked" in site.ready("Service", "v6")["message"]

    site.send("PATCH", "/security-groups/kubernetes-prod", {"add": ["udp:30000-32767"]})
    assert "another rule opens" in site.until_reason("Service", "web", "SourceRangesNotEnforced")


@pytest.mark.parametrize("obstacle", ["a bad address", "a full group"])
def test_port_closes_to_removed_sources_whatever_else_is_refused(site, obstacle):
    site.service("web", "udp:53")
    site.until_ready("Service", "web")
    ranges = {"loadBalancerSourceRanges": ["10.1.0.0/24", "10.3.0.0/24"]}
    if obstacle == "a full group":
        others = [f"tcp:{port}" for port in range(100, 197)]
        site.send("PATCH", "/security-groups/kubernetes-prod", {"add": others})
    else:
        ranges["loadBalancerIP"] = "198.18.3.250"
    site.edit("Service", "web", **ranges)
    site.controller.run_pass()
    assert site.ready("Service", "web")["status"] == "False"
    assert f"udp:{node_ports(site)[0]}" not in site.rules()


def test_late_rule_of_a_frozen_controller_is_taken_back(site):
    def frozen_before_the_rule(method, path, **options):
        if method == "PATCH" and options["body"].get("add"):
            site.delete("Service", "web")
            site.until_gone("Service", "web")
        return request(method, path, **options)

    site.service("web", "udp:53")
    late = site.new_controller(kinds=("Service",))
    request, late.transport.request = late.transport.request, frozen_before_the_rule
    late.run_pass()
    assert site.get("Service", "web") is None
    assert is_empty(site)


def test_successor_gets_the_address_and_no_rule_outlives_its_balancer(site):
    site.service("old", "udp:53")
    site.until_ready("Service", "old")
    site.service("web", "udp:53", loadBalancerIP=(address := site.address("old")))
    site.until_reason("Service", "web", "AddressInUse")
    site.send("DELETE", f"/load-balancers/{site.names('load-balancer')[0]}")
    site.delete("Service", "old")
    site.until_gone("Service", "old")
    site.until_ready("Service", "web")
    assert (site.address("web"), site.rules()) == (
        address,
        ["tcp:22", f"udp:{node_ports(site)[0]}"],
    )


def test_address_of_the_tenant_is_shared_and_never_released(site):
    own = site.send("POST", "/floating-ips", {"network": "public"})["address"]
    site.service("web", "udp:80")
    site.service("dns", "udp:53", loadBalancerIP=own)
    site.service("twin", "udp:53", loadBalancerIP="198.18.3.250")
    site.until_ready("Service", "web")
    assert "floating-ip create" in site.until_reason("Service", "twin", "AddressNotFound")
    site.edit("Service", "twin", loadBalancerIP=own)
    site.until_reason("Service", "twin", "AddressInUse")

    site.edit("Service", "web", loadBalancerIP=own)
    site.controller.until(lambda: site.address("web") == own)
    assert site.names("floating-ip") == [own]

    for name in ("twin", "web", "dns"):
        site.delete("Service", name)
        site.until_gone("Service", name)
    assert (site.names("floating-ip"), balancers(site)) == ([own], [])


def test_pinned_address_outlives_its_service(site):
    site.service("web", "udp:80")
    site.until_ready("Service", "web")
    site.edit("Service", "web", loadBalancerIP=(address := site.address("web")))
    site.delete("Service", "web")
    site.until_gone("Service", "web")
    assert site.names("floating-ip") == [address]


def test_change_of_type_while_no_controller_runs_and_back(site):
    site.service("web", "udp:80")
    for _ in range(2):
        site.edit("Service", "web", type="LoadBalancer")
        site.until_ready("Service", "web")
        site.edit("Service", "web", type="ClusterIP")
        site.controller = site.new_controller()
        site.assert_settled()
        service = site.get("Service", "web")
        assert is_empty(site)
        assert ("finalizers" in service["metadata"], service["status"].get("conditions")) == (
            False,
            None,
        )


def test_copied_and_replaced_services_keep_their_addresses_apart(site):
    site.service("web", "udp:80")
    site.until_ready("Service", "web")
    address, copy = site.address("web"), site.get("Service", "web")
    spec = {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "UDP"}]}
    site.create("Service", "copy", spec, status=copy["status"])
    site.patch("Service", "web", {"metadata": {"finalizers": None, "annotations": None}})
    site.until_ready("Service", "copy")
    assert site.address("copy") != site.address("web") == address
    for name in ("copy", "web"):
        site.delete("Service", name)
        site.until_gone("Service", name)
    assert is_empty(site)


def test_what_somebody_has_deleted_is_made_again(site):
    site.service("web", "udp:80")
    site.until_ready("Service", "web")
    site.send("DELETE", f"/load-balancers/{site.names('load-balancer')[0]}")
    site.send("DELETE", f"/floating-ips/{site.address('web')}")
    site.controller.until(lambda: balancers(site))
    site.until_ready("Service", "web")
    assert site.names("floating-ip") == [site.address("web")]


def test_others_load_balancers_and_services_are_left_alone(site):
    own = site.send("POST", "/floating-ips", {"network": "public"})["address"]
    name = "k8s-00000000-1111-2222-3333-444444444444-tcp-80"
    body = {"name": name, "floating_ip": own, "port": 80, "selector": {"kubernetes": "prod"}}
    site.send("POST", "/load-balancers", body)
    site.service("metal", "tcp:80", loadBalancerClass="example.net/other")
    site.service("inner", "tcp:80", type="NodePort")
    site.controller.run_pass()
    assert site.controller.writes == []


def test_bad_services_say_why_change_nothing_and_delay_no_other(site):
    sctp = [{"name": "a", "port": 9, "protocol": "SCTP"}, {"name": "b", "port": 80}]
    site.service("bad", ports=sctp, ipFamilies=["IPv6"], allocateLoadBalancerNodePorts=False)
    site.service("web", "udp:80")
    site.until_ready("Service", "web")
    message = site.ready("Service", "bad")["message"]
    assert all(word in message for word in ("no IPv6", "has SCTP", "no node port"))
    assert site.events("bad") == {"Unsupported": message}
    assert len(site.all("floating-ip")) == 1

    site.send("PATCH", f"/tenants/{site.tenant}", {"quota": {"floating_ips": 1}})
    site.service("late", "udp:80")
    assert "floating" in site.until_reason("Service", "late", "QuotaExceeded")
    site.delete("Service", "web")
    site.until_ready("Service", "late")


def test_service_that_never_got_a_load_balancer_leaves_nothing(site):
    site.do("DELETE", "/vms/w1?purge=true")
    site.send("DELETE", "/networks/nodes")
    site.send("DELETE", "/routers/edge")
    site.service("web", "tcp:80")
    site.controller.run_pass()
    assert "router" in site.ready("Service", "web")["message"]
    site.delete("Service", "web")
    site.until_gone("Service", "web")
    assert is_empty(site)


@pytest.mark.parametrize("then", ["continues", "is deleted"])
def test_controller_killed_after_each_write_of_a_creation(site, then):
    for writes in itertools.count(1):
        site.service("web", "udp:53", "udp:54")
        dying = site.new_controller(writes_max=writes, kinds=("Service",))
        dying.until(lambda: site.address("web"))
        if then == "continues":
            site.until_ready("Service", "web")
            assert site.names("floating-ip") == [site.address("web")]
            assert (len(balancers(site)), len(site.rules())) == (2, 3)
        site.delete("Service", "web")
        site.until_gone("Service", "web")
        assert is_empty(site), dying.writes
        if not dying.is_dead:
            break
    assert writes > 8


@pytest.mark.parametrize("change", ["delete", "move"])
def test_controller_killed_after_each_write_of_a_change(site, change):
    for writes in itertools.count(1):
        site.service("web", "udp:53", "udp:54")
        site.until_ready("Service", "web")
        if change == "move":
            ports = [{"name": "p0", "port": 53, "protocol": "UDP", "nodePort": 30053}]
            site.edit("Service", "web", ports=ports)
        else:
            site.delete("Service", "web")
        dying = site.new_controller(writes_max=writes, kinds=("Service",))
        dying.run_pass()
        if change == "move":
            site.assert_settled()
            assert site.rules() == ["tcp:22", "udp:30053"], dying.writes
            site.delete("Service", "web")
        site.until_gone("Service", "web")
        assert is_empty(site), dying.writes
        if not dying.is_dead:
            break
    assert writes > 5
