"""Tests what `./dev` and its lab need from the machine, without running a lab."""

from __future__ import annotations

import tomllib

from tests.lab import runtime
from tests.source_tree import ROOT


def test_lab_runtime_has_every_package_of_a_release() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    released = project["tool"]["setuptools"]["packages"]["find"]["include"]

    assert {pattern.rstrip("*") for pattern in released} == set(runtime.PACKAGES)
