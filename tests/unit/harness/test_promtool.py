"""Has Prometheus' own tool check the metrics of replicas and agents: format, names and units."""

from __future__ import annotations

import subprocess

import pytest

from tests.reference.metrics import agent_text, replica_text

BAD = "# TYPE novacron_wait_milliseconds counter\nnovacron_wait_milliseconds 1\n"


def check(text: str) -> tuple[int, str]:
    """Return the tool's exit status and complaints."""
    done = subprocess.run(
        ["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stderr


@pytest.mark.parametrize("process", ["replica", "agent"])
def test_metrics_are_as_prometheus_wants_them(process: str) -> None:
    text = agent_text() if process == "agent" else replica_text()
    assert check(text) == (0, "")


def test_promtool_rejects_invalid_metrics() -> None:
    assert check(BAD)[0] != 0
