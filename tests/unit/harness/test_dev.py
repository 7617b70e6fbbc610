"""Tests what `./dev` and its lab need from the machine, without running a lab."""

from __future__ import annotations

import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.lab import runtime
from tests.source_tree import ROOT


def test_lab_runtime_has_every_package_of_a_release() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    released = project["tool"]["setuptools"]["packages"]["find"]["include"]

    assert {pattern.rstrip("*") for pattern in released} == set(runtime.PACKAGES)


@pytest.mark.parametrize(
    "words", ["bench --help", "test -h", "lab up --help", "demo -h", "sim --help", "build --help"]
)
def test_help_in_a_fresh_clone_installs_nothing(tmp_path: Path, words: str) -> None:
    """The path has no package manager, so an attempt to install fails, and harms nothing."""
    tools = tmp_path / "bin"
    tools.mkdir()
    for tool in ("cat", "dirname", "readlink"):
        (tools / tool).symlink_to(shutil.which(tool) or tool)
    script = shutil.copy(ROOT / "dev", tmp_path)
    shutil.copy(ROOT / ".python-version", tmp_path)

    printed = subprocess.check_output(
        ["/bin/bash", script, *words.split()], env={"PATH": str(tools)}, text=True
    )

    assert f"./dev {words.split()[0]}" in printed
    assert {path.name for path in tmp_path.iterdir()} == {"bin", "dev", ".python-version"}
