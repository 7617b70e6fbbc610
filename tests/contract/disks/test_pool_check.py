"""Tests that a pool which takes no new disks is reported, with real libvirt.

An NFS server with ``root_squash`` treats root as nobody. Here, libvirt's qemu-img runs as nobody in
the shared pool, for as long as the test wants it to.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.storage.pool_check import VOLUME
from shared.errors import HypervisorError
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process

pytestmark = [pytest.mark.libvirt, pytest.mark.both_debians]

QEMU_IMG = """\
#!/bin/sh
case "$*" in */shared/*)
    [ ! -e {squash} ] || as="setpriv --reuid=65534 --regid=65534 --clear-groups"
esac
exec $as /usr/bin/qemu-img "$@"
"""


class Export:
    """The directory of the shared pool, and its server's setting."""

    def __init__(self, root: Path) -> None:
        self.directory = root / "shared"
        self.squash = root / "root_squash"

    def files(self) -> list[str]:
        return sorted(path.name for path in self.directory.iterdir())


@pytest.fixture(scope="module")
def server() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name, pytest.MonkeyPatch.context() as patch:
        root = Path(name)
        root.chmod(0o755)
        (root / "qemu-img").write_text(QEMU_IMG.format(squash=Export(root).squash))
        (root / "qemu-img").chmod(0o755)
        patch.setenv("PATH", name, prepend=os.pathsep)
        yield root


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None, server: Path) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
def export(server: Path) -> Iterator[Export]:
    made = Export(server)
    made.directory.mkdir(mode=0o755)
    yield made
    made.squash.unlink(missing_ok=True)
    shutil.rmtree(made.directory)


@pytest.fixture
async def driver(libvirtd: LibvirtProcess, export: Export) -> AsyncIterator[LibvirtDriver]:
    async with libvirt_driver(libvirt_settings(libvirtd, shared_dir=export.directory)) as made:
        yield made


async def usable_pools(driver: LibvirtDriver) -> list[str]:
    facts = await driver.facts()
    usable = [pool.name for pool in facts.pools if pool.free_gib > 0]
    assert {pool.name for pool in facts.pools} - set(usable) == set(facts.pool_faults)
    return usable


@pytest.mark.parametrize(("mode", "cause"), [(0o755, "Permission denied"), (0o777, "user nobody")])
async def test_a_pool_with_root_squash_is_unusable_until_it_is_exported_without(
    driver: LibvirtDriver, export: Export, mode: int, cause: str
) -> None:
    export.directory.chmod(mode)
    export.squash.touch()

    assert await usable_pools(driver) == ["default"]
    fault = (await driver.facts()).pool_faults["shared"]
    assert cause in fault
    assert fault.endswith("export it with no_root_squash")
    assert "qemu-img" not in fault
    export.squash.unlink()
    assert await usable_pools(driver) == ["default", "shared"]
    assert export.files() == []


async def test_a_pool_is_checked_again_after_an_error_and_its_disks_stay_in_use(
    driver: LibvirtDriver, export: Export
) -> None:
    await driver.ensure_volume("shared", "vm-1-root.qcow2", 1)
    assert await usable_pools(driver) == ["default", "shared"]
    export.squash.touch()
    assert await usable_pools(driver) == ["default", "shared"], "no write while all is well"

    with pytest.raises(HypervisorError, match="Permission denied"):
        await driver.ensure_volume("shared", "vm-2-root.qcow2", 1)

    assert await usable_pools(driver) == ["default"]
    await driver.ensure_volume("shared", "vm-1-root.qcow2", 1, make=False)


async def test_the_volume_of_an_interrupted_check_is_deleted(
    driver: LibvirtDriver, export: Export
) -> None:
    (export.directory / VOLUME).touch()

    assert await usable_pools(driver) == ["default", "shared"]
    assert export.files() == []
