"""Tests controlplane.cli.start: the messages of an incomplete installation."""

from __future__ import annotations

import subprocess
import sys

from tests.source_tree import ROOT

WITHOUT_CLICK = """
import sys
sys.modules["click"] = None
from controlplane.cli.start import main
main()
"""


def test_a_missing_package_is_named_with_what_to_install() -> None:
    command = [sys.executable, "-c", WITHOUT_CLICK]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "'click' is not installed" in done.stderr
    assert "novacron[node]" in done.stderr
    assert "Traceback" not in done.stderr
