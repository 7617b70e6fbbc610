"""Finds the configuration and the layers in an OCI archive, or one of ``docker save``."""

from __future__ import annotations

import posixpath
import re
import tarfile
from typing import BinaryIO

from msgspec import Struct

from controlplane.images.oci import manifests
from controlplane.images.oci.job import Blobs, Layer
from controlplane.images.oci.manifests import Descriptor, Manifest
from shared.errors import ImageUnfit

_MEMBERS_MAX = 10_000
_DIGEST_IN_NAME = re.compile(r"([0-9a-f]{64})(\.json)?$")


class _Saved(Struct, rename="pascal"):
    config: str
    layers: tuple[str, ...] | None = None


class Archive:
    """All methods raise ImageUnfit, ChecksumMismatch, TarError."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._members: dict[str, tarfile.TarInfo] = {}
        with tarfile.open(fileobj=file, mode="r:") as archive:
            for number, member in enumerate(archive):
                if number >= _MEMBERS_MAX:
                    break
                self._members[posixpath.normpath(member.name)] = member

    def blobs(self) -> Blobs:
        # Docker writes both, but its index names platforms that the archive lacks.
        if "manifest.json" in self._members:
            return self._of_docker()
        if "index.json" in self._members:
            return self._of_oci()
        raise ImageUnfit(
            "it is a tar archive without a container image: unpack it (tar -xf FILE), or write "
            "one with docker save, not docker export"
        )

    def _of_docker(self) -> Blobs:
        saved = manifests.parse(self._read("manifest.json"), tuple[_Saved, ...], "manifest")
        if len({image.config for image in saved}) != 1:
            raise ImageUnfit("it contains several images, or none: save exactly one")
        config = self._read(saved[0].config)
        if named := _DIGEST_IN_NAME.search(saved[0].config):
            manifests.verified(config, f"sha256:{named[1]}", "configuration")
        return Blobs(config, tuple(self._layer(name) for name in saved[0].layers or ()))

    def _of_oci(self) -> Blobs:
        manifest = manifests.parse(self._read("index.json"), Manifest, "index")
        for _ in range(manifests.INDEX_DEPTH_MAX):
            if manifest.manifests is not None:
                document = self._document(manifests.for_amd64(manifest.manifests), "manifest")
                manifest = manifests.parse(document, Manifest, "manifest")
        config = self._document(manifests.config_of(manifest), "configuration")
        return Blobs(config, tuple(self._layer(_path(one), one.digest) for one in manifest.layers))

    def _document(self, descriptor: Descriptor, what: str) -> bytes:
        return manifests.verified(self._read(_path(descriptor)), descriptor.digest, what)

    def _layer(self, name: str, digest: str = "") -> Layer:
        member = self._member(name)
        return Layer(member.offset_data, member.size, digest)

    def _read(self, name: str) -> bytes:
        member = self._member(name)
        self._file.seek(member.offset_data)
        return self._file.read(min(member.size, manifests.DOCUMENT_BYTES_MAX))

    def _member(self, name: str) -> tarfile.TarInfo:
        member = self._members.get(posixpath.normpath(name))
        # A layer that an image has twice is a link.
        if member is not None and (member.issym() or member.islnk()):
            base = posixpath.dirname(name) if member.issym() else ""
            member = self._members.get(posixpath.normpath(posixpath.join(base, member.linkname)))
        if member is None or not member.isreg():
            raise ImageUnfit(f"the archive lacks {name[:200]!r}: save the image again")
        return member


def _path(descriptor: Descriptor) -> str:
    return f"blobs/{descriptor.digest.replace(':', '/')}"
