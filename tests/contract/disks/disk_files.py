"""Compares disk files with qemu-img, by the content that a guest would see."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path


def qemu_img(*arguments: str | Path) -> None:
    subprocess.run(["qemu-img", *arguments], stdout=subprocess.DEVNULL, check=True)


def shows(disk: Path, data: bytes) -> bool:
    """Return whether a qcow2 disk shows exactly this data, followed by zeros."""
    with tempfile.NamedTemporaryFile() as expected:
        expected.write(data)
        expected.flush()
        return shows_the_same(disk, Path(expected.name), other_format="raw")


def shows_the_same(disk: Path, other: Path, other_format: str = "qcow2") -> bool:
    """Return whether a guest reads the same from both; trailing zeros do not count."""
    command = ("qemu-img", "compare", "-U", "-f", "qcow2", "-F", other_format, disk, other)
    compared = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    assert compared.returncode in (0, 1), compared.stdout
    return compared.returncode == 0
