"""Tests which lines of a full machine's journal count as refusals by AppArmor."""

from __future__ import annotations

from tests.machines.journals import find_refusals

PARSE_ERROR = """\
    error : virDomainDiskDefMirrorParse:7575 : unsupported configuration: unknown mirror job type ''
    virt-aa-helper: error: could not parse XML
    virt-aa-helper: error: could not get VM definition
"""
FAILED_UPDATE = (
    "m2 libvirtd[532]: internal error: cannot update AppArmor profile 'libvirt-775bd31a'"
)
DENIAL = 'm2 kernel: audit: apparmor="DENIED" operation="open"'


def test_a_failed_profile_update_is_a_refusal() -> None:
    assert find_refusals(FAILED_UPDATE) == [FAILED_UPDATE]


def test_a_parse_error_of_the_helper_excuses_only_its_own_failed_update() -> None:
    journal = f"{PARSE_ERROR}{DENIAL}\n{FAILED_UPDATE}\n{FAILED_UPDATE}\n"

    assert find_refusals(journal) == [DENIAL, FAILED_UPDATE]
