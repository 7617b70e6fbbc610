"""`novacron cluster roll` on real nodes, with a router, a standby, and guests of every kind.

web is behind a floating IP, db has a local disk with a standby, pinned can run only on n3, and cold
is stopped. An update cuts the node's power and boots it again, so nothing on it could survive.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.cli.vm.state import node_of
from sdk.views.node import NodeView
from tests.lab.guests.guest_image import ensure_guest_artefacts
from tests.lab.guests.talking_guest import talking
from tests.lab.layout import LabError
from tests.lab.nodes import POOL_AWAY, POOLS
from tests.lab.observers.audit import virsh
from tests.lab.scenarios.ovn_cell import MIGRATION_TRIES_MAX, PLAN, guest
from tests.lab.scenarios.roll_terminal import CHECK, Call, RollTerminal
from tests.lab.scenarios.router_cluster import WEB_1, RouterCluster, empty_router_cluster, until
from tests.lab.scenarios.trial import new_vm
from tests.lab.state import agent_program

pytestmark = pytest.mark.lab

Fault = Callable[[RollTerminal], AbstractContextManager[None]]

MOVERS = ("web", "db")
PINNED_NODE = "n3"
GATEWAY, WEB_INSIDE = "10.0.0.1", "10.0.0.11"
USAGE, CONNECTION_CLOSED = 2, 255
# Gateways and guests switch over within a second, and within this on a busy machine.
GAP_MAX_S = 10.0


@pytest.fixture(scope="module")
def cluster() -> Iterator[RouterCluster]:
    ensure_guest_artefacts()  # It downloads, which is impossible in the lab's network.
    with empty_router_cluster(replace(PLAN, replicas=2)) as cluster:
        cluster.call("POST security-groups", {"name": "pinged", "allow": ["ping"]})
        cmdline = f"{talking(address=f'{WEB_INSIDE}/24')} nova.reach={GATEWAY},{GATEWAY}"
        web = guest("web", "abc", cmdline, f"app={WEB_INSIDE}")
        nics = (replace(web.spec.nics[0], groups=("pinged",)),)
        cluster.create(
            replace(web, spec=replace(web.spec, nics=nics)),
            new_vm("db", disk=True, cmdline=talking()),
            new_vm("pinned", zone="c", disk=True, cmdline=talking()),
            new_vm("cold", disk=True),
        )
        cluster.act("cold", "stop")
        cluster.call("POST floating-ips", {"network": "public", "vm": "web"})
        cluster.call("POST standbys", {"name": "db", "vm": "db", "every_s": 3600})
        until(lambda: copies_of(cluster), "a standby copy")
        yield cluster


@pytest.fixture
def terminal(cluster: RouterCluster, tmp_path: Path) -> Iterator[RollTerminal]:
    with closing(RollTerminal(cluster, tmp_path)) as terminal:
        yield terminal


def copies_of(cluster: RouterCluster) -> dict[str, str]:
    """Return the node of each standby copy."""
    copies = cluster.eventually(lambda: cluster.call("GET vms/db/standby"), "the standby")["copies"]
    return {copy["id"]: copy["node_name"] for copy in copies}


def files_of(cluster: RouterCluster, id_: str) -> set[tuple[Path, int]]:
    """Return the files of a VM or a copy on all nodes, with their inodes."""
    pools = (node.inside(POOLS["default"]) for node in cluster.lab.nodes)
    return {(file, file.stat().st_ino) for pool in pools for file in pool.glob(f"*{id_}*")}


def node_view(cluster: RouterCluster, name: str) -> NodeView:
    return next(node for node in cluster.eventually(cluster.api.nodes, name) if node.name == name)


@contextmanager
def leader_killed(cluster: RouterCluster) -> Iterator[None]:
    """Kill the leader, and wait for a new term at the end of the block."""
    before = cluster.eventually(lambda: cluster.cluster()["leader"], "a leader")
    os.kill(cluster.lab.link.pid_of(before["replica"]), signal.SIGKILL)
    yield
    cluster.eventually(
        lambda: (cluster.cluster()["leader"] or before)["term"] != before["term"], "a new leader"
    )


@contextmanager
def terminal_killed(terminal: RollTerminal) -> Iterator[None]:
    """Kill the terminal, and resume the run at the end of the block."""
    was_updating, calls = terminal.stage() == "updating", terminal.calls()
    terminal.kill()
    yield
    terminal.resume()
    if was_updating:
        assert terminal.status() == USAGE
        assert f"may still be running, on {calls[-1].node}" in terminal.output()
        assert (terminal.stage(), terminal.calls()) == ("updating", calls)
        terminal.resume("--repeat", calls[-1].node)


@contextmanager
def terminal_interrupted(terminal: RollTerminal) -> Iterator[None]:
    """Like ``terminal_killed`` during a command, but without the minute that its lease lasts."""
    terminal.interrupt()
    yield
    terminal.resume("--repeat", terminal.calls()[-1].node)


def switch_off(cluster: RouterCluster, name: str) -> None:
    """The agent leaves first, as in a reboot: otherwise its session would have to time out."""
    cluster.lab.link.stop(agent_program(name))
    cluster.lab.pull_plug(name)


def switch_on(cluster: RouterCluster, name: str) -> None:
    boot = cluster.lab.plug_in(name)
    until(lambda: node_view(cluster, name).boot_id == boot, f"{name} to connect")


def alerts_of(cluster: RouterCluster) -> set[str]:
    alerts = cluster.call("GET alerts")["items"]
    return {alert["summary"] for alert in alerts if not alert["resolved_at"]}


def assert_empty(cluster: RouterCluster, name: str) -> None:
    """The node runs no guest, and a pinned VM that is off for it is still meant to run."""
    assert virsh(cluster.lab.node(name), "list", "--name").split() == []
    assert node_view(cluster, name).cordoned
    pinned = cluster.vm("pinned")
    assert (pinned.spec.power, node_of(pinned)) == ("running", PINNED_NODE)
    assert name != PINNED_NODE or pinned.status.phase == "Pending"


def assert_succeeded(cluster: RouterCluster, terminal: RollTerminal) -> None:
    assert terminal.status() == 0
    run = terminal.view()
    assert (run["state"], {node["outcome"] for node in run["nodes"]}) == ("succeeded", {"updated"})
    assert [node.name for node in cluster.api.nodes() if node.cordoned or node.hands_off] == []
    until(lambda: cluster.vm("pinned").status.phase == "Running", "the pinned VM to run")


def was_spoilt(cluster: RouterCluster, name: str) -> bool:
    """Return whether emulation has corrupted a guest as it migrated; it runs again then."""
    log = f"{cluster.vm(name).id}.log"
    logs = [node.inside(POOLS["novacron-console"]) / log for node in cluster.lab.nodes]
    panics = [log for log in logs if log.exists() and b"Kernel panic" in log.read_bytes()]
    if not (cluster.revive_if_spoilt(name) or panics):
        return False
    for panic in panics:
        panic.write_bytes(b"")
    return True


def roll_all(
    cluster: RouterCluster, terminal: RollTerminal, fault: Fault, await_pings: Callable[[], object]
) -> None:
    """Roll all nodes, and lose terminal and leader at the second."""
    terminal.start("--all", "--stop-pinned")
    for turn in range(len(cluster.lab.nodes)):
        call = terminal.next_call()
        if turn == 1:
            with fault(terminal), leader_killed(cluster):
                pass
            call, first = terminal.next_call(), call
            assert call.node == first.node
        assert call.address == cluster.lab.node(call.node).address
        assert_empty(cluster, call.node)
        assert cluster.gateways()[0] != call.node
        switch_off(cluster, call.node)
        call.exit(CONNECTION_CLOSED)
        # Unless the guest was spoilt, a failure shows as a long gap.
        with suppress(LabError):
            await_pings()
        cluster.lab.plug_in(call.node)
    assert_succeeded(cluster, terminal)


@pytest.mark.parametrize(
    "fault", [terminal_interrupted, pytest.param(terminal_killed, marks=pytest.mark.long)]
)
def test_guests_standby_and_router_outlive_the_reboot_of_every_node(
    cluster: RouterCluster, terminal: RollTerminal, fault: Fault
) -> None:
    for _ in range(MIGRATION_TRIES_MAX):
        boots = {name: cluster.boot_id(name) for name in (*MOVERS, "pinned")}
        copies, pinned = copies_of(cluster), cluster.vm("pinned")
        staying = {id_: files_of(cluster, id_) for id_ in (cluster.vm("cold").id, max(copies))}
        assert all(staying.values())
        with cluster.pinging(WEB_1) as longest_gap_s:
            roll_all(cluster, terminal, fault, longest_gap_s)
            if any([was_spoilt(cluster, name) for name in MOVERS]):  # noqa: C419 (revives each)
                continue
            gap_s = longest_gap_s()
        break
    else:
        raise LabError(f"guests have crashed in {MIGRATION_TRIES_MAX} rolls in a row")
    print(f"the longest gap between answers: {gap_s:.1f} s")
    assert gap_s < GAP_MAX_S
    assert [name for name in MOVERS if cluster.boot_id(name) != boots[name]] == []
    until(lambda: cluster.boot_id("pinned") != boots["pinned"], "the pinned guest's new boot")
    assert cluster.vm("pinned").spec == pinned.spec
    assert "power button" in cluster.novacron("vm", "logs", "pinned", "--bytes", "1000000")
    assert cluster.vm("cold").status.phase == "Stopped"
    assert {id_: files_of(cluster, id_) for id_ in staying} == staying

    earlier = copies_of(cluster)
    cluster.call("PATCH standbys/db", {"every_s": 5})
    until(lambda: copies_of(cluster).keys() - earlier.keys(), "the next copy")
    cluster.call("PATCH standbys/db", {"every_s": 3600})
    assert {*copies_of(cluster).values()} == {*copies.values()}


@pytest.mark.long
@pytest.mark.parametrize("victim", ["leader", "terminal"])
def test_run_survives_a_kill_in_each_stage(
    cluster: RouterCluster, terminal: RollTerminal, victim: str
) -> None:
    def killed() -> AbstractContextManager[None]:
        return leader_killed(cluster) if victim == "leader" else terminal_killed(terminal)

    def check_after_kill(stage: str) -> Call:
        terminal.next_call(CHECK)
        assert terminal.stage() == stage
        with killed():
            pass
        return terminal.next_call(CHECK)

    if node_of(cluster.vm("web")) != PINNED_NODE:
        cluster.novacron("vm", "migrate", "web", "--to", PINNED_NODE)
    boot = cluster.boot_id("pinned")
    # It ignores its power button, so the stage stopping lasts until the deadline.
    cluster.create(new_vm("deaf", zone="c", cmdline=f"{talking()} module_blacklist=button"))
    terminal.start(PINNED_NODE, "--stop-pinned", "--deadline", "20s", has_check=True)

    check = check_after_kill("checking")
    # No guest can leave while the agent stands still.
    with ExitStack() as recovery, cluster.lab.link.stopped(agent_program(PINNED_NODE)):
        check.exit()
        terminal.await_stage("evacuating")
        recovery.enter_context(killed())
    check = check_after_kill("ready")
    assert cluster.boot_id("pinned") == boot
    assert cluster.vm("pinned").status.phase == "Running"
    check.exit()
    terminal.await_stage("stopping")
    with killed():
        if victim == "terminal":
            # The check must be repeated, since a terminal may be away for hours.
            terminal.await_stage("ready")
    if victim == "terminal":
        terminal.next_call(CHECK).exit()
    terminal.next_call()
    with killed():
        assert_empty(cluster, PINNED_NODE)
    call = terminal.next_call()
    cluster.lab.pull_plug(PINNED_NODE)
    call.exit(CONNECTION_CLOSED)
    terminal.await_stage("returning")
    with killed():
        cluster.lab.plug_in(PINNED_NODE)
    check_after_kill("verifying")
    assert_empty(cluster, PINNED_NODE)
    # A new leader begins another check if the agent has not found it yet.
    terminal.pass_checks()

    assert_succeeded(cluster, terminal)
    assert len(terminal.calls()) == (1 if victim == "leader" else 2)
    until(lambda: cluster.boot_id("pinned") != boot, "the pinned guest's new boot")
    until(lambda: cluster.vm("deaf").status.phase == "Running", "the deaf VM to run")
    cluster.delete("deaf")


@pytest.mark.long
def test_nodes_that_lack_a_pool_or_never_return_stop_the_run_until_repaired(
    cluster: RouterCluster, terminal: RollTerminal
) -> None:
    terminal.start("--all", "--stop-pinned", "--at-once", "2", "--healthy-within", "10s")
    poolless, dead = terminal.next_calls(2)
    switch_off(cluster, dead.node)
    dead.exit(CONNECTION_CLOSED)
    away = cluster.lab.node(poolless.node).directory / POOL_AWAY
    pool = cluster.lab.node(poolless.node).inside(POOLS["shared"])
    switch_off(cluster, poolless.node)
    away.touch()
    pool.rmdir()
    switch_on(cluster, poolless.node)
    poolless.exit()

    assert terminal.status() == 1
    assert (terminal.view()["state"], len(terminal.calls())) == ("stopped", 2)
    causes = {
        poolless.node: "it lacks storage pool shared",
        dead.node: "its agent is not connected",
    }
    assert {node.name for node in cluster.api.nodes() if node.cordoned} == causes.keys()
    assert all(f"{name}: failed ({why})" in terminal.output() for name, why in causes.items())
    alerts = {f"The update of node {name} has failed: {why}" for name, why in causes.items()}
    until(lambda: alerts <= alerts_of(cluster), "the alerts")

    switch_off(cluster, poolless.node)
    away.unlink()
    pool.mkdir()
    for name in causes:
        switch_on(cluster, name)
    terminal.resume()
    last = terminal.next_call()
    switch_off(cluster, last.node)
    switch_on(cluster, last.node)
    last.exit()
    assert_succeeded(cluster, terminal)
    assert len(terminal.calls()) == 3
