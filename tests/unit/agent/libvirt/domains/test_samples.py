"""A guest's free memory counts only while its driver reports it."""

import pytest

from agent.libvirt.domains.samples import GUEST_FIGURES_OLD_S, _sample


@pytest.mark.parametrize(("age_s", "expected"), [(7, 2048), (GUEST_FIGURES_OLD_S + 1, 0)])
def test_figures_that_a_guest_no_longer_renews_are_unknown(age_s, expected):
    figures = {"balloon.usable": 2, "balloon.last-update": 1_800_000_000}

    assert _sample("vm-1", 1_800_000_000 + age_s, figures).memory_available_bytes == expected
