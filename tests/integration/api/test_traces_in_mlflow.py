"""Tests that another product's OTLP server, MLflow, takes a replica's spans and returns the tree.

MLflow is installed into an environment of its own, and runs in a network without a route out.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

import pytest

from agent.simulated.fabric import SimulatedFabric
from tests.integration.replica_api import until
from tests.integration.replica_process import ROOT
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import new_world
from tests.lab.link import wait_until
from tests.lab.own_network import own_network

pytestmark = [pytest.mark.etcd, pytest.mark.long]

MLFLOW = "mlflow==3.19.0"
INSTALLED = ROOT / ".cache" / "mlflow"
# The network is the test's own, so the port is free.
PORT = 5000
URL = f"http://127.0.0.1:{PORT}"
START_LIMIT_S = 300.0


@pytest.fixture(scope="module", autouse=True)
def installed() -> None:
    stamp = INSTALLED / "novacron.stamp"
    if not stamp.exists() or stamp.read_text() != MLFLOW:
        subprocess.run((sys.executable, "-m", "venv", "--clear", INSTALLED), check=True)
        subprocess.run((INSTALLED / "bin" / "pip", "install", "--quiet", MLFLOW), check=True)
        stamp.write_text(MLFLOW)


@contextmanager
def mlflow_server(directory: Path) -> Iterator[None]:
    environment = {
        "PATH": f"{INSTALLED / 'bin'}:{os.defpath}",
        "HOME": str(directory),
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false",
        "MLFLOW_MODEL_CATALOG_URI": "",
    }
    command = (
        *("mlflow", "server", "--host", "127.0.0.1", "--port", str(PORT), "--workers", "1"),
        *("--backend-store-uri", "sqlite:///mlflow.db"),
    )
    server = subprocess.Popen(command, cwd=directory, env=environment, start_new_session=True)
    try:
        wait_until(
            lambda: bool(get("/health")),
            "MLflow",
            limit_s=START_LIMIT_S,
            alive=lambda: server.poll() is None,
        )
        yield
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()


def get(path: str) -> bytes:
    try:
        with build_opener(ProxyHandler({})).open(URL + path, timeout=30) as answer:
            return answer.read()
    except OSError:
        return b""


async def migrate_and_read_back(headers_file: Path) -> list[dict[str, Any]]:
    settings = {"traces": {"url": URL, "headers_file": str(headers_file)}}
    async with new_world(settings) as world:
        fabric = SimulatedFabric()
        async with world.agent(WitnessNode("n1", fabric)), world.agent(WitnessNode("n2", fabric)):
            await world.api.done(await world.api.create("web"))
            moved = await world.api.done(await world.api.act("web", "migrate", {}))

        async def look() -> list[dict[str, Any]]:
            answer = get(f"/api/3.0/mlflow/traces/get?trace_id=tr-{moved.trace}&allow_partial=true")
            spans = json.loads(answer or "{}").get("trace", {}).get("spans", [])
            return spans if any(span["name"] == "vm.migrate" for span in spans) else []

        spans = await until(look, "the migration's trace in MLflow")
        assert {base64.b64decode(span["trace_id"]).hex() for span in spans} == {moved.trace}
        assert "spans cannot be exported" not in world.replica.log_text()
        return spans


def test_mlflow_returns_a_migration_as_one_tree(tmp_path: Path) -> None:
    (tmp_path / "headers").write_text("x-mlflow-experiment-id: 0\n")
    with own_network(), mlflow_server(tmp_path):
        spans = asyncio.run(migrate_and_read_back(tmp_path / "headers"))

    names = {span["span_id"]: span["name"] for span in spans}
    request = "POST /api/v1/vms/{vm}/actions/migrate"
    steps = ("admit", "precheck", "claim", "prepare", "transfer", "switch", "finalize")
    assert {span["name"]: names.get(span.get("parent_span_id")) for span in spans} == {
        request: None,
        "commit": request,
        "vm.migrate": request,
        **{f"step {step}": "vm.migrate" for step in steps},
    }
