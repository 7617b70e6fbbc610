"""The kernel and the initrds of container VMs and of helpers, built once for each source."""

from __future__ import annotations

from pathlib import Path

from agent.containers.__main__ import build
from tests.lab.layout import REPOSITORY
from tests.machine_cache import cached

SOURCES = (
    *("agent/containers/*.py", "agent/containers/guest/*"),
    *("agent/browse/guest/*.py", "shared/backup_files/frames.py"),
)


def container_artefacts() -> Path:
    sources = sorted(path for pattern in SOURCES for path in REPOSITORY.glob(pattern))
    return cached("container-guest", sources, build)
