"""Tests that queries are checked once each, that few are kept, and that faults are never kept."""

from __future__ import annotations

import pytest

from controlplane.api.body import CACHED_QUERY_BYTES_MAX, QUERIES_CACHED_MAX, Reader
from controlplane.services.schemas.requests import VmQuery
from shared.errors import ValidationFailed


def test_a_query_is_checked_once() -> None:
    reader = Reader(VmQuery)
    first = reader.query(b"limit=5")
    assert first.limit == 5
    assert reader.query(b"limit=5") is first
    assert reader.query(b"limit=6").limit == 6
    for _ in range(2):
        with pytest.raises(ValidationFailed):
            reader.query(b"limit=none")


def test_few_queries_are_kept() -> None:
    reader = Reader(VmQuery)
    for number in range(3 * QUERIES_CACHED_MAX):
        assert reader.query(b"label=a%%3D%d" % number).label == (f"a={number}",)
        assert len(reader._queries) <= QUERIES_CACHED_MAX
    long = b"&".join([b"label=a%3D" + b"b" * 20] * 10)
    assert len(long) > CACHED_QUERY_BYTES_MAX
    assert reader.query(long) is not reader.query(long)
