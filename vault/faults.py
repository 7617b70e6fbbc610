"""Translates the faults that an engine reports into errors."""

from __future__ import annotations

from shared.errors import (
    BackupDamaged,
    Disconnected,
    DiskFull,
    FieldError,
    NameTaken,
    NotFound,
    NovacronError,
    SourceFailed,
    SourceUnreachable,
    Unavailable,
    ValidationFailed,
)

_KINDS: dict[str, type[NovacronError]] = {
    "backup_damaged": BackupDamaged,
    "disconnected": Disconnected,
    "disk_full": DiskFull,
    "name_taken": NameTaken,
    "not_found": NotFound,
    "source_failed": SourceFailed,
    "source_unreachable": SourceUnreachable,
    "unavailable": Unavailable,
}
# Faults of what a user gave when making or adopting a target.
_FIELDS = {"wrong_passphrase": "/passphrase", "not_empty": "/url", "unfit_place": "/url"}


class EngineFault(Exception):
    """``code`` is an engine's: see ``vault/engine/faults.py``."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail


def error_of_job(fault: EngineFault) -> NovacronError:
    """Return the error for work in a target that exists."""
    kind = _KINDS.get(fault.code)
    if kind is None and fault.code in _FIELDS:
        kind = Unavailable
    return NovacronError(fault.detail) if kind is None else kind(fault.detail)


def error_of_input(fault: EngineFault) -> NovacronError:
    """Return the error for a target that is being made or adopted: the URL or passphrase is bad."""
    if fault.code in ("disk_full", "backup_damaged", "internal"):
        return error_of_job(fault)
    pointer = _FIELDS.get(fault.code, "/url")
    return ValidationFailed((FieldError(pointer, fault.code, fault.detail),))
