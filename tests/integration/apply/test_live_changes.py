"""The command line and `novacron apply` change running VMs, and wait for their guests."""

from __future__ import annotations

import json

import pytest

from controlplane.commands.upgrade import REVIEW_LEVEL
from sdk.objects import KINDS, Effect, Inventory, hot_plug
from shared.parts.live.changes import MEMORY_BLOCK_MIB

VM = """
vm:
  - name: web
    spec:
      vcpus: 1
      memory_mib: 256
      max_vcpus: 4
      max_memory_mib: 1024
      boot: {kernel: tiny-kernel, cmdline: nova.agent}
      nics: [{network: lan}]
"""


@pytest.fixture
def web(team):
    team.write(VM)
    team.apply()
    return team


def run(team, line, status=0):
    return team.run(*line.split(), status=status)


def links(team):
    return [(nic["link"], nic["mbit_per_s"]) for nic in team.get("/vms/web/nics")["items"]]


def test_commands_wait_for_the_guest_and_show_the_result(web):
    assert "web: the guest uses all 2 vCPUs" in run(web, "vm set web --vcpus 2 --memory 512")
    run(web, "vm set web --cpu-limit 1.5 --start-delay 1m -o json")
    assert json.loads(web.stdout)["live_change"] is None
    assert "applies from its next start" in run(web, "vm set web --max-vcpus 8 --max-memory none")
    run(web, "vm nic set web lan --link down --mbit-per-s 100 --no-wait")
    run(web, f"op wait {web.stdout}")
    assert "would be: link up" in run(web, "vm nic set web lan --link up --dry-run")
    run(web, "vm nic add web lan --link down --dry-run")
    run(web, "vm nic rm web lan --dry-run")

    assert "Running, link down" in run(web, "vm ls")
    assert run(web, "vm nic ls web").split()[-2:] == ["down", "100"]
    shown = run(web, "vm show web")
    assert "8 vCPUs from the next start; until then 4 vCPUs, 1 GiB" in shown
    for text in ("1.5 CPUs", "wait up to 60 s", "link down, limited to 100 Mbit/s"):
        assert text in shown


def test_link_and_limit_leave_the_groups_of_a_nic(team):
    run(team, "network create inner --overlay")
    run(team, "security-group create web")
    size = "--vcpus 1 --memory 256 --kernel tiny-kernel"
    run(team, f"vm create web {size} --nic inner --group web --link down --stopped")
    assert links(team) == [("down", 0)]

    run(team, "vm nic set web inner --link up --mbit-per-s 5")

    assert links(team) == [("up", 5)]
    assert team.get("/vms/web/nics")["items"][0]["groups"] == ["web"]


def test_size_nics_and_limits_change_without_a_restart(web):
    web.edit("  vcpus: 1", "  vcpus: 2\n      cpu_limit: 0.5", "mib: 256", "mib: 512")
    web.edit("{network: lan}", "{network: lan, mbit_per_s: 10}, {network: lan, link: down}")

    web.apply()

    vm = web.get("/vms/web")
    assert [vm["spec"][name] for name in ("vcpus", "memory_mib", "cpu_limit")] == [2, 512, 0.5]
    assert (vm["live_change"], vm["status"]["generation"]) == (None, 1)
    assert links(web) == [("up", 10), ("down", 0)]
    web.assert_no_drift()


def test_link_that_an_operator_has_set_down_stays_so_unless_it_is_declared(web, monkeypatch):
    monkeypatch.setattr("agent.vm.live_changes.ASK_AGAIN_S", 0)  # The guest is still booting.
    run(web, "vm nic set web lan --link down")
    web.assert_no_drift()

    web.edit("network: lan", "network: lan, mbit_per_s: 10")
    web.apply()
    assert links(web) == [("down", 10)]
    web.edit("network: lan", 'network: lan, mac: "02:00:00:00:00:07"')
    web.apply()
    assert links(web) == [("down", 10)]

    web.edit("network: lan", "network: lan, link: up")
    web.apply()
    assert links(web) == [("up", 10)]


def test_nic_that_the_guest_keeps_fails_once_and_is_no_drift(team, monkeypatch):
    monkeypatch.setattr("agent.vm.live_changes.RELEASE_LIMIT_S", 0)
    team.write(VM.replace("nova.agent", "nova.keeps-nics"))
    team.apply()
    team.edit("[{network: lan}]", "[]")

    assert "has not released the NIC" in team.apply(status=9)

    team.assert_no_drift()
    assert "goes at the next stop" in run(team, "vm show web")
    assert "leaving" in run(team, "vm nic ls web")
    assert "nic_not_released" in run(team, "vm nic rm web lan", status=4)


def test_size_and_its_maximum_shrink_in_one_stop(web):
    web.edit("mib: 256", "mib: 128", "mib: 1024", "mib: 128", "  vcpus: 1", "  vcpus: 2")

    assert "add --stop web" in web.apply(status=4)
    web.apply("--stop", "web")

    assert web.get("/vms/web")["status"]["growth_limits"] == {"vcpus": 4, "memory_mib": 128}
    web.assert_no_drift()


def test_group_keeps_a_disconnected_member_and_creates_none(team):
    options = "--vcpus 1 --memory 256 --kernel tiny-kernel --nic lan --max-vcpus 2"
    run(team, f"template create web {options}")
    run(team, "vm-group create web --template web --count 1")
    team.until(lambda: "Running" in run(team, "vm ls"))

    run(team, "vm nic set web-1 lan --link down")

    assert team.get("/vm-groups/web")["members"][0]["kept"] == "disconnected"
    assert team.get("/vms/web-1")["spec"]["max_vcpus"] == 2
    team.write('{"spec": {"nics": [{"network": "lan", "link": "down"}]}}', "down.json")
    file = team.directory / "down.json"
    run(team, f"template create off {options.replace('--nic lan', f'--file {file}')}")
    assert "must be connected" in run(team, "vm-group create off --template off", status=1)


def test_what_a_guest_cannot_take_needs_a_stop(web):
    view, inventory = web.get("/vms/web"), Inventory(None)
    inventory._lists["network"] = []
    second = {"nics": [{"network": "lan"}, {"network": "dmz"}]}

    def effects(spec, level=REVIEW_LEVEL, **status):
        inventory.me = {"schema_level": level}
        seen = view | {"status": view["status"] | status}
        return [change.effect for change in KINDS["vm"].compare(inventory, {"spec": spec}, seen)]

    assert (hot_plug.LIVE_LEVEL, hot_plug.MEMORY_BLOCK_MIB) == (REVIEW_LEVEL, MEMORY_BLOCK_MIB)
    assert effects(second | {"vcpus": 4}) == [Effect.IN_PLACE] * 2
    for stops in (
        effects({"vcpus": 5}),
        effects({"memory_mib": 300}),
        effects({"vcpus": 2}, growth_limits=None),
        effects(second, phase="Paused"),
        effects(second, level=REVIEW_LEVEL - 1),
        effects({"nics": second["nics"][::-1]}),
        effects({"nics": [{"network": "lan"}, {"network": "dmz", "slot": 192}]}),
    ):
        assert stops == [Effect.STOP]


def test_virtual_ips_change_by_command_and_by_file(team):
    run(team, "network create prod --bridge br0 --subnet 10.0.4.0/24")
    team.write(VM.replace("network: lan", "network: prod, virtual_ips: [10.0.4.150]"))
    team.apply()
    assert "virtual IP 10.0.4.150" in run(team, "vm show web")
    both = "--virtual-ip 10.0.4.151 --virtual-ip 10.0.4.152"
    assert "virtual IPs 10.0.4.151, 10.0.4.152" in run(team, f"vm nic set web prod {both}")
    assert run(team, "vm nic ls web").split()[-1] == "10.0.4.151,10.0.4.152"
    assert "no virtual IPs" in run(team, "vm nic set web prod --no-virtual-ip")

    team.apply()

    assert team.get("/vms/web/nics")["items"][0]["virtual_ips"] == ["10.0.4.150"]
    assert team.get("/vms/web")["status"]["generation"] == 1
    team.assert_no_drift()
