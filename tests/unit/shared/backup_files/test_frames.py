"""Tests that an answer's frames are found however it is split, and that others are refused."""

from __future__ import annotations

import pytest

from shared.backup_files.frames import DATA, END, ENTRY, PAYLOAD_BYTES_MAX, BadFrame, Decoder, frame

# The data looks like the end of an answer.
FRAMES = [(ENTRY, b"{}"), (DATA, frame(END, b"{}")), (ENTRY, b"[1]"), (DATA, b"x"), (END, b"{}")]
ANSWER = b"".join(frame(*it) for it in FRAMES)


def test_every_split_into_three_pieces_has_the_same_frames() -> None:
    for first in range(len(ANSWER)):
        for second in range(first, len(ANSWER)):
            decoder, found = Decoder(), []
            for piece in (ANSWER[:first], ANSWER[first:second], ANSWER[second:]):
                assert not decoder.has_ended
                for kind, payload in decoder.feed(piece):
                    continues = kind == DATA == found[-1][0] if found else False
                    found.append((kind, (found.pop()[1] if continues else b"") + payload))
            assert (found, decoder.has_ended) == (FRAMES, True)


def test_largest_frame_is_taken() -> None:
    ((_, payload),) = Decoder().feed(frame(ENTRY, bytes(PAYLOAD_BYTES_MAX)))
    assert len(payload) == PAYLOAD_BYTES_MAX


@pytest.mark.parametrize(
    "piece",
    [
        frame(b"?", b"{}"),
        frame(DATA, b""),
        frame(ENTRY, bytes(PAYLOAD_BYTES_MAX + 1))[:5],
        ANSWER * 2,
    ],
    ids=["unknown kind", "empty", "too long", "after the end"],
)
def test_bad_frame_is_refused(piece: bytes) -> None:
    with pytest.raises(BadFrame):
        list(Decoder().feed(piece))
