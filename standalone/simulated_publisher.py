"""Simulates the publishers of the image catalog, so that the demo never contacts them."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator

from controlplane.images.catalog import BUILT_IN
from controlplane.images.download import Source
from controlplane.images.source_url import SourceUrl
from controlplane.images.sources import Fetch
from shared.text.units import MIB


class _File:
    can_go_on = False

    def __init__(self, content: bytes) -> None:
        self._content = content
        self.size_bytes = len(content)

    async def pieces(self, start: int) -> AsyncGenerator[bytes]:
        yield self._content[start:]


def with_simulated_publishers(fetch: Fetch) -> Fetch:
    """Return a function that serves the built-in entries itself, and other URLs by ``fetch``."""

    def open_source(url: SourceUrl) -> Source:
        for entry in BUILT_IN:
            if url.public_text in (entry.url, entry.checksum_url):
                # Simulated guests never read their disks, so a small raw file will do.
                disk = entry.name.encode().ljust(MIB, b"\0")
                checksum = hashlib.sha256(disk).hexdigest().encode()
                return _File(disk if url.public_text == entry.url else checksum)
        return fetch(url)

    return open_source
