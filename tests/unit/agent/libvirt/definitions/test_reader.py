"""Tests that a VM's files are found at their present paths after its pool has moved."""

from __future__ import annotations

import errno
from pathlib import Path
from unittest.mock import Mock

import libvirt
import pytest
from lxml import etree

from agent.drift.comparison import foreign_files
from agent.hypervisor.definitions import DefinedDisk, Definition, Definitions
from agent.libvirt.definitions.reader import resolved
from tests.worlds.agent.drift import DIRECTORIES, ROOT, WANTED, layer


def refusal(code: int, errno_: int = 0) -> libvirt.libvirtError:
    error = libvirt.libvirtError("refused")
    error.err = (code, 0, "", 0, "", "", "", errno_, 0)
    return error


def libvirt_with(*files: str) -> Mock:
    """Return a connection to a libvirt that finds these files, and of pools only ``default``."""

    def known(directory: str) -> Mock:
        def look_up(name: str) -> Mock:
            if f"{directory}/{name}" not in files:
                raise refusal(libvirt.VIR_ERR_NO_STORAGE_VOL)
            return Mock(XMLDesc=lambda flags: "<volume/>")

        return Mock(storageVolLookupByName=look_up)

    def look_at(xml: str, flags: int) -> Mock:
        directory = str(etree.fromstring(xml).findtext("./target/path"))
        if not any(file.startswith(f"{directory}/") for file in files):
            raise refusal(libvirt.VIR_ERR_SYSTEM_ERROR, errno.ENOENT)
        return known(directory)

    connection = Mock(spec=libvirt.virConnect)
    connection.storageVolLookupByPath.side_effect = refusal(libvirt.VIR_ERR_NO_STORAGE_VOL)
    connection.listAllStoragePools.return_value = []
    connection.storagePoolCreateXML.side_effect = look_at
    connection.storagePoolLookupByName.return_value = known("/pool")
    return connection


@pytest.mark.parametrize("kind", ["qcow2", "raw"])
@pytest.mark.parametrize(
    ("there", "held"),
    [
        ((f"/pool/{ROOT}",), False),
        ((f"/pool/{ROOT}", "/old/another"), False),
        ((f"/pool/{ROOT}", f"/old/{ROOT}"), True),
        (("/old/another",), True),
    ],
)
def test_a_vm_starts_after_its_pool_has_moved(
    there: tuple[str, ...], held: bool, kind: str
) -> None:
    """Unless a file is left at the old path, which may be newer, or the pool has none."""
    old = Definition(
        disks=(DefinedDisk(target="vda", format=kind, layers=(layer(f"/old/{ROOT}"),)),)
    )
    directories = {"default": Path("/pool")}
    seen = resolved(libvirt_with(*there), Definitions(persistent=old), WANTED, directories)
    assert seen.persistent is not None
    found = foreign_files(WANTED, seen.persistent, DIRECTORIES, runs=False, settled=True)
    assert bool(found) is held
