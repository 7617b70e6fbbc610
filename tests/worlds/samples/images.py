"""Samples of images and of the messages that bring them to nodes."""

from __future__ import annotations

from shared.records import images
from tests.worlds.samples.cluster import CATALOG_ENTRY
from tests.worlds.samples.containers import CONTAINER_IMAGE
from tests.worlds.samples.library import AT, PROBLEM

IMAGES = (
    images.Image(
        id="image-1",
        name="debian-12",
        tenant="acme",
        created_at=AT,
        updated_at=AT,
        state=images.ImageState.FAILED,
        source="https://example.org/debian-12.qcow2",
        importer="r1",
        format=images.ImageFormat.QCOW2,
        size_bytes=1,
        virtual_bytes=2,
        sha256="00" * 32,
        segments_sha256="11" * 32,
        replicas=("r1", "r2"),
        fault=PROBLEM,
        protected=True,
        catalog=CATALOG_ENTRY,
        checksum="22" * 64,
        replaces="image-0",
        superseded=True,
        first_build="image-0",
        container=CONTAINER_IMAGE,
        login="seed-2",
        from_vm=images.VmOrigin(
            vm="web-1", disk="root", operation="op-1", cleaned=True, may_share=True, quiesced=True
        ),
    ),
    images.ImageRequest(image="image-1", first=3),
    images.ImageHead(digests=b"digest"),
    images.ImagePiece(data=memoryview(b"content")),
    images.ImageRefused(problem=PROBLEM),
)
