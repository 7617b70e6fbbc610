"""Tests the commands for security groups, routers, floating IPs and balancers on the real API."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from controlplane.features.ovn.commands import NoteOvnNode
from shared.model import DEFAULT_TENANT, Vm
from shared.parts.ovn import OvnFacts, UplinkFacts
from tests.worlds.cli.fake_api import served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi

__all__ = ["cell"]

RANGE = "--subnet 192.0.2.0/24 --first 192.0.2.100 --last 192.0.2.199"
SMALL = "--vcpus 1 --memory 256 --kernel tiny-kernel"


@pytest.fixture
def admin(cell, tmp_path):
    """n1 and n2 have the uplink of public; web-1 runs in app, behind the router edge."""
    directory, api = cell.root / "replicas" / "r1", RealApi()
    uplinks = (UplinkFacts(name="wan", bridge="br0", mtu=1500),)
    ovn = OvnFacts(release="23.03.1", address="10.0.0.1", mtu=1442, uplinks=uplinks)
    nodes = [api.world.join(name, ovn=ovn) for name in ("n1", "n2")]
    with served(api, directory / "controlplane.crt", directory / "controlplane.key"):
        person = Person(api, cell, tmp_path / "admin")
        person.environ["NOVACRON_TOKEN"] = api.world.token
        person.does(f"network create public --uplink wan --vlan 20 {RANGE}")
        person.does("router create edge --outside public")
        person.does("network create app --router edge --subnet 10.1.0.0/24")
        person.does(f"vm create web-1 {SMALL} --nic app --label app=web --no-wait")
        api.world.run(api.world.state.named(Vm, "web-1", DEFAULT_TENANT).id, nodes[0])
        yield person
    api.loop.close()


def test_new_trunk_names_the_networks_in_its_vlans_and_its_tenant(admin):
    created = admin.does("network create fw --bridge br0 --trunk 20,30-39 --unguarded")
    assert created == "fw created: bridge br0, trunk 20,30-39; reaches public\n"
    assert "novacron tenant share network fw --with" in admin.stderr


def test_closed_ports_are_reported_until_a_group_opens_them(admin):
    assert admin.does("floating-ip create public --vm web-1") == (
        "192.0.2.101 created: leads to web-1 (10.1.0.3); inbound only ping\n"
    )
    assert "to open one: novacron security-group set default --allow tcp:22" in admin.stderr
    assert "app: no port is open" in admin.does("vm show web-1")

    admin.does("security-group create web --allow tcp:80,443@10.0.0.0/8 --allow-out none")
    admin.does("vm nic set web-1 app --group web")

    assert "cut off: ping to web-1; floating IP 192.0.2.101\n" in admin.stderr
    assert "outbound nothing" in admin.stdout
    row = admin.does("vm nic ls web-1").splitlines()[1].split()
    assert row[4:] == ["192.0.2.101", "web", "tcp:80@10.0.0.0/8,", "tcp:443@10.0.0.0/8"]
    assert "no port" not in admin.does("vm show web-1") + admin.does("floating-ip show 192.0.2.101")

    admin.does("vm nic set web-1 app --unfiltered")
    assert "everything (unfiltered)" in admin.does("floating-ip ls")
    assert "leads to no VM" in admin.does("floating-ip set 192.0.2.101 --no-vm")
    admin.does("floating-ip rm 192.0.2.101")


def test_balancer_names_blocked_backends_and_a_dry_run_names_the_balancer(admin):
    admin.does("floating-ip create public")
    admin.does("load-balancer create web --on 192.0.2.101 --port 443 --to app=web --check 5s")
    assert "0 of 1 backends serve" in admin.stdout
    opening = admin.stderr.partition("to open it: novacron ")[2]

    admin.does(opening)

    assert "1 of 1" in admin.does("load-balancer ls")
    plan = admin.does("security-group set default --revoke tcp:443 --dry-run")
    assert "Would cut off: tcp:443 to web-1; load balancer web\n" in plan
    assert "web-1 (10.1.0.3): running, no check result\n" in admin.does("load-balancer show web")
    changed = json.loads(admin.does("load-balancer set web --check off --to app=wep -o json"))
    assert changed["check_s"] == 0
    assert "did you mean app=web?" in admin.stderr


def test_revocation_warns_of_connections_and_rules_that_stay(admin):
    world = admin.api.world
    vm = world.state.named(Vm, "web-1", DEFAULT_TENANT)
    status = replace(vm.status, attempt=replace(vm.status.attempt, arrived=True))
    world.state.put(replace(vm, status=status), world.state.revision)
    world.apply(NoteOvnNode(node_id=vm.status.node, is_behind=True))
    admin.does("security-group set default --allow tcp:80")

    for option in ("--dry-run", ""):
        admin.does(f"security-group set default --revoke tcp:80 {option}")
        assert "the previous rules stay in force for web-1 until" in admin.stderr
        assert "open TCP connections of web-1 may survive: close them" in admin.stderr


def test_rules_are_added_unless_replaced_and_errors_name_the_options(admin):
    admin.does("security-group create web --allow tcp:80")
    assert "inbound tcp:80, udp:53; outbound" in admin.does("security-group set web --allow udp:53")
    assert admin.does("security-group set web --replace --allow none") == (
        "web changed: inbound nothing; outbound everything\n"
    )

    errors = admin.fails(1, "security-group set web --allow tcp:22,0 --revoke-out http")

    assert "  --allow tcp:0: ports must be from 1" in errors
    assert "  --revoke-out http: must begin with tcp" in errors
    assert "--replace --allow" in admin.fails(2, "security-group set web --allow none")
    assert "exactly one of" in admin.fails(2, "vm nic set web-1 app")
    assert "--group wbe: there is no" in admin.fails(1, "vm nic set web-1 app --group wbe")


def test_groups_apply_to_the_nics_of_a_template(admin):
    admin.does("security-group create web")
    admin.does(f"template create small {SMALL} --nic app")

    assert "app (group web)" in admin.does("vm create a --template small --group web --dry-run")
    assert "correct --group" in admin.fails(1, "vm create a --template small --group db")
    assert "add --nic" in admin.fails(2, f"vm create a {SMALL} --group web")


def test_vm_is_unfiltered_only_on_request_and_says_so(admin):
    admin.does("security-group create web")
    admin.does(f"template create small {SMALL} --nic app --group web")
    create = "vm create a --template small --nic app"

    assert "app (group web)" in admin.does(f"{create} --dry-run")
    assert "mutually exclusive" in admin.fails(2, f"{create} --group web --unfiltered")
    admin.does(f"{create} --unfiltered --no-wait")
    assert "none (unfiltered)" in admin.does("vm show a")


def test_closed_subnets_are_set_shown_and_removed(admin):
    assert "closed: 10.0.8.0/24" in admin.does("network set public --closed 10.0.8.0/24")
    assert "10.0.8.0/24" in admin.does("network show public")
    assert "closed" not in admin.does("network set public --no-closed")


def test_only_a_network_that_passes_all_tags_can_drop_them(admin):
    assert "does not pass all VLAN tags" in admin.fails(1, "network set public --drop-tags")


def test_dns_servers_of_a_network_change_with_or_without_its_router(admin):
    def settings():
        seen = json.loads(admin.does("network show app -o json"))
        return seen["dns"], seen["router"]

    admin.does("network set app --dns 9.9.9.9")
    assert settings() == (["9.9.9.9"], "edge")
    assert "--dns ::1: is not an IPv4" in admin.fails(1, "network set app --dns ::1")
    assert "no guests" in admin.fails(1, "network set public --dns 9.9.9.9")
    admin.does("network set app --no-dns --no-router")
    assert settings() == ([], None)


def test_routers_and_their_networks_are_shown_and_changed(admin):
    networks = admin.does("network ls")
    assert "outside, uplink wan, VLAN 20" in networks
    assert "overlay, router edge" in networks

    admin.does("router set edge --gateway n2")

    assert "n2 (active), n1" in admin.does("router show edge")
    assert "edge" in admin.does("node drain n2 --dry-run")
    assert "mutually exclusive" in admin.fails(2, "router set edge --outside public --no-outside")
    assert admin.does("router set edge --no-outside") == "edge changed: no outside network\n"
    assert "router" not in admin.does("network set app --no-router")
    assert "floating_ips" in admin.does("tenant quota default --set floating-ips=3")
    assert "public" in admin.does("__complete", "novacron floating-ip create p")
