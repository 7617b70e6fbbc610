"""Remembers the sources of images; secrets in a URL stay in the memory of one replica."""

from __future__ import annotations

from collections.abc import Callable

from controlplane.images.download import Source
from controlplane.images.settings import ImageSettings
from controlplane.images.source_url import HIDDEN, SourceUrl, parse_source
from shared.errors import SourceRefused
from shared.records.images import Image

# Far more than are imported at a time; beyond this the oldest are forgotten.
REMEMBERED_MAX = 1_000

Fetch = Callable[[SourceUrl], Source]


class ImageSources:
    def __init__(self, settings: ImageSettings, fetch: Fetch) -> None:
        self._settings = settings
        self._fetch = fetch
        self._urls: dict[str, SourceUrl] = {}

    def accept(self, image_id: str, url: str) -> str:
        """Remember the source of an image, and return its URL without secrets.

        Raises SourceRefused.
        """
        source = parse_source(url, self._settings)
        self._urls[image_id] = source
        if len(self._urls) > REMEMBERED_MAX:
            del self._urls[next(iter(self._urls))]
        return source.public_text

    def open(self, image: Image) -> Source:
        """Return the source of an image, from its record if necessary. Raises SourceRefused."""
        known = self._urls.get(image.id)
        if known is None and HIDDEN in image.source:
            raise SourceRefused(
                "the replica that downloaded the image has stopped, and only that replica knew "
                "the secret in the URL: import the image again"
            )
        return self._fetch(known or parse_source(image.source, self._settings))

    def forget(self, image_id: str) -> None:
        self._urls.pop(image_id, None)
