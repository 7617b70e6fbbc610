"""Asks for a confirmation before the data of encrypted disks leaves in clear."""

from __future__ import annotations

from collections.abc import Iterable

from shared.errors import FieldError, ValidationFailed
from shared.model import Vm


def check_clear_allowed(vm: Vm, disks: Iterable[str], *, is_allowed: bool) -> None:
    """Raise ValidationFailed if encrypted data would leave in clear without a confirmation."""
    if not is_allowed and (names := [disk for disk in disks if vm.disks.key_of(disk)]):
        message = (
            f"the data of encrypted disks ({', '.join(names)}) would be written in clear: confirm "
            "that with --allow-clear"
        )
        raise ValidationFailed((FieldError("/allow_clear", "leaves_in_clear", message),))
