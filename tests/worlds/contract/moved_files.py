"""Shares the fixtures of ``tests/contract/disks/test_moved_files.py``."""

from __future__ import annotations

from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition
from shared.parts.spec_parts import Firmware
from tests.worlds.contract.hypervisor import definition


def uefi_guest() -> DomainDefinition:
    wanted = definition()
    boot = replace(wanted.spec.boot, firmware=Firmware.UEFI)
    return replace(wanted, spec=replace(wanted.spec, boot=boot))
