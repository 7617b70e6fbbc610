"""Tests that the SDK's wheel works alone in an empty environment, and passes its types on."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.contract.store.etcd_process import EtcdCluster
from tests.integration.replica_process import Cell, ReplicaProcess
from tests.release.build import build_client, pip
from tests.release.parts import CLIENT_NEEDS, REPOSITORY

SCRIPT = """
import importlib, pkgutil
import novacron_client
from novacron_client import ApiError, Client, inputs
from novacron_client.objects import kinds

for module in pkgutil.walk_packages(novacron_client.__path__, "novacron_client."):
    importlib.import_module(module.name)

with Client.from_environment() as client:
    client.tenants.create(name="shop", quota=inputs.Quota(vms=3))
    client.flavors.create(name="small", vcpus=2, memory_mib=64)
    print(sum(flavor.vcpus for flavor in client.flavors.list()))
    try:
        client.vms.get("none")
    except ApiError as error:
        print(error.problem.code)
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the Python of an environment with the wheel and the oldest msgspec that it allows."""
    place = tmp_path_factory.mktemp("client")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place / "venv"], check=True)
    program = place / "venv" / "bin" / "python"
    oldest = [need.partition(",")[0].replace(">=", "==") for need in CLIENT_NEEDS]
    pip("--python", str(program), "install", str(build_client(place)), *oldest)
    return program


def test_the_wheel_brings_only_itself_and_msgspec(python: Path) -> None:
    (site_packages,) = python.parents[1].glob("lib/python*/site-packages")
    names = {path.name.partition("-")[0] for path in site_packages.iterdir()}

    assert names == {"msgspec", "novacron_client"}
    assert (site_packages / "novacron_client" / "objects" / "kinds.json").is_file()


@pytest.mark.etcd
def test_a_script_calls_a_replica(python: Path) -> None:
    with EtcdCluster() as etcd, Cell(etcd.endpoints) as cell, ReplicaProcess(cell) as replica:
        environment = {
            "NOVACRON_ENDPOINT": replica.api_url,
            "NOVACRON_TOKEN": cell.token,
            "NOVACRON_CA": str(cell.files.ca_file),
        }
        output = subprocess.check_output([python, "-I", "-c", SCRIPT], env=environment, text=True)

    assert output.split() == ["2", "not_found"]


def test_mypy_accepts_the_manuals_examples_and_finds_a_wrong_type(
    python: Path, tmp_path: Path
) -> None:
    manual = (REPOSITORY / "docs" / "python.md").read_text()
    examples = re.findall("```python\n(.*?)```", manual, re.DOTALL)
    (tmp_path / "script.py").write_text(SCRIPT)
    (tmp_path / "manual.py").write_text("".join(examples))
    (tmp_path / "wrong.py").write_text(SCRIPT.replace("vcpus=2", 'vcpus="2"'))

    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--python-executable", python, "."],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )

    assert len(examples) > 3
    assert re.findall(r"^(\S+):\d+: error", checked.stdout, re.M) == ["wrong.py"], checked.stdout
