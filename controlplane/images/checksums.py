"""Reads an image's SHA-256 or SHA-512 checksum from its publisher's checksum file."""

from __future__ import annotations

import codecs
import re
from contextlib import aclosing
from urllib.parse import unquote

from controlplane.images.download import Source
from shared.errors import SourceFailed, SourceRefused
from shared.parts.cluster.image_catalog import CatalogEntry
from shared.text.units import MIB

# Enough for 5,000 lines; publishers list fewer than 200 files in a folder.
FILE_BYTES_MAX = MIB

_DIGEST = r"(?P<digest>[0-9a-fA-F]{128}|[0-9a-fA-F]{64})"
# As sha256sum writes it; "*" marks binary mode.
_GNU = re.compile(rf"{_DIGEST}(?:[ \t]+\*?(?P<path>.+))?")
# As BSD's sha256, `sha256sum --tag` and OpenSSL write it.
_BSD = re.compile(rf"SHA(?:2-)?(?:256|512) ?\((?P<path>.+)\) ?= ?{_DIGEST}")


async def fetch_checksum(source: Source, entry: CatalogEntry) -> str:
    """Return the published checksum of an entry's image, from ``source``, its checksum file.

    Raises SourceFailed, SourceRefused, Disconnected.
    """
    content = bytearray()
    try:
        async with aclosing(source.pieces(0)) as pieces:
            async for piece in pieces:
                content += piece
                if len(content) > FILE_BYTES_MAX:
                    raise SourceFailed(f"it is larger than {FILE_BYTES_MAX // MIB} MiB")
        return find_checksum(bytes(content), unquote(entry.url))
    except SourceFailed as error:
        raise SourceFailed(
            f"the checksum file {entry.checksum_url} cannot be used: {error}; try again later, or "
            "have an administrator correct the catalog's entry or mirror"
        ) from error
    except SourceRefused as error:
        raise SourceRefused(
            f"the checksum file {entry.checksum_url} was not fetched: {error}"
        ) from error


def find_checksum(content: bytes, url: str) -> str:
    """Return the strongest checksum that a file lists for a URL, in hex. Raises SourceFailed.

    Other lines, such as comments and a PGP signature, are skipped.
    """
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = content.decode("utf-16" if is_utf16 else "utf-8-sig", "replace").strip()
    if text.startswith("<"):
        raise SourceFailed("it is a web page")
    name = url.rpartition("/")[2]
    lines = (line.strip() for line in text.splitlines())
    matches = (_GNU.fullmatch(line) or _BSD.fullmatch(line) for line in lines)
    listed = [(match["path"] or name, match["digest"].lower()) for match in matches if match]
    exact = {digest for path, digest in listed if url.endswith(f"/{path.removeprefix('./')}")}
    # Some publishers list the path that the file had on their build machine.
    digests = exact or {digest for path, digest in listed if path.endswith(f"/{name}")}
    if not digests:
        raise SourceFailed(f"it has no SHA-256 or SHA-512 checksum for {name}")
    if len(digests) > len(set(map(len, digests))):
        raise SourceFailed(f"it has conflicting checksums for {name}")
    return max(digests, key=len)
