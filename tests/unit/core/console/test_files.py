"""Tests the files of the web console: the libraries, and how all of them are served."""

from __future__ import annotations

from tests.console.vendor import SUMS, VENDOR, sums, vendored


def test_vendored_libraries_match_their_checksums() -> None:
    """`./dev vendor` writes them again; nobody changes them by hand."""
    assert len(vendored()) > 40
    assert (VENDOR / SUMS).read_text() == sums()
