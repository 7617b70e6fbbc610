"""The commands, and two controllers as processes."""

import contextlib
import random
import signal
import subprocess
import sys

import pytest

from tests.release.build import build_client, build_kubernetes, pip
from tests.source_tree import ROOT
from tests.worlds.kubernetes.site import CLUSTER, GUEST, PROGRAM, Killed

pytestmark = pytest.mark.etcd


def options(site, kubeconfig=None):
    return (*CLUSTER, "--outside", "public", "--kubeconfig", kubeconfig or site.kubeconfig)


def as_controller(site, *words, token=None, status=0):
    admin, site.team.environ = site.team.environ, dict(site.environ)
    site.team.environ |= {"NOVACRON_TOKEN": token} if token else {}
    try:
        return site.team.run("kubernetes", *words, status=status)
    finally:
        site.team.environ = admin


def test_check_names_what_is_missing_on_both_sides(site):
    site.vm("w1")
    assert as_controller(site, "check", *options(site)) == "the controller has all permissions\n"
    misspelled = as_controller(
        site, "check", *options(site)[2:], "--name", "prod", "--router", "edg"
    )
    assert "did you mean edge?" in misspelled
    site.send("PATCH", "/security-groups/kubernetes-prod", {"add": ["tcp:30080"]})
    assert "--revoke tcp:30080" in as_controller(site, "check", *options(site))

    site.server.kubectl("create", "serviceaccount", "nobody", "-n", "kube-system")
    nobody, weak = site.server.kubeconfig_of("nobody"), site.key("weak", ["vms:read"])
    text = as_controller(site, "check", *options(site, nobody), token=weak, status=1)
    for part in ("delete nodes", "get secrets in the namespace shop", "floating-ips:write"):
        assert part in text


def test_dry_run_prints_the_changes_and_makes_none(site):
    site.node("w1", site.vm("w1")["uuid"])
    site.service("web", "tcp:80")
    site.service("bad", ports=[{"port": 9, "protocol": "SCTP"}])
    site.create("Vm", "db", {"spec": GUEST})

    def state():
        listed = [site.server.api.list(kind) for kind in ("Node", "Service", "Vm", "Event")]
        return listed, site.names("vm"), site.names("floating-ip"), site.rules()

    before, text = state(), as_controller(site, "run", "--dry-run", *options(site))

    for line in (
        "Node w1: remove the taint uninitialized",
        "Service apps/web: allocate a floating IP in public",
        "Service apps/web: allow tcp:3",
        "Service apps/bad: refused: port 9 has SCTP",
        "Vm apps/db: create vm db",
    ):
        assert line in text
    assert state() == before


@contextlib.contextmanager
def running(site, log):
    with log.open("a") as file:
        process = subprocess.Popen(
            [*PROGRAM, "run", *options(site)], env=site.environ, cwd=ROOT, stderr=file
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@pytest.mark.long
def test_one_of_two_controllers_is_active_and_the_other_takes_over(site, tmp_path):
    site.vm("w1")
    logs = [tmp_path / name for name in ("first", "second")]
    with running(site, logs[0]) as first:
        site.team.until(lambda: "active as" in logs[0].read_text())
        with running(site, logs[1]) as second:
            site.team.until(lambda: "standing by" in logs[1].read_text())
            site.service("web", "udp:53")
            site.team.until(lambda: site.address("web"))
            assert "Service" not in logs[1].read_text()

            first.send_signal(signal.SIGSTOP)
            site.service("dns", "udp:53")
            site.team.until(lambda: site.address("dns"))
            first.send_signal(signal.SIGCONT)
            site.team.until(lambda: "standing by" in logs[0].read_text())
            assert "apps/dns" not in logs[0].read_text()

            second.send_signal(signal.SIGINT)
            assert second.wait(30) == 0
        site.team.until(lambda: logs[0].read_text().count("active as") == 2)
    assert site.names("floating-ip") == sorted(map(site.address, ("web", "dns")))


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 9))]
)
def test_random_changes_under_dying_controllers_without_a_lease(site, seed):
    """Two are active at once, as when one has been frozen between its check and its write."""
    rng, present = random.Random(seed), {"Service": set(), "Vm": set()}
    site.vm("w1")
    for step in range(25):
        kind = rng.choice(sorted(present))
        if present[kind] and rng.random() < 0.4:
            present[kind].remove(name := rng.choice(sorted(present[kind])))
            site.delete(kind, name)
        elif kind == "Vm":
            present[kind].add(name := f"vm-{step}")
            site.create(kind, name, {"spec": GUEST, "deletionPolicy": "Delete"})
        else:
            present[kind].add(name := f"web-{step}")
            site.service(name, *rng.sample(["udp:53", "udp:54", "udp:55"], 2))
        pair = [site.new_controller(writes_max=rng.randint(1, 9), kinds=present) for _ in range(2)]
        loops = [loop for controller in pair for loop in controller.loops]
        for loop in loops:
            with contextlib.suppress(Killed):
                loop.run_pass()
        for loop in loops:
            loop.await_jobs()

    def names(kind):
        return {item["metadata"]["name"] for item in site.server.api.list(kind, "apps")}

    site.controller.until(lambda: all(names(kind) == present[kind] for kind in present))
    for kind, wanted in present.items():
        for name in wanted:
            site.until_ready(kind, name)
    assert site.names("vm") == sorted({"w1", *present["Vm"]})
    assert site.names("floating-ip") == sorted(map(site.address, present["Service"]))
    assert len(site.all("load-balancer")) == len(site.rules()) - 1 == 2 * len(present["Service"])


def test_wheel_works_alone(site, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    programs, wheels = tmp_path / "venv/bin", (build_client(tmp_path), build_kubernetes(tmp_path))
    pip("--python", str(programs / "python"), "install", *map(str, wheels))
    site.service("web", "tcp:80")

    command = [programs / "novacron-kubernetes", "run", "--dry-run", *options(site)]
    printed = subprocess.check_output(command, env=site.environ, cwd=tmp_path, text=True)

    assert "allocate a floating IP" in printed
    (packages,) = tmp_path.glob("venv/lib/python*/site-packages")
    assert {path.name.partition("-")[0] for path in packages.glob("*.dist-info")} == {
        *("click", "msgspec", "novacron_client", "novacron_kubernetes", "pyyaml")
    }
