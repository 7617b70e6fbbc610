"""Builds container images for tests, as OCI layouts and archives."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

MEDIA = "application/vnd.oci.image"
Entry = tuple[tarfile.TarInfo, bytes]


def entry(name: str, content: bytes = b"", kind: bytes = tarfile.REGTYPE, **fields: Any) -> Entry:
    info = tarfile.TarInfo(name)
    info.type, info.size, info.mode = kind, len(content), 0o755
    for field, value in fields.items():
        setattr(info, field, value)
    return info, content


def tar_of(entries: Iterable[Entry]) -> bytes:
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for info, content in entries:
            archive.addfile(info, io.BytesIO(content))
    return written.getvalue()


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


class Layout:
    """An image with the tag ``1``; ``process`` is the ``config`` of its configuration."""

    def __init__(self, *layers: Iterable[Entry], architecture: str = "amd64", **process: Any):
        self.files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}
        tars = [tar_of(layer) for layer in layers]
        rootfs = {"type": "layers", "diff_ids": [digest_of(tar) for tar in tars]}
        config = {"os": "linux", "architecture": architecture, "config": process, "rootfs": rootfs}
        self.layers = [self.add(gzip.compress(tar, 1), "layer.v1.tar+gzip") for tar in tars]
        manifest = {
            "schemaVersion": 2,
            "mediaType": f"{MEDIA}.manifest.v1+json",
            "config": self.add(json.dumps(config).encode(), "config.v1+json"),
            "layers": self.layers,
        }
        self.manifest = self.add(json.dumps(manifest).encode(), "manifest.v1+json")
        tagged = {**self.manifest, "annotations": {"org.opencontainers.image.ref.name": "1"}}
        self.files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [tagged]}).encode()

    def add(self, blob: bytes, kind: str) -> dict[str, Any]:
        self.files[self.path_of(digest_of(blob))] = blob
        return {"mediaType": f"{MEDIA}.{kind}", "digest": digest_of(blob), "size": len(blob)}

    @staticmethod
    def path_of(digest: str) -> str:
        return f"blobs/{digest.replace(':', '/')}"

    def archive(self) -> bytes:
        return tar_of(entry(name, content) for name, content in self.files.items())

    def write(self, directory: Path) -> Path:
        for name, content in self.files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(content)
        return directory


def busybox_layer(*applets: str) -> list[Entry]:
    """Return a layer with the machine's static busybox, and the user ``app`` in a second group."""
    return [
        entry("bin/busybox", Path("/usr/bin/busybox").read_bytes()),
        *(entry(f"bin/{name}", kind=tarfile.SYMTYPE, linkname="busybox") for name in applets),
        entry("etc/passwd", b"root:x:0:0::/root:/bin/sh\napp:x:101:102::/home/app:/bin/sh\n"),
        entry("etc/group", b"root:x:0:\napp:x:102:\nmail:x:8:other,app\n"),
    ]
