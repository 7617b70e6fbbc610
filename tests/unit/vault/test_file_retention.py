"""Tests which of a target's own files a vault deletes."""

from __future__ import annotations

from typing import Any

import pytest

from vault.engine.file_retention import DAY_S, surplus

NOW_S = 1000.5 * DAY_S
RECENT = {"keep": 1, "days": 0, "first_name": "", "min_age_days": 7}
DAILY = RECENT | {"days": 30}
MONTH = list(range(30))


@pytest.mark.parametrize(
    ("rule", "ages_days", "deleted"),
    [
        pytest.param(RECENT, [], [], id="no file"),
        pytest.param(RECENT, [0, 0.01, 6.99, 7, 7.01, 20], [7.01, 20], id="minimum age"),
        pytest.param(RECENT, [50, 60], [60], id="the newest stays"),
        pytest.param(RECENT | {"min_age_days": 0}, [0.1, 0.2], [0.2], id="no minimum age"),
        pytest.param(RECENT | {"keep": 0}, [50], [], id="never the last"),
        pytest.param(RECENT, [-400, 1, 8], [8], id="a date in the future"),
        pytest.param(DAILY, MONTH, [], id="30 days"),
        pytest.param(DAILY, [*MONTH, 30, 31], [30, 31], id="32 days"),
        pytest.param(DAILY, [*MONTH, *(n / 100 for n in range(1, 41))], [], id="40 on one day"),
        pytest.param(DAILY, [0, *range(400, 430)], [429], id="a pause, or a jump of the clock"),
        pytest.param(DAILY | {"min_age_days": 40}, [*MONTH, 39, 41], [41], id="long minimum age"),
        pytest.param(RECENT | {"first_name": "0990"}, [0, 9, 11, 50], [9], id="before a restore"),
        pytest.param(DAILY | {"first_name": "0999"}, list(range(60)), [], id="daily ones, too"),
        pytest.param(RECENT | {"keep": 3}, [10, 11, 12, 13], [13], id="by number"),
    ],
)
def test_surplus(rule: Any, ages_days: list[float], deleted: list[float]) -> None:
    ages = {f"{1000.5 - age:08.3f}": age for age in ages_days}
    written_s = {name: NOW_S - age * DAY_S for name, age in ages.items()}
    assert sorted(ages[name] for name in surplus(written_s, rule, NOW_S)) == deleted
