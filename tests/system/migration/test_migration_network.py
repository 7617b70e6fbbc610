"""Tests the migration network with real guests, and counters on the nodes' cables."""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.node import NodeView
from shared.relay.link import SILENCE_LIMIT_S
from tests.lab import configs, etcd, power
from tests.lab.cluster import Lab, LabPlan
from tests.lab.commands import run
from tests.lab.guests.obeying_guest import ObeyingGuest, obeying_vm
from tests.lab.layout import VETH_PREFIX, LabError
from tests.lab.link import wait_until
from tests.lab.nodes import LightNode
from tests.lab.runtime import Release
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.copy_cell import CopiedVm, CopyCell
from tests.lab.scenarios.migration_network import MTU, MigrationNetwork
from tests.lab.state import agent_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

DATA_MIB = 16
# Sessions, metrics and libvirt's messages.
ORDINARY_MAX_MIB = 1.0
DOWN = "migration_network_down"


@pytest.fixture(scope="module")
def cell() -> Iterator[CopyCell]:
    lab = Lab(LabPlan(nodes=2, guest_agent=True))
    lab.members = (etcd.Member(0, lab.replicas[0].address),)  # so that a node can reach it
    with lab, contextlib.closing(CopyCell(lab)) as built:
        yield built


@pytest.fixture(scope="module")
def net(cell: CopyCell) -> MigrationNetwork:
    return MigrationNetwork(cell.lab)


@pytest.fixture(scope="module")
def vm(cell: CopyCell, net: MigrationNetwork) -> CopiedVm:
    return running_vm(cell)


def running_vm(cell: CopyCell) -> CopiedVm:
    succeeded(cell.end_of(cell.api.create_vm(obeying_vm("web"))))
    vm = CopiedVm(cell, "web")
    guest(vm).write(0, DATA_MIB)
    return vm


def guest(vm: CopiedVm) -> ObeyingGuest:
    found = ObeyingGuest(vm.home, vm.id)
    found.wait_for_agent()
    return found


@contextlib.contextmanager
def only_on(net: MigrationNetwork, what: str) -> Iterator[None]:
    before = net.sent_mib()
    yield
    ordinary, dedicated = (now - then for now, then in zip(net.sent_mib(), before, strict=True))
    print(f"{what}: {dedicated:.1f} MiB on the migration network, {ordinary:.2f} MiB on the other")
    assert (dedicated > DATA_MIB, ordinary < ORDINARY_MAX_MIB) == (True, True), what


# First, since the others share a lab.
def test_migration_network_may_be_ipv6_beside_ipv4() -> None:
    with Lab(LabPlan(nodes=2, guest_agent=True)) as lab, contextlib.closing(CopyCell(lab)) as cell:
        net, vm = MigrationNetwork(lab, ipv6=True), running_vm(cell)
        with only_on(net, "live migration"):
            succeeded(cell.end_of(vm.migrate()))
        with only_on(net, "clone"):
            succeeded(cell.end_of(vm.clone()))


def is_sending(node: LightNode, vm_id: str, part: str) -> bool:
    job = run("virsh", "-c", node.libvirt_uri, "domjobinfo", vm_id)
    return re.search(rf"{part} processed: +[\d.]+ MiB", job) is not None


@pytest.mark.parametrize("moment", ["before", "File", "Memory"])
def test_cut_network_fails_a_live_migration_with_the_reason(
    cell: CopyCell, net: MigrationNetwork, vm: CopiedVm, moment: str
) -> None:
    home, boot = vm.home, guest(vm).run("cat /proc/sys/kernel/random/boot_id")
    before, port = net.sent_mib(), ("dev", f"{VETH_PREFIX}{vm.away.name}-tun", "root")
    with contextlib.ExitStack() as stack:
        if moment == "before":
            stack.enter_context(net.cut(vm.away))
        run(
            "tc", "qdisc", "add", *port, "tbf", "rate", "40mbit", "burst", "128k", "latency", "50ms"
        )
        stack.callback(run, "tc", "qdisc", "del", *port)
        operation = vm.migrate()
        if moment != "before":
            wait_until(lambda: is_sending(home, vm.id, moment), "the transfer", limit_s=120.0)
            stack.enter_context(net.cut(vm.away))
        cut_s = time.monotonic()
        error = cell.end_of(operation).error
        print(f"failed {time.monotonic() - cut_s:.0f} s after the cut")
    assert (error.code, vm.home) == (DOWN, home), error
    assert net.sent_mib()[0] - before[0] < ORDINARY_MAX_MIB
    assert guest(vm).run("cat /proc/sys/kernel/random/boot_id") == boot
    cell.await_no_leftovers()


def test_every_copy_uses_only_the_migration_network(
    cell: CopyCell, net: MigrationNetwork, vm: CopiedVm
) -> None:
    assert net.address(vm.home) in cell.novacron("node", "show", vm.home.name)
    with only_on(net, "live migration"):
        succeeded(cell.end_of(vm.migrate()))
    cell.novacron("vm", "snapshot", "take", vm.name, "one")
    with only_on(net, "live migration with a snapshot"):
        succeeded(cell.end_of(vm.migrate()))
    with only_on(net, "clone"):
        succeeded(cell.end_of(vm.clone()))
    with only_on(net, "standby"):
        cell.novacron("standby", "create", "web", "--vm", vm.name, "--every", "1h")
        copies = f"/api/v1/vms/{vm.id}/standby"
        wait_until(lambda: b"copy-" in cell.api.client.get(copies).body, "a copy", limit_s=120.0)
    cell.novacron("standby", "rm", "web", "--yes")
    clone = CopiedVm(cell, "copy")
    with net.cut(vm.home):
        assert cell.end_of(clone.migrate()).error.code == DOWN
        assert cell.end_of(vm.clone("other")).error.code == DOWN
    sent_mib, moving = net.sent_mib()[1], clone.migrate(mib_per_s=1)
    wait_until(lambda: net.sent_mib()[1] > sent_mib + 1, "the copy")
    with net.cut(vm.home):
        time.sleep(SILENCE_LIMIT_S + 20)  # so that its connection breaks, and the path is checked
    succeeded(cell.end_of(moving))
    cell.switch_unit(vm.home, on=False)
    with only_on(net, "offline migration through libvirt"):
        succeeded(cell.end_of(clone.migrate()))
    cell.switch_unit(vm.home, on=True)


def test_selftest_finds_a_switch_port_with_a_smaller_mtu(
    cell: CopyCell, net: MigrationNetwork
) -> None:
    def migration_check() -> dict[str, str]:
        with contextlib.suppress(LabError):
            cell.novacron("cluster", "selftest", "--node", "n1", "--pool", "shared")
        report = json.loads(cell.api.client.get(path_of("selftests")).body)["items"][0]
        return next(check for check in report["cases"][0]["checks"] if check["kind"] == "migrate")

    net.set_port(cell.lab.node("n2"), "mtu", "1500")
    failed = migration_check()
    net.set_port(cell.lab.node("n2"), "mtu", str(MTU))
    assert (failed["code"], f"{MTU} bytes" in failed["detail"]) == (DOWN, True), failed
    assert migration_check()["state"] == "passed"


def test_etcd_member_at_a_migration_address_keeps_its_node_from_being_fenced(
    cell: CopyCell, net: MigrationNetwork, tmp_path: Path
) -> None:
    lab, node, password = cell.lab, cell.lab.node("n2"), tmp_path / "password"
    add_member(lab, etcd.Member(1, net.address(node)), net.inside(node))
    password.write_text(power.PASSWORD)
    assert "etcd would lose its quorum" in cell.novacron("cluster", "roll", "--all", "--dry-run")
    with power.Controllers(lab) as controllers:
        device = f"fence_ipmilan,address={controllers['n2'].address},user={power.USER},cipher=3"
        cell.novacron(
            "node", "power", "set", "n2", "--device", device, "--password-file", str(password)
        )
        lab.link.stop(agent_program("n2"))
        view = partial(cell.api.client.get_as, NodeView, path_of("nodes", "n2"))
        wait_until(lambda: view().state != "ready", "n2 to be unreachable", limit_s=120.0)
        with pytest.raises(LabError, match="an etcd member is responding on its machine"):
            cell.novacron("node", "fence", "n2", "--yes", "--timeout", "60")
        assert controllers["n2"].times_off == 0
        node.start_agent(lab.link)


def add_member(lab: Lab, new: etcd.Member, inside: tuple[str, ...]) -> None:
    (first,), (replica,) = lab.members, lab.replicas
    add = ("member", "add", new.name, f"--peer-urls={new.peer_url}")
    run("env", "ETCDCTL_API=3", "etcdctl", f"--endpoints={first.endpoint}", *add)
    lab.members = (first, new)
    etcd.start_member(
        new, lab.members, lab.link, (*inside, "env", "ETCD_INITIAL_CLUSTER_STATE=existing")
    )
    etcd.wait_for(lab.members, lab.link)
    configs.write_replica(replica, [member.endpoint for member in lab.members])
    lab.replace_replica(replica.name, Release.PRESENT)
    lab.wait_for_nodes()
