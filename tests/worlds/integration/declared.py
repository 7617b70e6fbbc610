"""Runs a simulated cluster in a thread, and `novacron apply` against any cluster."""

from __future__ import annotations

import asyncio
import itertools
import json
import queue
import random
import textwrap
import threading
import time
from contextlib import contextmanager

from controlplane.cli.main import run
from standalone.demo.topics import notifications
from standalone.simulated import ClusterSetup, serve_cluster
from standalone.simulated_node import SimulatedNode
from tests.worlds.cli.fake_api import FakeTerminal

LIMIT_S = 60
_TENANTS = itertools.count(1)


@contextmanager
def simulated_cluster(nodes=()):
    """Yield an administrator's environment variables; by default there are three large nodes."""
    nodes = nodes or tuple(
        SimulatedNode(name=f"n{n}", cpus=256, memory_mib=2**20) for n in (1, 2, 3)
    )
    setup = ClusterSetup(nodes=nodes, adapters=notifications.adapters())
    loop, stop, logins = asyncio.new_event_loop(), asyncio.Event(), queue.Queue()
    serving = serve_cluster(setup, stop, logins.put)

    def serve():
        loop.run_until_complete(serving)
        loop.run_until_complete(loop.shutdown_default_executor())

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        login = logins.get(timeout=LIMIT_S)
        yield {
            "NOVACRON_ENDPOINT": login.url,
            "NOVACRON_CA": str(login.ca_file),
            "NOVACRON_TOKEN": login.token_file.read_text().strip(),
        }
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
        loop.close()


class WaitingTerminal(FakeTerminal):
    """Catches what is printed, and really waits."""

    def monotonic_s(self):
        return time.monotonic()

    def sleep(self, seconds):
        time.sleep(seconds)


class Team:
    """A login, and a directory of files to apply."""

    def __init__(self, login, home):
        self.environ = {"HOME": str(home), **login}
        self.directory = home / "infra"
        self.directory.mkdir(parents=True)

    def in_new_tenant(self):
        tenant = f"team-{next(_TENANTS)}"
        self.run("tenant", "create", tenant)
        self.environ["NOVACRON_TENANT"] = tenant
        return self

    def write(self, text, name="main.yaml"):
        (self.directory / name).write_text(textwrap.dedent(text).lstrip("\n"))

    def edit(self, *pairs, name="main.yaml"):
        text = (self.directory / name).read_text()
        for old, new in zip(pairs[::2], pairs[1::2], strict=True):
            assert old in text
            text = text.replace(old, new)
        (self.directory / name).write_text(text)

    def run(self, *arguments, status=0):
        """Return the standard output and the errors of a command, which must exit so."""
        terminal = WaitingTerminal()
        found = run([str(word) for word in arguments], self.environ, terminal, random.Random(1))
        assert found in (status if isinstance(status, tuple) else (status,)), (
            terminal.stdout + terminal.stderr
        )
        self.stdout = terminal.stdout
        return terminal.stdout + terminal.stderr

    def apply(self, *options, status=0):
        return self.run("apply", "-f", self.directory, "--yes", *options, status=status)

    def plan(self, *options, status=10):
        return self.run("apply", "-f", self.directory, "--dry-run", *options, status=status)

    def assert_no_drift(self):
        assert "No changes" in self.plan(status=0)

    def get(self, path):
        self.run("api", "GET", f"/api/v1{path}")
        return json.loads(self.stdout)

    def ids(self, kind):
        return {item["name"]: item["id"] for item in self.get(f"/{kind}s?limit=500")["items"]}

    def until(self, condition):
        deadline_s = time.monotonic() + LIMIT_S
        while not condition():
            assert time.monotonic() < deadline_s, "the condition was not met in time"
            time.sleep(0.05)
