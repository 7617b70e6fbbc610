"""Tests by how much the init of container VMs corrects its clock, for readings of the RTC."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from agent import containers

SCRIPT = Path(containers.__file__).with_name("guest") / "clock.sh"
RTC_S = 1_900_000_000


@pytest.mark.parametrize(
    ("before_s", "after_s", "error_s"),
    [
        (0.5, 0.5, 0),
        (1.5, 1.5, 0),
        (0.25, 0.375, 0.125),
        (1.625, 1.75, -0.125),
        (-42, -42, 42.5),
        (100, 100, -98.5),
        # A slow reading proves nothing.
        (-5, 5, 0),
    ],
)
def test_clock_is_corrected_by_what_a_reading_proves(before_s, after_s, error_s):
    times = (f"{RTC_S + before_s:.6f}", str(RTC_S), f"{RTC_S + after_s:.6f}")
    command = ("sh", "-c", '. "$0"; clock_error "$@"; echo "$error_us"', SCRIPT, *times)

    assert int(subprocess.check_output(command)) == error_s * 1_000_000
