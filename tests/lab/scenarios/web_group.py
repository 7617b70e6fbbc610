"""Labs with the VM group ``web``, whose guests serve HTTP behind a load balancer.

The load balancer is the cluster's own, or HAProxy with the recipe of ``docs/vm-groups.md``.
"""

from __future__ import annotations

import contextlib
import http.client
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from controlplane.cli.core.errors import CliError
from tests.contract.agent_guest import download_agent_guest
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.guest_image import INITRD_NAME, KERNEL_NAME
from tests.lab.guests.web_guest import ANSWER_AFTER_S, SLOW_PATH, add_web_server, web_cmdline
from tests.lab.layout import GUEST_SUBNET, REPOSITORY, UPLINK, LabError
from tests.lab.outside_host import OUTSIDE_ADDRESS, outside_host
from tests.lab.own_network import network_of, own_network
from tests.lab.scenarios.ovn_cell import PLAN
from tests.lab.scenarios.router_cluster import BALANCED, ROUTER, RouterCluster, repeating
from tests.lab.state import anchor_program

LIMIT_S = 300.0
NOTICE_S = 4
_REQUEST_LIMIT_S = 30.0
_POLL_S = 0.2
# So that every member has a request in progress at most times.
_REQUESTS_AT_ONCE = 8

# The API's view of a group.
Group = dict[str, Any]


class WebCluster(RouterCluster):
    """Clients are in the network namespace of ``client_pid``, and call ``address``."""

    def __init__(self, lab: Lab, client_pid: int, address: str, ready: str) -> None:
        super().__init__(lab, client_pid)
        self.address = address
        self.ready = ready
        self.member_options = ""

    def run(self, command: str) -> str:
        print(time.strftime("%X"), "novacron", command[:70], flush=True)
        return self.novacron(*shlex.split(command))

    def add_template(self, version: str, shutdown_s: int = 0) -> None:
        """Create a template, whose name is also what its guests answer."""
        self.run(
            f"template create {version} --vcpus 1 --memory 192MiB --disk data=1GiB --nic app "
            f"--kernel {KERNEL_NAME} --initrd {INITRD_NAME} --no-display {self.member_options} "
            f"--cmdline '{web_cmdline(version, shutdown_s)}'"
        )

    def create_group(self, version: str, count: int, ready: str = "") -> None:
        self.run(
            f"vm-group create web --template {version} --count {count} "
            f"--ready {ready or self.ready} --settle 1s --notice {NOTICE_S}s"
        )
        if self.lab.plan.ovn:
            self.run(f"load-balancer create web --on {BALANCED} --port 80 --vm-group web --check 1")
        self.wait_for_version(version)
        self.eventually(self._is_served, "an answer through the load balancer")

    def delete_group(self) -> None:
        self.run("load-balancer rm web --yes")
        self.run("vm-group rm web --yes")
        self.eventually(lambda: not self.call("GET vm-groups")["items"], "the group to go")

    def wait_for(self, holds: Callable[[Group], object], what: str, ready_min: int = 0) -> Group:
        """Return the group once a condition holds; so many members must be ready until then."""
        deadline, last = time.monotonic() + LIMIT_S, ""
        while time.monotonic() < deadline:
            with contextlib.suppress(CliError):
                group: Group = self.call("GET vm-groups/web")
                if (now := _summary(group)) != last:
                    print(time.strftime("%X"), last := now, flush=True)
                assert group["ready_members"] >= ready_min, now
                if holds(group):
                    return group
            time.sleep(_POLL_S)
        raise LabError(f"waited {LIMIT_S:.0f} s for {what}: {last}")

    def wait_for_version(self, version: str, ready_min: int = 0) -> Group:
        """Return the group once it has its count of ready members of a version, and no others."""

        def is_complete(group: Group) -> bool:
            is_proven = group["versions"][-1]["proven"]
            return is_proven and len(updated(group)) == len(group["members"]) == group["count"]

        group = self.wait_for(is_complete, f"all members to have {version}", ready_min)
        assert (group["versions"][-1]["template"], group["problem"]) == (version, "")
        return group

    @contextlib.contextmanager
    def calling(self) -> Iterator[Counter[str]]:
        """Keep several requests in progress, and count their answers and errors."""
        answers: Counter[str] = Counter()
        pending: deque[Callable[[], str]] = deque()

        def call() -> None:
            pending.append(self._request())
            if len(pending) > _REQUESTS_AT_ONCE:
                answers[pending.popleft()()] += 1
            time.sleep(ANSWER_AFTER_S / _REQUESTS_AT_ONCE)

        began_s = time.monotonic()
        try:
            with repeating(call):
                yield answers
        finally:
            answers.update(finish() for finish in pending)
            print(f"{time.monotonic() - began_s:.0f} s, answers: {dict(answers)}")

    def _is_served(self) -> bool:
        return not self._request()().startswith("error")

    def _request(self) -> Callable[[], str]:
        """Send a request; the result waits for the answer, and returns it or the error."""
        connection = http.client.HTTPConnection(self.address)
        connection.sock = self.outside_socket()
        connection.sock.settimeout(_REQUEST_LIMIT_S)

        def finish() -> str:
            try:
                with closing(connection), connection.getresponse() as response:
                    body = response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                return f"error: {error!r}"
            return body if response.status == 200 else f"error: status {response.status}"

        try:
            connection.sock.connect((self.address, 80))
            connection.request("GET", SLOW_PATH)
        except OSError as error:
            connection.close()
            return f"error: {error!r}".__str__
        return finish


def members(group: Group, **fields: object) -> list[dict[str, Any]]:
    return [member for member in group["members"] if fields.items() <= member.items()]


def updated(group: Group) -> list[dict[str, Any]]:
    """Return the ready members of the current version."""
    return members(group, state="ready", version=group["versions"][-1]["number"])


def _summary(group: Group) -> str:
    shown = ("{vm_name} v{version} {state} {phase}".format(**member) for member in members(group))
    return "; ".join((*shown, group["problem"]))


@contextlib.contextmanager
def _web_lab(plan: LabPlan) -> Iterator[Lab]:
    download_agent_guest()
    with own_network(), Lab(replace(plan, guest_agent=True)) as lab:
        add_web_server()
        yield lab


@contextlib.contextmanager
def behind_ovn(replicas: int = 1) -> Iterator[WebCluster]:
    """Members run on n1 and n2, in an overlay network. The client is outside the cluster."""
    with ExitStack() as stack:
        lab = stack.enter_context(_web_lab(replace(PLAN, replicas=replicas)))
        client_pid = stack.enter_context(outside_host())
        cluster = WebCluster(lab, client_pid, BALANCED, "load-balancer")
        stack.callback(cluster.close)
        public = {"name": "public", "uplink": UPLINK, "subnet": f"{GUEST_SUBNET}.0/24"}
        public |= {"gateway": OUTSIDE_ADDRESS, "first": ROUTER, "last": BALANCED}
        cluster.eventually(lambda: cluster.call("POST networks", public), "the uplink")
        cluster.call("POST routers", {"name": "edge", "outside": "public"})
        cluster.call("POST networks", {"name": "app", "overlay": True, "router": "edge"})
        cluster.call("POST security-groups", {"name": "web", "allow": ["tcp:80"]})
        cluster.call("POST floating-ips", {"network": "public", "address": BALANCED})
        cluster.member_options = "--group web --node-rule 'zone in (a,b)'"
        yield cluster


@contextlib.contextmanager
def behind_haproxy() -> Iterator[WebCluster]:
    """Members run in the NAT network of the only node, and so HAProxy and its client run there."""
    with ExitStack() as stack:
        lab = stack.enter_context(_web_lab(LabPlan(nodes=1, cpus=8)))
        node_pid = lab.link.pid_of(anchor_program("n1"))
        cluster = WebCluster(lab, node_pid, "127.0.0.1", "http:80/health")
        stack.callback(cluster.close)
        cluster.call("POST networks", {"name": "app", "nat": True})
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for command in _install_recipe(lab, directory):
            with network_of(node_pid):
                process = subprocess.Popen(command, cwd=directory, start_new_session=True)
            stack.enter_context(process)
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
        yield cluster


def _install_recipe(lab: Lab, directory: Path) -> list[tuple[str, ...]]:
    """Write the files that the manual names, and return the commands of HAProxy and the script."""
    state, page = lab.state(), (REPOSITORY / "docs" / "vm-groups.md").read_text()
    section = page.partition("### HAProxy")[2]
    config, script = re.findall(r"```\w*\n(.*?)```", section, re.DOTALL)[:2]
    defaults = "defaults\n mode http\n timeout connect 5s\n timeout client 50s\n timeout server 50s"
    for name in ("base.cfg", "haproxy.cfg"):
        (directory / name).write_text(f"global\n maxconn 200\n{defaults}\n{config}")
    shutil.copy(state.ca, directory / "ca.crt")
    token = Path(state.token).read_text().strip()
    (directory / "authorization").write_text(f"Authorization: Bearer {token}\n")
    script = re.sub(r"https://[^/]+", state.api[0], script)
    script = re.sub(r"/etc/haproxy|/run", str(directory), script)
    haproxy = "haproxy", "-W", "-q", "-f", "haproxy.cfg", "-p", "haproxy.pid"
    return [haproxy, ("sh", "-c", script)]
