"""The simulated Internet that images are fetched from: contents by URL."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator

from controlplane.images.source_url import SourceUrl
from shared.errors import SourceFailed
from shared.text.units import KIB

PIECE_BYTES = 256 * KIB
# Of one piece, at 25 MB/s.
PIECE_S = 0.01


class Web:
    def __init__(self) -> None:
        self.contents: dict[str, bytes] = {}

    def fetch(self, url: SourceUrl) -> Published:
        return Published(self, url.public_text)


class Published:
    """``controlplane.images.download.Source`` of one URL."""

    def __init__(self, web: Web, url: str) -> None:
        self._web = web
        self._url = url
        self.size_bytes = 0

    @property
    def can_go_on(self) -> bool:
        return True

    async def pieces(self, start: int) -> AsyncGenerator[bytes]:
        content = self._web.contents.get(self._url)
        if content is None:
            raise SourceFailed("it answers 404")
        self.size_bytes = len(content)
        for at in range(start, len(content), PIECE_BYTES):
            await asyncio.sleep(PIECE_S)
            yield content[at : at + PIECE_BYTES]
