"""Samples of the records and messages about a TPM."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.parts.tpm import DesiredTpm, EncryptedFirmware, EncryptedTpm, FirmwareState, TpmReport
from shared.records.tpm import RetainedTpm, SavedFirmware, TpmState, TpmVersion

_AT = datetime(2026, 12, 1, tzinfo=UTC)
_STATE = EncryptedTpm(digest="d1", key_id="key-1", secret=b"encrypted")
_VERSION = TpmVersion(
    state=_STATE, generation=7, used=True, saved_at=_AT, fallback=_STATE, instead_of="tpm-1"
)
_RETAINED = RetainedTpm(id="tpm-1", digest="d1", reason="reset", replaced_at=_AT)

FIRMWARE = FirmwareState(tpm=b"state", uefi_variables=b"entries")
DESIRED_TPM = DesiredTpm(
    number=3, generation=7, digest="d1", is_new=True, state=b"state", retained=("d0",)
)
TPM_REPORT = TpmReport(
    generation=7,
    number=3,
    digest="d1",
    state=b"state",
    final=True,
    superseded=True,
    fault="damaged",
    emulator_dead=True,
    rejected="d0",
)
TPM_RECORDS = (
    TpmState(id="vm-1", number=3, current=_VERSION, previous=_VERSION, retained=(_RETAINED,)),
    SavedFirmware(
        id="tpm-1", vm="vm-1", firmware=EncryptedFirmware(tpm=_STATE, uefi_variables=b"entries")
    ),
)
