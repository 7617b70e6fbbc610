"""Tests that every file name has a printable text, which leads back to it."""

from __future__ import annotations

import random

import pytest

from shared.backup_files.names import escaped, unescaped


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("café 文.txt".encode(), "café 文.txt"),
        (b"caf\xe9", r"caf\xe9"),
        (rb"caf\xe9", r"caf\\xe9"),
        (b"\x1b[2J\n\x7f", r"\x1b[2J\x0a\x7f"),
        ("\u202e\x9b".encode(), r"\xe2\x80\xae\xc2\x9b"),
        (b"\xed\xa0\x80", r"\xed\xa0\x80"),
    ],
)
def test_name_and_text(name: bytes, text: str) -> None:
    assert (escaped(name), unescaped(text)) == (text, name)


def test_backslash_without_an_escape_sequence_stands_for_itself() -> None:
    assert unescaped("a\\b\\x4\\xE9\\") == b"a\\b\\x4\xe9\\"


def test_random_names_are_printable_and_return() -> None:
    rng = random.Random(1)
    parts = [b"\\", b"x", b"e9", "é".encode(), "\u2028".encode(), "😀".encode()]
    for _ in range(2000):
        name = b"".join(rng.choice([*parts, rng.randbytes(1), rng.randbytes(2)]) for _ in range(8))
        assert escaped(name).isprintable()
        assert unescaped(escaped(name)) == name
