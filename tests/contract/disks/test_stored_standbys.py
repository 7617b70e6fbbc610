"""Opens the standby copies that released versions made, and continues their series."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from pathlib import Path

import pytest

from agent.standby.series import SeriesStore
from shared.messages.standby_orders import ConfirmCopy
from tests.contract.disks.open_disks import written_blocks
from tests.contract.disks.standby_sample import (
    DISKS,
    POOL,
    SERIES,
    add_copy,
    finished,
    keep_copies,
    pool_directory,
    standby_node,
)
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.stored_releases import releases_since, unpack_stored
from tests.worlds.contract.hypervisor import NAME

pytestmark = pytest.mark.libvirt


async def confirmed(keeper: SeriesStore, number: int) -> tuple[str, ...]:
    """Return the backing chain that a VM would start from, lowest file first."""
    order = ConfirmCopy(
        vm=NAME, series=SERIES, revision=1, copy=f"copy-{number}", disks=DISKS, pools=("default",)
    )
    (chain,) = (await finished(keeper.confirm, order)).chains
    return chain.files


async def blocks_of(process: LibvirtProcess, chain: tuple[str, ...]) -> dict[int, int]:
    raw = process.root / "read"
    for words in (("check", "-q", POOL / chain[-1]), ("convert", "-Oraw", POOL / chain[-1], raw)):
        await asyncio.to_thread(subprocess.run, (*process.inside, "qemu-img", *words), check=True)
    return dict(written_blocks(raw))


@pytest.mark.parametrize("release", releases_since("0.6.0"))
async def test_stored_copies_are_read_and_continued_incrementally(
    release: str, debian_root: Path | None, tmp_path: Path
) -> None:
    with libvirt_process(debian_root) as process:
        shutil.copytree(unpack_stored(release, tmp_path) / "standby", pool_directory(process))
        async with standby_node(process) as (node, keeper):
            third, fourth = await confirmed(keeper, 3), await confirmed(keeper, 4)
            assert fourth == tuple(
                f"series-1.root.copy-{name}.qcow2" for name in ("1-bottom", "3", "4")
            )
            assert await blocks_of(process, third) == {2: 2, 3: 2, 4: 3}
            assert await blocks_of(process, fourth) == {2: 2, 3: 2, 4: 3, 9000: 4}

            is_incremental = await add_copy(node, keeper, 5, generation=0)
            await keep_copies(keeper, 5)

            assert is_incremental, "the dirty bitmap in the VM's disk is still used"
            fifth = await confirmed(keeper, 5)
            assert fifth == (fourth[0], "series-1.root.copy-5.qcow2")
            assert await blocks_of(process, fifth) == {2: 2, 3: 2, 4: 3, 5: 5, 9000: 4}
