"""Downloads and uploads the data of Glance images."""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, cast

from shared.providers.openstack import OpenStack
from shared.providers.openstack_calls import Json, parsed
from shared.text.units import GIB, MIB
from vault.clouds.patience import awaited
from vault.clouds.pieces import Pieces
from vault.importer.formats.disk_files import open_disk
from vault.importer.formats.source_file import Place
from vault.importer.frames import SourceRequestFailed, SourceSilent
from vault.importer.nbd_export import NbdExport

# A download leaves so much free for the vault's own state.
RESERVE_BYTES = GIB
# Glance resets an image when it notices that its upload was interrupted.
SAVING_LIMIT_S = 600.0
_HASHES = ("sha512", "sha256", "sha384")


class _Checksums:
    """Glance has MD5, and since Rocky a second hash that its operator chooses."""

    def __init__(self, algorithm: str) -> None:
        self._algorithm = algorithm
        self._hashes = {"checksum": hashlib.md5(usedforsecurity=False)}
        if algorithm in _HASHES:
            self._hashes["os_hash_value"] = cast("hashlib._Hash", hashlib.new(algorithm))
        self.length = 0

    def update(self, data: bytes) -> None:
        self.length += len(data)
        for each in self._hashes.values():
            each.update(data)

    def compare(self, image: Json) -> list[bool]:
        """Return for each checksum that the image has whether it is equal."""
        if image.get("os_hash_algo") != self._algorithm:
            image = image | {"os_hash_value": None}
        return [image[k] == own.hexdigest() for k, own in self._hashes.items() if image.get(k)]


def open_image(cloud: OpenStack, image_id: str, server_id: str, scratch: Path) -> NbdExport:
    """Download an image into a file without a name, which ends with its reader."""
    image = _settled(cloud, image_id, ("active",))
    if image.get("instance_uuid", server_id) != server_id:
        raise SourceRequestFailed(f"the image {image_id} is not a snapshot of {server_id}")
    if image["disk_format"] not in ("raw", "qcow2") or image["container_format"] != "bare":
        found = f"{image['disk_format']} in the container {image['container_format']}"
        raise SourceRequestFailed(f"the image {image_id} is {found}: import it from a file")
    with _own_errors(scratch):
        scratch.mkdir(mode=0o700, exist_ok=True)
        if shutil.disk_usage(scratch).free < (needed := image["size"] + RESERVE_BYTES):
            raise SourceRequestFailed(
                f"the vault needs {-(-needed // GIB)} GiB free in {scratch} for the image: free "
                "space, or mount a larger file system there"
            )
        with tempfile.TemporaryFile(dir=scratch) as file:
            _download(cloud, image, file, scratch)
            place = Place(f"/proc/{os.getpid()}/fd/{file.fileno()}")
            return NbdExport(open_disk(place, image["disk_format"]).image.options)


def upload(cloud: OpenStack, image_id: str, pieces: Pieces) -> None:
    """Fill an image. One that is active is only compared: Glance may keep a truncated upload."""
    image = _settled(cloud, image_id, ("queued", "active"), SAVING_LIMIT_S)
    length, checksums = (
        pieces.open(as_qcow2=True),
        _Checksums(image.get("os_hash_algo") or "sha512"),
    )

    def body() -> Iterator[bytes]:
        for _, data in pieces:
            checksums.update(data)
            yield data

    if image["status"] == "active":
        for _ in body():
            pass
    else:
        reply = cloud.stream(f"/images/{image_id}/file", body=body(), length=length)
        if reply.status == 413:  # also from a proxy
            raise SourceRequestFailed(
                f"the provider refuses an image of {-(-length // MIB)} MiB: ask for a higher "
                "quota or size limit"
            )
        if reply.status in (401, 409):
            raise SourceSilent(f"Glance has interrupted the upload (HTTP {reply.status})")
        parsed(reply, "PUT")
        image = _settled(cloud, image_id, ("active",), SAVING_LIMIT_S)
    results = checksums.compare(image)
    if image["size"] != length or not results or not all(results):
        raise SourceRequestFailed(f"the image {image_id} differs from what was sent: try again")


def _download(cloud: OpenStack, image: Json, file: IO[bytes], scratch: Path) -> None:
    checksums = _Checksums(image.get("os_hash_algo") or "")

    def write(data: bytes) -> None:
        checksums.update(data)
        if checksums.length > image["size"]:
            raise SourceRequestFailed(f"the image {image['id']} is longer than Glance says")
        with _own_errors(scratch):
            if data == bytes(len(data)):
                file.seek(len(data), os.SEEK_CUR)
            else:
                file.write(data)

    reply = cloud.stream(f"/images/{image['id']}/file", sink=write)
    if reply.status == 204:
        raise SourceRequestFailed(f"the image {image['id']} has no data")
    if reply.status != 200:
        parsed(reply, "GET")
    # A snapshot that Nova has cloned within Ceph has no checksum.
    if checksums.length != image["size"] or not all(checksums.compare(image)):
        raise SourceSilent(f"the download of {image['id']} has a wrong length or checksum")
    file.truncate()
    file.flush()


def _settled(cloud: OpenStack, image_id: str, wanted: tuple[str, ...], *limit_s: float) -> Json:
    def read() -> Json | None:
        image = cloud.image(image_id)
        if image is None or image["status"] in ("killed", "deactivated"):
            # Nova deletes the image of a snapshot that has failed.
            raise SourceRequestFailed(f"the image {image_id} has failed, or was deleted")
        return image if image["status"] in wanted else None

    return awaited(read, f"the image {image_id} is still being saved", *limit_s)


@contextlib.contextmanager
def _own_errors(scratch: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise SourceRequestFailed(
            f"the vault cannot write to {scratch}: {error.strerror}"
        ) from None
