"""Tests which copies of a running guest's disk change to synchronous writes."""

from __future__ import annotations

import asyncio
import itertools
from unittest.mock import AsyncMock, Mock

import pytest

from agent.hypervisor.disk_plan import CopyMode, DiskCopy
from agent.storage import move_copying
from agent.storage.move_copying import OUTRUN_PERIOD_S, MoveCopying
from agent.storage.move_plan import PlannedCopy
from shared.messages.file_orders import FileCopy
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import DiskMove, MovedFile
from shared.text.units import GIB
from tests.worlds.core.world import desired

OLD, NEW = PoolFile(pool="old", name="a.qcow2"), PoolFile(pool="new", name="b.qcow2")
MOVE = DiskMove(
    operation="op-1",
    disk="root",
    source=OLD.pool,
    pool=NEW.pool,
    files=(MovedFile(original=OLD.name, copy=NEW.name),),
    change=1,
)


@pytest.mark.virtual_clock
@pytest.mark.parametrize(
    ("backing", "restarts"),
    [({}, True), ({"below": "lower.qcow2"}, False), ({"image": "image-1"}, False)],
)
async def test_only_a_copy_without_a_backing_file_restarts_when_it_is_outrun(
    backing: dict[str, str], restarts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    for check in ("prepare_capacity", "check_capacity"):
        monkeypatch.setattr(move_copying, check, AsyncMock())
    disks = AsyncMock()
    disks.copy_of.side_effect = (
        DiskCopy(file=NEW.name, done_bytes=done, total_bytes=done + GIB)
        for done in itertools.count(1)
    )
    copying = MoveCopying(desired(), MOVE, disks, Mock(), AsyncMock(), AsyncMock(), Mock())
    file = FileCopy(original=OLD, copy=NEW, **backing)
    copying.plan = (PlannedCopy(file=file, whole=False, size_gib=1, allocated_bytes=GIB),)

    await copying.begin_mirror(1, "vda")
    await asyncio.sleep(3 * OUTRUN_PERIOD_S)
    assert (copying.is_outrun, copying.is_watching(1)) == (restarts, not restarts)

    await copying.begin_mirror(1, "vda")
    modes = [call.args[-1] for call in disks.begin_copy.call_args_list]
    assert [mode.synchronous for mode in modes] == [False, restarts]
    await copying.stop()


def test_a_shallow_copy_is_never_synchronous() -> None:
    with pytest.raises(ValueError, match="loses data"):
        CopyMode(shallow=True, synchronous=True)
