"""Tests the deletion of volumes that libvirt's storage driver may not delete, with real libvirt.

Only NFS makes the driver act as a file's owner, so here its first attempt is made to fail with the
same message. `tests/machines/test_selftest.py` deletes such files on NFS.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import libvirt
import pytest

from agent.libvirt.driver import LibvirtDriver
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process

pytestmark = [pytest.mark.libvirt, pytest.mark.both_debians]

DELETED, KEPT = "vm-1-root.qcow2", "vm-2-root.qcow2"


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
async def driver(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtDriver]:
    async with libvirt_driver(libvirt_settings(libvirtd)) as made:
        yield made


async def test_a_file_that_its_owner_may_not_unlink_is_deleted(
    driver: LibvirtDriver, libvirtd: LibvirtProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in (DELETED, KEPT):
        await driver.ensure_volume("default", name, 1)
    delete, refused = libvirt.virStorageVol.delete, []

    def delete_as_owner(volume: libvirt.virStorageVol, flags: int) -> None:
        if Path(path := volume.path()).exists():
            refused.append(volume.name())
            raise libvirt.libvirtError(f"cannot unlink file '{path}': Permission denied")
        delete(volume, flags)

    monkeypatch.setattr(libvirt.virStorageVol, "delete", delete_as_owner)
    await driver.delete_volume("default", DELETED)

    assert refused == [DELETED]
    assert await driver.volumes("default") == (KEPT,)
    assert libvirtd.virsh("list", "--all", "--name").split() == []
