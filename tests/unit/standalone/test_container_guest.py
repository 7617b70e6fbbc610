"""Tests what `novacron up` says about its build of the kernel and initrd of container VMs."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.parts.containers import HELPER_INITRD, INITRD, KERNEL
from standalone import container_guest
from standalone.layout import SYSTEM, Layout

OFFLINE = "echo 'cannot build all artefacts: no mirror\nmore' >&2; exit 1"


@pytest.fixture(autouse=True)
def _own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(container_guest, "ARTEFACT_DIR", tmp_path)


def told(directory: Path, script: str, layout: Layout = SYSTEM) -> list[str]:
    python = directory / "python"
    python.write_text(f"#!/bin/sh\n{script}\n")
    python.chmod(0o755)
    lines: list[str] = []
    container_guest.build(layout, python, lines.append)
    return lines


def test_a_build_that_works_is_silent(tmp_path: Path) -> None:
    assert told(tmp_path, "echo changed") == []


def test_a_failure_is_one_line_with_reason_and_remedy(tmp_path: Path) -> None:
    (line,) = told(tmp_path, OFFLINE)
    assert line.startswith("container VMs and `backup files` cannot run yet")
    assert "(no mirror): sudo apt update" in line

    for name in (KERNEL, INITRD):
        (tmp_path / name).touch()
    assert told(tmp_path, OFFLINE)[0].startswith("`backup files` cannot run yet")

    (tmp_path / HELPER_INITRD).touch()
    assert "keep their previous kernel" in told(tmp_path, OFFLINE)[0]


def test_a_build_that_hangs_is_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(container_guest, "BUILD_LIMIT_S", 0.1)
    assert "took more than" in told(tmp_path, "sleep 600")[0]


def test_a_user_is_told_to_ask_root_only_if_the_files_are_missing(tmp_path: Path) -> None:
    layout = replace(SYSTEM, is_system=False)
    assert "only root" in told(tmp_path, OFFLINE, layout)[0]

    for name in (KERNEL, INITRD, HELPER_INITRD):
        (tmp_path / name).touch()
    assert told(tmp_path, OFFLINE, layout) == []
