"""Tests what a helper does with the files of a merge, by what QEMU 7.2 says of their nodes."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from agent.hypervisor.disk_plan import Merge
from agent.libvirt.disks import unlocked_merges
from agent.libvirt.storage.qcow2_header import PAGE_BYTES, empty_file
from shared.errors import HypervisorError

BITMAPS = [{"name": "backup-1", "recording": True}]


def node(name: str, *, is_loaded: bool = True, below: str = "", **data: Any) -> dict[str, Any]:
    image = {"cluster-size": 65536, "format-specific": {"data": {"compat": "1.1", **data}}}
    loaded = {"dirty-bitmaps": data["bitmaps"]} if is_loaded and "bitmaps" in data else {}
    return {"file": name, "image": image | ({"backing-filename": below} if below else {})} | loaded


@pytest.mark.parametrize(
    ("lower", "upper", "refusal"),
    [
        (node("a", below="image", bitmaps=BITMAPS), node("b", bitmaps=BITMAPS), ""),
        (node("a", compat="0.10"), node("b"), ""),
        (node("a", below="image", compat="0.10"), node("b"), "Stop the VM"),
        (node("a"), node("b", is_loaded=False, bitmaps=BITMAPS), "resume it"),
        (node("a", is_loaded=False, bitmaps=BITMAPS), node("b"), "resume it"),
    ],
)
def test_merge_that_would_lose_zeros_or_marked_changes_is_refused(
    lower: dict[str, Any], upper: dict[str, Any], refusal: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    devices, copied = [{"inserted": {"image": {"backing-image": {"filename": "b"}}}}], []
    monkeypatch.setattr(unlocked_merges, "nodes_by_volume", lambda _: {"a": lower, "b": upper})
    monkeypatch.setattr(unlocked_merges, "ask_qemu", lambda *_: devices)
    monkeypatch.setattr(
        unlocked_merges, "copy_bitmaps_to_top", lambda *all_: copied.append(all_[1])
    )
    if refusal:
        with pytest.raises(HypervisorError, match=refusal):
            unlocked_merges._prepare_guest(None, Merge("vda", "b", "a"))
    else:
        unlocked_merges._prepare_guest(None, Merge("vda", "b", "a"))
    assert copied == ([] if refusal else [upper, lower])


@pytest.mark.parametrize(
    ("version", "autoclear", "written"), [(3, 3, 2), (3, 2, None), (2, 1, None)]
)
async def test_helper_does_not_find_the_bitmap_directory_that_the_guest_reads(
    version: int, autoclear: int, written: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    head, steps = bytearray(empty_file(2**30)[:PAGE_BYTES]), []
    head[7], head[95] = version, autoclear

    async def in_helper(*arguments: Any) -> None:
        await asyncio.to_thread(arguments[-1], Mock(), asyncio.Event())

    store = Mock(read=AsyncMock(return_value=bytes(head)))
    store.write_header = AsyncMock(side_effect=lambda *call: steps.append(call))
    for name in ("check_generation", "_prepare_guest", "pin", "_await_job"):
        monkeypatch.setattr(unlocked_merges, name, Mock(return_value=[]))
    monkeypatch.setattr(unlocked_merges, "encryption_of", Mock(return_value={}))
    monkeypatch.setattr(unlocked_merges, "ask_qemu", lambda *call, **_: steps.append(call[1]))
    monkeypatch.setattr(unlocked_merges, "_in_helper", in_helper)
    monkeypatch.setattr(unlocked_merges, "store_of", lambda *_: store)
    pools = Mock(target=AsyncMock(return_value=Path("/pool")))
    await unlocked_merges.commit(Mock(), pools, "vm", 1, "default", Merge("vda", "b", "a"), Mock())
    expected = [] if written is None else [("a", head[:95] + bytes([written]))]
    assert steps[: steps.index("blockdev-add")] == expected
