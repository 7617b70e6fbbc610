"""Tests the reading of hand-written files: every common encoding, and errors for the rest."""

from __future__ import annotations

import codecs
import gzip
import io
import os
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from shared.errors import TextUnreadable
from shared.text.documents import parse_json, parse_toml
from shared.text.text_files import (
    TEXT_BYTES_MAX,
    decode_text,
    read_given,
    read_text,
    unpacked,
)

TEXT = 'name = "Köln"\nteam = "a"\n'
PLAIN = 'name = "x"\nteam = "a"\n'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        codecs.BOM_UTF8 + TEXT.encode(),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-16-le"),
        TEXT.encode("utf-16-be"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        TEXT.replace("\n", "\r\r\n").encode("utf-16"),
        TEXT.replace("\n", f"\n{codecs.BOM_UTF8.decode()}", 1).encode(),
    ],
)
def test_text_is_the_same_however_it_was_saved(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "a.toml").write_bytes(data)

    assert read_text(tmp_path / "a.toml") == TEXT


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (TEXT.encode("latin-1"), "byte 0xF6 at line 1, character 10 is not UTF-8: save it as UTF"),
        (b"a\r\nb\rc\xfc", "byte 0xFC at line 3, character 2"),
        (TEXT.encode("utf-32"), "is UTF-32: save it as UTF-8"),
        (PLAIN.encode("utf-32-be"), "is UTF-32: save it as UTF-8"),
        (b"a\nb\0c", "NUL byte at line 2, character 2"),
        (TEXT.encode("utf-16")[:-1], "is truncated"),
        (gzip.compress(b"a", mtime=0), "is compressed"),
        (b"PK\x03\x04docx", "office document"),
    ],
)
def test_undecodable_text_is_refused_with_its_place(data: bytes, reason: str) -> None:
    with pytest.raises(TextUnreadable, match=rf"^a\.toml: .*{reason}"):
        decode_text(data, "a.toml")


def test_unreadable_file_is_refused_with_its_reason_without_blocking(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shared.text.text_files._WRITER_LIMIT_MS", 1)
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "large").write_bytes(b"a" * (TEXT_BYTES_MAX + 1))
    reasons = {
        "gone": "there is no such file",
        ".": "it is a directory",
        "pipe": "is a pipe without a writer",
        "large": "larger than 1024 KiB",
        "large/a": "there is no such file",
        "a\0b": "is not a file name",
    }
    for name, reason in reasons.items():
        with pytest.raises(TextUnreadable, match=reason):
            read_text(tmp_path / name)
    with pytest.raises(TextUnreadable, match="larger than"):
        read_text(Path("/dev/zero"))


def test_a_pipe_is_read_to_its_end(tmp_path: Path) -> None:
    """As a shell makes one for ``--user-data <(…)``; its writer may begin later than we do."""
    os.mkfifo(tmp_path / "pipe")
    text = PLAIN * 10_000
    writer = threading.Thread(target=lambda: (tmp_path / "pipe").write_text(text))
    writer.start()

    assert read_text(tmp_path / "pipe") == text
    writer.join()


def test_a_hyphen_is_standard_input(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(TEXT.encode("utf-16"))))
    assert read_given("-") == TEXT
    monkeypatch.setattr(sys, "stdin", None)
    with pytest.raises(TextUnreadable, match="standard input is closed"):
        read_given(Path("-"))


def test_compressed_text_is_unpacked_within_its_limit() -> None:
    packed = gzip.compress(TEXT.encode())
    assert unpacked(packed, "a") == unpacked(TEXT.encode(), "a") == TEXT.encode()
    for data, reason in (
        (gzip.compress(bytes(2 * TEXT_BYTES_MAX), mtime=0), "larger"),
        (packed[:-9], "truncated"),
        (packed[:10] + b"\xff" * 20, "damaged"),
    ):
        with pytest.raises(TextUnreadable, match=reason):
            unpacked(data, "a")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a = 1\nb = “x”\n", 'line 2 has “ (U+201C): write "'),
        ("a\u00a0= 1", r"line 1 has U\+00A0: it looks like a space"),
        ("a: 1", "line 1"),
        ("```toml\na = 1\n```", "a Markdown fence"),
    ],
)
def test_a_fault_of_toml_names_the_character_behind_it(text: str, reason: str) -> None:
    with pytest.raises(
        TextUnreadable, match=reason.replace("(U+", r"\(U\+").replace("C):", r"C\):")
    ):
        parse_toml(text, "a.toml")


def test_a_fault_of_json_has_its_line() -> None:
    with pytest.raises(TextUnreadable, match="line 3 column 1"):
        parse_json('{"a": 1,\n"b": 2,\n]', "a.json")
