"""Opens the pools, markers, TPM states and RBD images of released versions."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.pools import MARKER
from agent.pools.markers import parse_marker
from shared.firmware.tpm_state import identity_of
from shared.runtime.ids import domain_uuid
from tests.contract.disks.disk_files import rbd_copy
from tests.contract.disks.node_sample import (
    AFTER,
    BASE_CONTENT,
    BEFORE,
    IN_CEPH,
    SHARE,
    settings_in,
    share_of,
    verify_marker,
    with_tpm,
)
from tests.contract.disks.open_disks import written_blocks
from tests.contract.hypervisor_worlds import ceph_driver, libvirt_driver
from tests.contract.libvirt_process import libvirt_process
from tests.image_replicas import IMAGE
from tests.lab.ceph import POOL, Ceph
from tests.stored_releases import releases_since, unpack_stored
from tests.worlds.contract.guest_disks import ROOT, ROOT_1
from tests.worlds.contract.hypervisor import NAME, remove_all, run_guest

pytestmark = pytest.mark.libvirt


@pytest.fixture(params=releases_since("0.7.0"))
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return unpack_stored(request.param, tmp_path) / "node"


async def test_a_node_knows_its_pool_and_its_marker_and_runs_the_tpm(stored: Path) -> None:
    marker = parse_marker((stored / MARKER).read_bytes())
    state, uuid = (stored / "tpm2-00.permall").read_bytes(), domain_uuid(NAME)
    assert marker is not None
    with libvirt_process(None) as process:
        share_of(process).mkdir()
        shutil.copy(stored / MARKER, share_of(process))
        async with libvirt_driver(settings_in(process, stored)) as driver:
            assert SHARE.name in driver.pools.shared
            pool = replace(SHARE, marker_id=marker.id)
            verdict = await verify_marker(driver, pool, for_disk=False)
            assert (verdict.fault, verdict.marker) == ("", marker)

            await driver.tpm.put(uuid, state)
            await run_guest(driver, with_tpm())
            await driver.stop(NAME, 1)
            assert identity_of(await driver.tpm.read(uuid) or b"") == identity_of(state) != ""
            await remove_all(driver)


@pytest.mark.long
async def test_a_ceph_pool_has_its_marker_and_all_layers_of_a_disk(
    stored: Path, ceph: Ceph
) -> None:
    with libvirt_process(None) as process:
        ceph.admin("rados", "-p", POOL, "import", str(stored / "ceph-pool"))
        async with ceph_driver(process) as driver:
            assert (await verify_marker(driver, IN_CEPH, for_disk=False)).marker
            assert (await driver.disks.content("default")).below == {
                ROOT: f"{IMAGE}.img",
                ROOT_1: ROOT,
            }
            at_snapshot = {0: BASE_CONTENT} | BEFORE
            assert blocks_of(ROOT, stored) == at_snapshot
            assert blocks_of(ROOT_1, stored) == at_snapshot | AFTER


def blocks_of(volume: str, directory: Path) -> dict[int, int]:
    raw = directory / "read"
    subprocess.run(("qemu-img", "convert", "-Oraw", rbd_copy(volume, directory), raw), check=True)
    return dict(written_blocks(raw))
