"""A backup's file is read whole and unchanged, or not at all."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from controlplane.cluster_backup.format import (
    FRAME_BYTES_MAX,
    MAGIC,
    BackupReader,
    BackupWriter,
    Entry,
    Frame,
    Key,
    Summary,
)
from shared.errors import RecordUnreadable
from tests.worlds.core.backup_format import ENTRIES, HEADER, KEYS, a_file


def read(data: bytes, step: int = 1 << 20) -> tuple[list[Frame], Summary]:
    reading = BackupReader()
    frames: list[Frame] = []
    for start in range(0, len(data), step):
        frames += reading.feed(data[start : start + step])
    return frames, reading.finished()


@pytest.mark.parametrize("step", [1, 7, 1 << 20])
def test_backup_file_reads_back_as_it_was_written(step: int) -> None:
    data = a_file()
    frames, summary = read(data, step)
    assert summary == Summary(HEADER, len(KEYS), len(ENTRIES), len(data))
    assert frames[0] == HEADER
    assert frames[1:-1] == [
        *(Key(key.encode(), value) for key, value in KEYS),
        *(Entry(body) for body in ENTRIES),
    ]


def test_an_empty_cluster_has_a_backup_too() -> None:
    assert read(a_file((), ()))[1].keys == 0


def test_a_key_that_is_no_text_comes_through() -> None:
    frames, _ = read(a_file((("/novacron/\udcff", b"x"),), ()))
    assert frames[1] == Key(b"/novacron/\xff", b"x")


def test_every_flipped_bit_is_seen() -> None:
    data = a_file()
    for position in range(len(data)):
        for bit in range(8):
            broken = bytearray(data)
            broken[position] ^= 1 << bit
            with pytest.raises(RecordUnreadable):
                read(bytes(broken))


def test_every_cut_is_seen() -> None:
    data = a_file()
    for length in range(len(data)):
        with pytest.raises(RecordUnreadable):
            read(data[:length])


def test_backup_file_with_data_after_its_end_is_refused() -> None:
    for more in (b"\0", a_file(), MAGIC):
        with pytest.raises(RecordUnreadable, match="data after its end"):
            read(a_file() + more)


@settings(max_examples=300, deadline=None)
@given(st.data())
def test_any_piece_that_is_lost_repeated_or_moved_is_seen(data: st.DataObject) -> None:
    whole = a_file()
    first = data.draw(st.integers(0, len(whole) - 1))
    second = data.draw(st.integers(first + 1, len(whole)))
    piece = whole[first:second]
    for broken in (
        whole[:first] + whole[second:],
        whole[:second] + piece + whole[second:],
        whole[:first] + piece[::-1] + whole[second:],
        piece,
    ):
        if broken != whole:
            with pytest.raises(RecordUnreadable):
                read(broken)


@given(st.binary(max_size=200))
def test_data_that_is_no_backup_file_is_refused(data: bytes) -> None:
    with pytest.raises(RecordUnreadable):
        read(data)


def test_a_backup_of_a_later_form_says_so() -> None:
    with pytest.raises(RecordUnreadable, match="does not know"):
        read(a_file().replace(b"BACKUP 1", b"BACKUP 2"))


def test_a_part_that_is_too_large_is_not_waited_for() -> None:
    size = (FRAME_BYTES_MAX + 1).to_bytes(4, "big")
    with pytest.raises(RecordUnreadable, match="damaged"):
        read(MAGIC + size)


def test_a_whole_file_put_together_of_two_is_damaged() -> None:
    """Each frame is sound, and the counts are right: only the seal tells."""
    writing = BackupWriter()
    other = writing.header(replace(HEADER, epoch=4)) + writing.key(*KEYS[0])
    mine = a_file(KEYS[:1], ())
    header = len(MAGIC) + 4 + int.from_bytes(mine[len(MAGIC) : len(MAGIC) + 4], "big")
    with pytest.raises(RecordUnreadable, match="checksum"):
        read(other[:header] + mine[header:])


def test_parts_out_of_order_are_damage() -> None:
    for pieces in (("entry", "key"), ("header",)):
        writing = BackupWriter()
        made = [writing.header(HEADER)]
        for piece in pieces:
            if piece == "entry":
                made.append(writing.entry(b"e"))
            elif piece == "key":
                made.append(writing.key("/novacron/a", b""))
            else:
                made.append(writing.header(HEADER)[len(MAGIC) :])
        with pytest.raises(RecordUnreadable, match="order"):
            read(b"".join((*made, writing.end())))
