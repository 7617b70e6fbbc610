"""Decides whether an imported VM keeps its UEFI variables, Secure Boot and TPM. Pure."""

from __future__ import annotations

from msgspec import Struct

from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.firmware.variable_store import (
    PACKED_BYTES_MAX,
    PACKED_BYTES_MAX_IN_0_6,
    secure_boot_is_on,
)
from shared.messages.source_vms import FoundVm, Loss
from shared.parts.spec_parts import Firmware

TPM_NOTE = (
    "its TPM is imported, but the firmware here differs: suspend BitLocker first, and have the "
    "recovery key ready"
)
_UNFINISHED = "to keep it, first run novacron cluster finalize-upgrade"


class FirmwarePlan(Struct, frozen=True, kw_only=True):
    uefi_variables: bytes
    secure_boot: bool
    tpm: bool
    losses: tuple[Loss, ...]


def plan_firmware(found: FoundVm, firmware: Firmware, *, is_finalized: bool) -> FirmwarePlan:
    limit = PACKED_BYTES_MAX if is_finalized else PACKED_BYTES_MAX_IN_0_6
    is_uefi, own = firmware is Firmware.UEFI, found.uefi_variables
    fits = 0 < len(own) <= limit
    had_secure_boot = is_uefi and bool(own and secure_boot_is_on(own))
    wanted = {
        "its UEFI variable store": is_uefi and len(own) > limit,
        "Secure Boot": had_secure_boot,
        "its TPM": found.tpm_state,
    }
    lost = () if is_finalized else (what for what, had in wanted.items() if had)
    return FirmwarePlan(
        uefi_variables=(own if fits else KNOWN_LOADERS) if is_uefi else b"",
        secure_boot=is_finalized and had_secure_boot and fits,
        tpm=is_finalized and bool(found.tpm_state),
        losses=tuple(Loss(what=what, means=_UNFINISHED) for what in lost),
    )
