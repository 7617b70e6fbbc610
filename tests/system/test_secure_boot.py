"""Under Secure Boot, Debian's signed boot loader boots and a modified one does not."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.signed_loader import (
    DENIED,
    ENFORCED,
    NOT_ENFORCED,
    boot_outcomes,
    loader_disk,
)
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron

pytestmark = [pytest.mark.lab, pytest.mark.long]


@pytest.fixture(scope="module")
def novacron() -> Iterator[Novacron]:
    with Lab(LabPlan(nodes=1)) as lab:
        yield Novacron(lab.state())


def test_a_new_vm_boots_the_signed_loader(novacron: Novacron) -> None:
    _create(novacron, "signed", "--secure-boot")
    assert _outcome(novacron, "signed", boot=1) == ENFORCED
    assert re.search(r"Secure Boot:? +on\n", novacron("vm", "show", "signed"))
    novacron("vm", "stop", "signed")


def test_a_modified_loader_boots_only_while_secure_boot_is_off(novacron: Novacron) -> None:
    _create(novacron, "modified")
    assert _outcome(novacron, "modified", boot=1) == NOT_ENFORCED
    _restart_with(novacron, "modified", "--secure-boot")
    assert _outcome(novacron, "modified", boot=2) == DENIED
    _restart_with(novacron, "modified", "--no-secure-boot")
    assert _outcome(novacron, "modified", boot=3) == NOT_ENFORCED


def _create(novacron: Novacron, name: str, *options: str) -> None:
    novacron("image", "upload", name, str(loader_disk(modified=name == "modified")))
    size = ("--vcpus", "1", "--memory", "256MiB", "--disk", "root=1")
    novacron("vm", "create", name, "--image", name, "--firmware", "uefi", *size, *options)


def _restart_with(novacron: Novacron, name: str, option: str) -> None:
    def is_accepted() -> bool:
        try:
            novacron("vm", "set", name, option)
        except LabError as error:
            if "try again in a few seconds" not in str(error):
                raise
            return False
        return True

    novacron("vm", "stop", name)
    wait_until(is_accepted, "the node's report of the variables", limit_s=30)
    novacron("vm", "start", name)


def _outcome(novacron: Novacron, name: str, *, boot: int) -> str:
    outcomes: list[str] = []

    def has_booted() -> bool:
        time.sleep(3)
        outcomes[:] = boot_outcomes(novacron("vm", "logs", name))
        return len(outcomes) >= boot

    wait_until(has_booted, f"boot {boot} of {name}", limit_s=240)
    return outcomes[-1]
