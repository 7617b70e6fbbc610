"""Generates clients from a replica's /openapi.json, builds them, and calls the replica with each.

The commands and programs for Go and TypeScript are those of docs/api.md.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.request import urlopen

import pytest

from controlplane.registry import ROUTES
from controlplane.services.resources.templates import TemplateView
from tests.console import npm_packages
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import World
from tests.source_tree import ROOT

pytestmark = [pytest.mark.etcd, pytest.mark.long]

# They get an environment of their own, since they need other versions of the project's packages.
GENERATORS = ("openapi-generator-cli==7.26.0", "openapi-python-client==0.29.1")
INSTALLED = ROOT / ".cache" / "generators"
DEBIAN_VALIDATOR = Path("/usr/share/gocode/src/gopkg.in/validator.v2")
GO_MODULE = """module example
go 1.18
require gopkg.in/validator.v2 v2.0.1
replace gopkg.in/validator.v2 => ./validator
"""
# Go compiles the client in a minute on a busy machine.
LIMIT_S = 900
SPEC = {"vcpus": 1, "memory_mib": 256, "boot": {"kernel": "tiny-kernel"}}
# The Python generator knows few media types, and warns of a response with another one.
PYTHON_SETTINGS = {
    "content_type_overrides": {
        "image/png": "application/octet-stream",
        "application/vnd.novacron.disks": "application/octet-stream",
        "application/x-ndjson": "text/plain",
        "application/x-pem-file": "text/plain",
    }
}
PYTHON_PROGRAM = """
import importlib, os, pkgutil
import client
from client.api.vms import get_vms, post_vms
from client.models import VmOrderInput

for module in pkgutil.walk_packages(client.__path__, "client."):
    importlib.import_module(module.name)
endpoint, token = os.environ["NOVACRON_ENDPOINT"], os.environ["NOVACRON_TOKEN"]
api = client.AuthenticatedClient(endpoint, token, verify_ssl="ca.crt")
order = VmOrderInput(name="web-py", template="web")
print(post_vms.sync(client=api, body=order, prefer="wait=60").state)
for vm in get_vms.sync(client=api).items:
    print(vm.name, vm.status.phase)
"""


class Project:
    """A user's directory with the cluster's CA certificate and OpenAPI document."""

    def __init__(self, world: World, directory: Path) -> None:
        self.directory = directory
        ca = shutil.copy(world.cell.files.ca_file, directory / "ca.crt")
        url = f"{world.replica.api_url}/openapi.json"
        with urlopen(url, context=ssl.create_default_context(cafile=ca)) as response:
            document = response.read()
        (directory / "openapi.json").write_bytes(document)
        paths = json.loads(document)["paths"].values()
        self._operations = [method["operationId"] for path in paths for method in path.values()]
        programs = (INSTALLED / "bin", npm_packages.MODULES / ".bin")
        self._environment = os.environ | {
            "PATH": os.pathsep.join((*map(str, programs), npm_packages.with_node()["PATH"])),
            "NOVACRON_ENDPOINT": world.replica.api_url,
            "NOVACRON_TOKEN": world.cell.token,
            "GOPROXY": "off",
            "GOTOOLCHAIN": "local",
            "GOCACHE": str(INSTALLED / "go-build"),
        }

    async def run(self, script: str) -> list[str]:
        """Return the lines that a shell script prints; it must succeed."""
        finished = await asyncio.to_thread(
            subprocess.run,
            ("nice", "sh", "-ec", script),
            cwd=self.directory,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
        )
        assert finished.returncode == 0, finished.stdout[-3000:] + finished.stderr[-3000:]
        return finished.stdout.splitlines()

    async def follow_manual(self, heading: str, file: str) -> list[str]:
        """Save the program of a section of the manual as ``file``, and run its commands."""
        section = (ROOT / "docs" / "api.md").read_text().partition(f"\n### {heading}\n")[2]
        commands, program = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[:2]
        (self.directory / file).write_text(program)
        return await self.run(commands)

    def functions(self, files: str, pattern: str) -> list[str]:
        sources = (file.read_text() for file in self.directory.glob(files))
        return [name for source in sources for name in re.findall(pattern, source)]

    def missing_operations(self, functions: list[str]) -> list[str]:
        assert len(self._operations) == len(ROUTES)
        generated = set(map(_letters, functions))
        return [name for name in self._operations if _letters(name) not in generated]


def _letters(name: str) -> str:
    return re.sub("[^a-z0-9]", "", name.lower())


@pytest.fixture(scope="module", autouse=True)
def generators() -> None:
    stamp, wanted = INSTALLED / "novacron.stamp", " ".join(GENERATORS)
    if not stamp.exists() or stamp.read_text() != wanted:
        subprocess.run((sys.executable, "-m", "venv", "--clear", INSTALLED), check=True)
        subprocess.run((INSTALLED / "bin" / "pip", "install", "--quiet", *GENERATORS), check=True)
        stamp.write_text(wanted)


@pytest.fixture
async def project(world: World, tmp_path: Path) -> AsyncIterator[Project]:
    async with world.agent(WitnessNode("n1")):
        await world.api.post(TemplateView, "/templates", {"name": "web", "spec": SPEC})
        yield Project(world, tmp_path)


async def test_python_client_has_every_operation_and_creates_a_vm(project: Project) -> None:
    (project.directory / "settings.json").write_text(json.dumps(PYTHON_SETTINGS))
    (project.directory / "main.py").write_text(PYTHON_PROGRAM)
    printed = await project.run(
        "openapi-python-client generate --path openapi.json --config settings.json --meta none "
        "--output-path client --fail-on-warning; python main.py"
    )
    modules = [file.stem for file in project.directory.glob("client/api/*/*.py")]
    assert project.missing_operations(modules) == []
    assert printed[-2:] == ["succeeded", "web-py Running"]


async def test_go_client_has_every_operation_and_creates_a_vm(project: Project) -> None:
    validator = shutil.copytree(DEBIAN_VALIDATOR, project.directory / "validator")
    (validator / "go.mod").write_text("module gopkg.in/validator.v2\n")
    (project.directory / "go.mod").write_text(GO_MODULE)
    printed = await project.follow_manual("Go", "main.go")
    functions = project.functions("novacron/api_*.go", r"APIService\) (\w+)Execute\(")
    assert project.missing_operations(functions) == []
    assert printed[-2:] == ["succeeded", "web-go Running"]


async def test_typescript_client_has_every_operation_and_creates_a_vm(project: Project) -> None:
    npm_packages.install()
    printed = await project.follow_manual("TypeScript", "main.ts")
    functions = project.functions("novacron/apis/*.ts", r"async (\w+)Raw\(")
    assert project.missing_operations(functions) == []
    assert printed[-2:] == ["succeeded", "web-ts Running"]
