"""Tests the files that keep the download state of a node's image copies."""

from __future__ import annotations

from pathlib import Path

from agent.storage.image_state import DownloadState, DownloadStateFiles, segment_count, segment_size
from shared.records.images import SEGMENT_BYTES
from tests.image_replicas import IMAGE

SIZE_BYTES = 2 * SEGMENT_BYTES + 1


def a_note() -> DownloadState:
    return DownloadState(
        image=IMAGE, size_bytes=SIZE_BYTES, digests=bytes(96), there=bytes(3), boot_id="boot-1"
    )


def test_notes_outlive_their_writer(tmp_path: Path) -> None:
    notes = DownloadStateFiles(tmp_path / "images")
    assert notes.read() == []
    notes.write(a_note())
    further = a_note().with_segment(0)
    notes.write(further)
    assert DownloadStateFiles(tmp_path / "images").read() == [further]
    notes.delete(IMAGE)
    notes.delete(IMAGE)
    assert notes.read() == []


def test_unreadable_download_state_is_skipped(tmp_path: Path) -> None:
    notes = DownloadStateFiles(tmp_path)
    notes.write(a_note())
    (tmp_path / "image-torn").write_bytes(b"\x00")
    # What a write has left that was cut off.
    (tmp_path / f".{IMAGE}.0123").write_bytes(b"")
    assert notes.read() == [a_note()]


def test_segments_are_counted_one_by_one() -> None:
    assert segment_count(SIZE_BYTES) == 3
    assert [segment_size(SIZE_BYTES, n) for n in range(3)] == [SEGMENT_BYTES, SEGMENT_BYTES, 1]
    note = a_note().with_segment(2)
    assert (note.missing(), note.bytes_there()) == (0, 1)
    note = note.with_segment(0)
    assert (note.missing(), note.bytes_there()) == (1, SEGMENT_BYTES + 1)
    assert note.with_segment(1).missing() is None
    assert note.with_segment(1).bytes_there() == SIZE_BYTES
