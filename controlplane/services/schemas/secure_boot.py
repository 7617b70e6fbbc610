"""Says whether a VM's Secure Boot is really on: it can be turned off in the firmware's menu."""

from __future__ import annotations

from shared.derived.vm_properties import UEFI_SAVED, condition
from shared.firmware.variable_store import secure_boot_is_on
from shared.model import Vm

_STATES = {True: "on", False: "off", None: "unknown"}
# Unpacking the variables of every VM would slow lists down. The key is their hash, which Python
# computes once per record, so the cache retains no variables.
_CACHED_MAX = 20_000
_cached: dict[int, str] = {}


def secure_boot_state(vm: Vm) -> str:
    """Return ``on``, ``off`` or ``unknown``; empty for a VM without Secure Boot firmware."""
    if not vm.spec.boot.secure_boot:
        return ""
    if not vm.uefi_restored and condition(vm, UEFI_SAVED) is not None:
        return _STATES[None]
    key = hash(vm.uefi_variables)
    if key not in _cached:
        if len(_cached) >= _CACHED_MAX:
            _cached.clear()
        _cached[key] = _STATES[secure_boot_is_on(vm.uefi_variables)]
    return _cached[key]
