"""Reads the options `--hardware` and `--boot`, and describes a VM's devices."""

from __future__ import annotations

from typing import Any

import click

from sdk.views.vm import HardwareSpec
from shared.parts.hardware import DiskBus, NicModel
from shared.parts.spec_parts import BootDevice

_BOOT_DEVICES = [device.value for device in BootDevice if device is not BootDevice.UNKNOWN]
_WORDS: dict[str, dict[str, str | bool]] = {
    **{x.value: {"disk_bus": x.value} for x in DiskBus if x is not DiskBus.UNKNOWN},
    **{x.value: {"nic_model": x.value} for x in NicModel if x is not NicModel.UNKNOWN},
    "windows": {"windows": True},
    "no-windows": {"windows": False},
    "virtio": {"virtio": True},
    "original": {"virtio": False},
    "boot-all-disks": {"boot_all_disks": True},
    "boot-first-disk": {"boot_all_disks": False},
}


class HardwareOption(click.ParamType[dict[str, Any]]):
    """Words with commas between them, such as ``pvscsi,vmxnet3,windows``."""

    name = "word[,word]"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> dict[str, Any]:
        if isinstance(value, dict):
            return value
        words = [word.strip().lower() for word in str(value).split(",")]
        if unknown := [repr(word) for word in words if word not in _WORDS]:
            self.fail(f"{', '.join(unknown)}: choose from {', '.join(_WORDS)}", param, ctx)
        patch: dict[str, Any] = {}
        for word in words:
            if rival := next((x for x in words if x != word and _is_rival(x, word)), ""):
                self.fail(f"{word} and {rival} are mutually exclusive", param, ctx)
            patch |= _WORDS[word]
        # The switch to virtio would hide a device that is named.
        if patch.keys() & {"disk_bus", "nic_model"}:
            patch.setdefault("virtio", False)
        return patch


class BootOrderOption(click.ParamType[list[str]]):
    """Kinds of device with commas between them, or ``default``, which is the empty list."""

    name = "device[,device]"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> list[str]:
        words = [word.strip().lower() for word in str(value).split(",")]
        if words == ["default"]:
            return []
        if unknown := [repr(word) for word in words if word not in _BOOT_DEVICES]:
            self.fail(f"{', '.join(unknown)}: choose from {', '.join(_BOOT_DEVICES)}", param, ctx)
        return words


def _is_rival(one: str, other: str) -> bool:
    return _WORDS[one].keys() == _WORDS[other].keys()


def hardware_words(hardware: HardwareSpec) -> str:
    """Describe the devices of a VM; releases before 0.6 tell of none."""
    bus, model = hardware.disk_bus or DiskBus.VIRTIO_BLK, hardware.nic_model or NicModel.VIRTIO_NET
    words = f"disks {bus}, NICs {model}"
    if hardware.virtio:
        words = f"virtio (original: {words})"
    if hardware.tpm:
        words += ", TPM 2.0"
    if hardware.boot_all_disks:
        words += "; all disks in the boot order"
    return f"{words}; for Windows" if hardware.windows else words
