"""A release is installed from its archive alone, and each part holds only what is its own."""

from __future__ import annotations

import subprocess
import tarfile
from collections.abc import Sequence
from pathlib import Path

import pytest

from shared.version import VERSION
from tests.release.build import archive_name, build, node_python
from tests.release.kept import put_archives
from tests.release.parts import AGENT, CONTROLPLANE, PARTS, REPOSITORY, VAULT, Part

# What an agent runs on; each costs memory on every node, but for cryptography and what it brings:
# only the short-lived process that makes keys loads that.
AGENT_DISTRIBUTIONS = {
    "cffi",
    "cryptography",
    "grpcio",
    "libvirt_python",
    "lxml",
    "msgpack",
    "msgspec",
    "novacron_agent",
    "novacron_shared",
    "prometheus_client",
    "pycdlib",
    "pycparser",
    "typing_extensions",
}


@pytest.fixture(scope="module")
def archives(tmp_path_factory: pytest.TempPathFactory) -> Path:
    dist = tmp_path_factory.mktemp("dist")
    put_archives(dist)
    return dist


@pytest.fixture(scope="module", params=PARTS, ids=lambda part: str(part.name))
def installed(
    request: pytest.FixtureRequest, archives: Path, tmp_path_factory: pytest.TempPathFactory
) -> tuple[Part, Path]:
    """Return a part and the environment that its archive was installed into, offline."""
    part: Part = request.param
    place = tmp_path_factory.mktemp(part.name)
    (place / "archive").mkdir()
    _run("tar", "--extract", "--file", archives / archive_name(part), "-C", place / "archive")
    environment = place / "environment"
    _run(node_python().path, "-m", "venv", environment)
    _run(
        *(environment / "bin" / "python", "-m", "pip", "--disable-pip-version-check", "install"),
        *("--no-index", "--require-hashes", "--find-links", place / "archive" / "wheels"),
        *("--requirement", place / "archive" / "requirements.txt"),
    )
    return part, environment


def _run(*words: str | Path) -> str:
    # Away from the checkout, whose packages would be found first.
    outcome = subprocess.run(words, check=True, capture_output=True, text=True, cwd="/")
    return outcome.stdout


def _site_packages(environment: Path) -> Path:
    return next(environment.glob("lib/python*/site-packages"))


def test_installed_part_is_complete_without_a_network(installed: tuple[Part, Path]) -> None:
    part, environment = installed
    _run(environment / "bin" / "python", "-m", "pip", "check")
    for script in part.scripts:
        assert "usage" in _run(environment / "bin" / script, "--help").lower()


def test_every_module_of_it_can_be_loaded(installed: tuple[Part, Path]) -> None:
    part, environment = installed
    found = _site_packages(environment)
    for package in (part.name, "shared"):
        modules = sorted(_modules(found, package))
        assert len(modules) > 10
        _run(environment / "bin" / "python", "-c", f"import {', '.join(modules)}")


NEED_AN_EXTRA = (
    *("providers/aws.py", "providers/aws_artifacts.py", "providers/aws_calls.py"),
    *("vault/clouds/ebs.py", "vault/clouds/ec2_host.py"),
    *("reports/schema.py", "reports/execution.py"),
)


def _modules(site_packages: Path, package: str) -> Sequence[str]:
    """Return a package's modules, without those that need Debian's Python or an extra."""
    found = (path.relative_to(site_packages) for path in (site_packages / package).rglob("*.py"))
    return [
        ".".join(path.with_suffix("").parts)
        for path in found
        if path.stem not in ("__init__", "__main__", "ceph_worker")
        and "engine" not in path.parts
        and not any(map(path.match, NEED_AN_EXTRA))
    ]


@pytest.mark.parametrize("installed", [VAULT], indirect=True, ids=["vault"])
def test_vault_engine_can_be_loaded_by_debians_python(installed: tuple[Part, Path]) -> None:
    _, environment = installed
    found = _site_packages(environment)
    modules = [path.stem for path in (found / "vault" / "engine").glob("*.py")]
    loaded = ", ".join(f"vault.engine.{name}" for name in modules if name != "__init__")
    program = f"import sys; sys.path.append(sys.argv[1]); import {loaded}"
    _run("/usr/bin/python3", "-I", "-c", program, found)


@pytest.mark.parametrize("installed", [AGENT], indirect=True, ids=["agent"])
def test_ceph_worker_runs_in_debians_python(installed: tuple[Part, Path]) -> None:
    _, environment = installed
    worker = _site_packages(environment) / "agent" / "libvirt" / "storage" / "ceph_worker.py"
    subprocess.run(["/usr/bin/python3", "-I", worker], check=True, input=b"", cwd="/")


@pytest.mark.parametrize("installed", [CONTROLPLANE], indirect=True, ids=["controlplane"])
@pytest.mark.parametrize(
    ("name", "package", "module"),
    [
        ("aws", "boto3", "shared.providers.aws"),
        ("graphql", "graphql", "controlplane.cli.reports.execution"),
    ],
)
def test_extra_is_installed_offline_and_only_on_request(
    installed: tuple[Part, Path], tmp_path: Path, name: str, package: str, module: str
) -> None:
    _, environment = installed
    python, extra = environment / "bin" / "python", environment.parent / "archive/extras" / name
    assert not (_site_packages(environment) / package).exists()
    _run(
        *(python, "-m", "pip", "install", "--no-index", "--require-hashes", "--target", tmp_path),
        *("--find-links", extra / "wheels", "--requirement", extra / "requirements.txt"),
    )
    _run(python, "-c", f"import sys; sys.path.append(sys.argv[1]); import {module}", tmp_path)


def test_installed_part_holds_no_package_of_another_part(installed: tuple[Part, Path]) -> None:
    part, environment = installed
    for other in PARTS:
        there = (_site_packages(environment) / other.name).is_dir()
        assert there == (other is part)


def test_the_console_comes_with_the_control_plane(installed: tuple[Part, Path]) -> None:
    part, environment = installed
    ours = _console_files(REPOSITORY)
    assert len(ours) > 100
    assert _console_files(_site_packages(environment)) == (ours if part is CONTROLPLANE else set())


def _console_files(place: Path) -> set[str]:
    static = place / "controlplane" / "console" / "static"
    return {str(path.relative_to(static)) for path in static.rglob("*") if path.is_file()}


def test_an_agent_brings_nothing_that_it_does_not_need(archives: Path) -> None:
    with tarfile.open(archives / archive_name(AGENT)) as archive:
        wheels = [Path(name) for name in archive.getnames() if name.endswith(".whl")]
    assert {wheel.name.split("-")[0] for wheel in wheels} == AGENT_DISTRIBUTIONS


@pytest.mark.parametrize("part", PARTS, ids=lambda part: str(part.name))
def test_archive_of_a_part_holds_its_systemd_files(part: Part, archives: Path) -> None:
    with tarfile.open(archives / archive_name(part)) as archive:
        units = {name for name in archive.getnames() if name.startswith("systemd/")}
    kinds = ("service", "sysusers", "tmpfiles")
    names = (
        "bridge-firewall.service",
        "files.py",
        "files.socket",
        "files@.service",
        "flush-guard.service",
        "hardware.service",
        "hardware.timer",
        "hardware.sh",
        "start-guard.service",
    )
    helpers = {f"systemd/novacron-{name}" for name in names if part.name == "agent"}
    assert units == {f"systemd/{part.distribution}.{kind}" for kind in kinds} | helpers


def test_repeated_build_of_one_tree_is_identical(archives: Path, tmp_path: Path) -> None:
    build(lambda line: None, tmp_path)
    for part in (AGENT, CONTROLPLANE):
        assert f"-{VERSION}-" in archive_name(part)
        first, second = (_listed(place / archive_name(part)) for place in (archives, tmp_path))
        assert first == second


def _listed(path: Path) -> str:
    with tarfile.open(path) as archive:
        requirements = archive.extractfile("requirements.txt")
        assert requirements is not None
        return requirements.read().decode()
