"""Remembers the sources of images; secrets in a URL stay in the memory of one replica."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, cast

from controlplane.images.checksums import fetch_checksum
from controlplane.images.download import Download, Source
from controlplane.images.oci.reference import SCHEME, parse_reference
from controlplane.images.settings import ImageSettings
from controlplane.images.source_url import HIDDEN, SourceUrl, parse_source
from shared.errors import SourceRefused
from shared.parts.cluster.image_catalog import CatalogEntry
from shared.records.images import Image

if TYPE_CHECKING:
    from controlplane.images.oci.registry import Registry

# Far more than are imported at a time; beyond this the oldest are forgotten.
REMEMBERED_MAX = 1_000

Fetch = Callable[[SourceUrl], Source]


class ImageSources:
    def __init__(self, settings: ImageSettings, fetch: Fetch) -> None:
        self._settings = settings
        self._fetch = fetch
        self._urls: dict[str, SourceUrl] = {}

    def accept(self, image_id: str, url: str, *, is_dry_run: bool = False) -> str:
        """Remember the source of an image, and return its URL without secrets.

        Raises SourceRefused.
        """
        if url.startswith(SCHEME):
            parse_source(f"https://{parse_reference(url).registry}", self._settings)
            return url
        source = parse_source(url, self._settings)
        if not is_dry_run:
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
        internal = image.catalog is not None and image.catalog.internal
        return self._fetch(known or self.parse(image.source, internal))

    def registry(self, image: Image, login: Mapping[str, str]) -> Registry:
        """Return the registry from which a container image is pulled. Raises SourceRefused."""
        from controlplane.images.oci.registry import Registry

        parse = partial(parse_source, settings=self._settings)
        fetch = cast("Callable[[SourceUrl], Download]", self._fetch)
        return Registry(parse_reference(image.source), login, parse, fetch)

    def parse(self, url: str, internal: bool) -> SourceUrl:
        """Parse a URL under this replica's settings. Raises SourceRefused."""
        return parse_source(url, self._settings, internal)

    async def checksum(self, entry: CatalogEntry) -> str:
        """Fetch the checksum of an entry's latest build. Raises like ``Source.pieces``."""
        source = self._fetch(self.parse(entry.checksum_url, entry.internal))
        return await fetch_checksum(source, entry)

    def forget(self, image_id: str) -> None:
        self._urls.pop(image_id, None)
