"""The parts that a release is installed as: what each holds, and what it needs.

The repository is one project for those who work on it. A node gets a part of it: the agent's has no
line of the control plane's and the other way round, and neither what only the other one needs.
"""

from __future__ import annotations

import re
import shutil
import tomllib
from pathlib import Path
from typing import Any

from msgspec import Struct

REPOSITORY = Path(__file__).parents[2]

# Built like this, the same commit makes the same wheels: 1980 is the first year a zip file knows.
SOURCE_DATE_EPOCH = "315532800"


class Part(Struct, frozen=True, kw_only=True):
    """Something that is installed into a virtual environment of its own.

    ``extras`` are those of pyproject.toml that it needs, ``scripts`` the commands that it brings.
    ``optional`` extras are in its archive, and installed only on request.
    """

    name: str
    extras: tuple[str, ...]
    scripts: tuple[str, ...]
    optional: tuple[str, ...] = ()

    @property
    def distribution(self) -> str:
        return f"novacron-{self.name}"


AGENT = Part(name="agent", extras=("agent",), scripts=("novacron-agent",))
CONTROLPLANE = Part(
    name="controlplane",
    extras=("controlplane", "cli"),
    scripts=("novacron-controlplane", "novacron"),
    optional=("aws", "graphql"),
)
VAULT = Part(name="vault", extras=("vault",), scripts=("novacron-vault",), optional=("aws",))
PARTS = (AGENT, CONTROLPLANE, VAULT)
SHARED = "novacron-shared"
CLIENT = "novacron-client"
CLIENT_PACKAGE = "novacron_client"
# A range, because it is installed beside other people's packages. The lowest is tested.
CLIENT_NEEDS = ("msgspec>=0.19,<1",)

KUBERNETES = "novacron-kubernetes"
KUBERNETES_PACKAGE = "novacron_kubernetes"
KUBERNETES_NEEDS = ("click>=8.1,<9", "PyYAML>=6,<7")

_VERSION = re.compile(r'^VERSION = "(.+)"$', re.M)


def parts_of(source: Path) -> tuple[Part, ...]:
    """Return the parts that a tree of NovaCron has; releases up to 0.4 have no vault."""
    return tuple(part for part in PARTS if (source / part.name).is_dir())


def version_of(source: Path) -> str:
    """Return which version a tree of NovaCron is."""
    found = _VERSION.search((source / "shared" / "version.py").read_text())
    assert found is not None, "every release says in this file which it is"
    return found[1]


def write_projects(directory: Path, source: Path = REPOSITORY) -> tuple[Path, ...]:
    """Write a project for each part of a tree and one for what they share.

    Returns their directories.
    """
    project = tomllib.loads((source / "pyproject.toml").read_text())
    project["project"]["version"] = version_of(source)
    shared = _metadata(project, SHARED, (), ())
    common = [source / "shared", source / "sdk", *source.glob("novacron_watchdog")]
    return (
        _write(directory, SHARED, common, shared, project),
        *(
            _write(
                directory,
                part.distribution,
                [source / part.name],
                _part_metadata(project, part),
                project,
            )
            for part in parts_of(source)
        ),
    )


def write_client_project(directory: Path, source: Path = REPOSITORY) -> Path:
    """Write the project of the Python SDK under its public name, and return its directory."""
    project = tomllib.loads((source / "pyproject.toml").read_text())
    project["project"]["version"] = version_of(source)
    project["project"]["description"] = "Calls the API of NovaCron"
    metadata = _metadata(project, CLIENT, CLIENT_NEEDS, ())
    setuptools = project["tool"]["setuptools"]
    setuptools["package-data"] = {CLIENT_PACKAGE: setuptools["package-data"]["sdk"]}
    renamed = directory / CLIENT_PACKAGE
    renamed.symlink_to(source / "sdk")
    return _write(directory, CLIENT, [renamed], metadata, project)


def write_kubernetes_project(directory: Path, source: Path = REPOSITORY) -> Path:
    """Write the project of the controller for Kubernetes, which uses the SDK's public name."""
    project = tomllib.loads((source / "pyproject.toml").read_text())
    project["project"]["version"] = version = version_of(source)
    project["project"]["description"] = "Connects a Kubernetes cluster to NovaCron"
    project["project"]["scripts"] = {KUBERNETES: f"{KUBERNETES_PACKAGE}.__main__:main"}
    needs = (f"{CLIENT}=={version}", *KUBERNETES_NEEDS)
    renamed = directory / KUBERNETES_PACKAGE
    renamed.mkdir()
    for file in (source / "controlplane/cli/kubernetes").glob("*.py"):
        text = re.sub(r"^from sdk\b", f"from {CLIENT_PACKAGE}", file.read_text(), flags=re.M)
        text = text.replace("from controlplane.cli.kubernetes", f"from {KUBERNETES_PACKAGE}")
        (renamed / file.name).write_text(text)
    metadata = _metadata(project, KUBERNETES, needs, (KUBERNETES,))
    return _write(directory, KUBERNETES, [renamed], metadata, project)


def _part_metadata(project: dict[str, Any], part: Part) -> list[str]:
    extras = project["project"]["optional-dependencies"]
    needs = {need for extra in part.extras for need in extras[extra]}
    own = f"{SHARED}=={project['project']['version']}"
    return _metadata(project, part.distribution, (own, *needs), part.scripts)


def _metadata(
    project: dict[str, Any], name: str, needs: tuple[str, ...], scripts: tuple[str, ...]
) -> list[str]:
    metadata = project["project"]
    needed = sorted({*needs, *(metadata["dependencies"] if name == SHARED else ())})
    return [
        "[project]",
        f'name = "{name}"',
        f'version = "{metadata["version"]}"',
        f'description = "{metadata["description"]}"',
        f'requires-python = "{metadata["requires-python"]}"',
        f"dependencies = {needed}",
        "[project.scripts]",
        *(f'{script} = "{metadata["scripts"][script]}"' for script in scripts),
    ]


def _write(
    directory: Path, name: str, sources: list[Path], metadata: list[str], project: dict[str, Any]
) -> Path:
    place, packages = directory / name, [source.name for source in sources]
    for source in sources:
        shutil.copytree(source, place / source.name, ignore=shutil.ignore_patterns("__pycache__"))
    setuptools = project["tool"]["setuptools"]
    data = {
        owner: files
        for owner, files in setuptools["package-data"].items()
        if owner.split(".")[0] in packages
    }
    lines = [
        "[build-system]",
        f"requires = {project['build-system']['requires']}",
        f'build-backend = "{project["build-system"]["build-backend"]}"',
        *metadata,
        "[tool.setuptools.packages.find]",
        f"include = {[f'{package}*' for package in packages]}",
        "[tool.setuptools.package-data]",
        *(f'"{owner}" = {files}' for owner, files in data.items()),
    ]
    (place / "pyproject.toml").write_text("\n".join(lines) + "\n")
    return place
