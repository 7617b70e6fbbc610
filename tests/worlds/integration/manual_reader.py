"""Gives a reader of the manual a simulated cluster, with the objects that its examples name."""

from __future__ import annotations

import asyncio
import json
import queue
import random
import shlex
import socket
import threading
import time
import webbrowser
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
import pytest
from msgspec.structs import replace

from controlplane.admin.cell_files import CellFiles
from controlplane.cli.main import run
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.simulated import SimulatedCloud
from shared.parts.inventory import DeviceFacts
from shared.providers.port import Providers
from shared.runtime.clock import SystemClock
from standalone import simulated
from standalone.demo.topics import clouds, notifications
from standalone.demo.topics.federation import MarkRestored
from standalone.ports import LOOPBACK
from standalone.simulated import ClusterSetup, SimulatedCluster, serve_cluster
from standalone.simulated_node import SimulatedNode
from tests.integration.registry import running_registry
from tests.worlds.core.container_images import Layout, entry
from tests.worlds.integration.declared import WaitingTerminal

LIMIT_S = 180
GPU = DeviceFacts(name="gpu", count=1)
OBJECTS = (
    "network create lan --bridge br0 --subnet 10.0.4.0/24",
    "image import debian-13",
    "flavor create small --vcpus 1 --memory 1GiB --root 10GiB",
    "template create web --flavor small --image debian-13 --nic lan",
    "backup target create main /srv/backups/main",
)


class Reader:
    """An administrator in ``home``, who answers every question with yes."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        home: Path,
        loop: asyncio.AbstractEventLoop,
        nodes: tuple[SimulatedNode, ...],
    ) -> None:
        login = cluster.login
        self._cluster = cluster
        self._home = home
        self._loop = loop
        self._plugs = {node.name: node.plug for node in nodes}
        self._environ = {
            "HOME": str(home),
            "NOVACRON_ENDPOINT": login.url,
            "NOVACRON_CA": str(login.ca_file),
            "NOVACRON_TOKEN": login.token_file.read_text().strip(),
        }

    def run(self, *words: str, status: int = 0) -> str:
        assert not {"up", "demo"} & set(words[:1]), "it would set up a cluster on this machine"
        terminal = WaitingTerminal(typed=("yes",))
        found = run(list(words), self._environ, terminal, random.Random())
        said = f"novacron {shlex.join(words)}\n{terminal.stdout}{terminal.stderr}"
        assert found == status, said
        return str(terminal.stdout)

    def get(self, path: str) -> Any:
        return json.loads(self.run("api", "GET", f"/api/v1/{path}"))

    def write(self, name: str, content: str | bytes) -> None:
        path = self._home / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)

    def mark_restored(self) -> None:
        marking = self._cluster.control_plane.context().execute(MarkRestored())
        asyncio.run_coroutine_threadsafe(marking, self._loop).result(LIMIT_S)

    def power_off(self, *nodes: str) -> None:
        for node in nodes:
            self._loop.call_soon_threadsafe(self._plugs[node].pull)
        self._wait_for_nodes(nodes, "silent")

    def power_on(self, *nodes: str) -> None:
        for node in nodes:
            self._loop.call_soon_threadsafe(self._plugs[node].put_in)
        self._wait_for_nodes(nodes, "ready")

    def wait_for(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + LIMIT_S
        while not condition():
            assert time.monotonic() < deadline, self.run("vm", "ls") + self.run("node", "ls")
            time.sleep(0.5)

    def _wait_for_nodes(self, nodes: tuple[str, ...], state: str) -> None:
        self.wait_for(lambda: all(self.get(f"nodes/{node}")["state"] == state for node in nodes))


@contextmanager
def new_reader(home: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Reader]:
    """Run a cluster of three nodes in a thread. Nothing in it can look up another host."""
    _isolate(monkeypatch)
    monkeypatch.chdir(home)
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setattr(click, "confirm", lambda *_, **__: True)
    # A guest that is still booting misses the first press of its power button.
    monkeypatch.setattr("agent.vm.power_requests.PRESS_PERIOD_S", 0.2)
    adapters = notifications.adapters()
    adapters[Providers] = provider = SimulatedCloud()
    adapters[Pace] = Pace(settle_s=0.0)  # A new leader would delay a return from a cloud.
    nodes = tuple(
        SimulatedNode(name=f"n{n}", labels={"disk": "ssd"}, devices=(GPU,)) for n in (1, 2, 3)
    )
    loop, stop = asyncio.new_event_loop(), asyncio.Event()
    ready = queue.Queue[SimulatedCluster]()

    async def announce(cluster: SimulatedCluster) -> None:
        clouds.reach_from(cluster.fabric.vaults.reached(simulated.VAULT_ADDRESS), provider)
        ready.put(cluster)

    setup = ClusterSetup(nodes=nodes, adapters=adapters, populate=announce)

    def serve() -> None:
        loop.run_until_complete(serve_cluster(setup, stop, lambda _: None))
        loop.run_until_complete(loop.shutdown_default_executor())

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        reader = Reader(ready.get(timeout=LIMIT_S), home, loop, nodes)
        for command in OBJECTS:
            reader.run(*shlex.split(command))
        yield reader
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
        loop.close()


@contextmanager
def local_registry(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yield the URL of a container image, in a registry that the next cluster trusts."""
    files = CellFiles(directory / "pki", SystemClock(), random.SystemRandom())
    files.ensure_cell()
    files.add_replica("registry", LOOPBACK)
    stem = files.root / "replicas/registry/controlplane"
    trusting = replace(simulated.IMAGES, allow_private_sources=True, sources_ca=files.ca_file)
    monkeypatch.setattr(simulated, "IMAGES", trusting)
    layout = Layout([entry("serve", b"#!/bin/sh\n")], Cmd=["/serve"])
    with running_registry(directory, stem.with_suffix(".crt"), stem.with_suffix(".key")) as running:
        yield running.push(layout.write(directory / "web"), "shop/web:1.4")


def _isolate(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the examples from reaching the hosts that they name, and from opening a browser."""
    resolve = socket.getaddrinfo

    def resolve_loopback(host: Any, *arguments: Any, **options: Any) -> Any:
        if host not in (LOOPBACK, LOOPBACK.encode()):
            raise socket.gaierror(socket.EAI_NONAME, f"the test does not look up {host}")
        return resolve(host, *arguments, **options)

    def no_browser() -> None:
        raise webbrowser.Error

    monkeypatch.setattr(socket, "getaddrinfo", resolve_loopback)
    monkeypatch.setattr(webbrowser, "get", no_browser)
