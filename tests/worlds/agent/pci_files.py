"""Writes a directory that looks like the kernel's list of PCI devices."""

from __future__ import annotations

from pathlib import Path

DISPLAY, SOUND, BRIDGE = "0x030000", "0x040300", "0x060400"


def add_device(
    root: Path, address: str, *, group: int | None, driver: str = "", kind: str = DISPLAY
) -> None:
    """Add a device to ``root/devices``; without a group the node has no IOMMU."""
    device = root / "devices" / address
    device.mkdir(parents=True)
    (device / "class").write_text(f"{kind}\n")
    if driver:
        (root / "drivers" / driver).mkdir(parents=True, exist_ok=True)
        (device / "driver").symlink_to(root / "drivers" / driver)
    if group is not None:
        members = root / "groups" / str(group) / "devices"
        members.mkdir(parents=True, exist_ok=True)
        (members / address).symlink_to(device)
        (device / "iommu_group").symlink_to(members.parent)
