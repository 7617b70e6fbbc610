"""Shares the fixtures of ``tests/unit/core/commands/resources/test_images.py``."""

from __future__ import annotations

from controlplane.commands.resources.images import (
    NoteCopy,
    RegisterImage,
    ReleaseImage,
    StoreContent,
)
from shared.records.images import Image, ImageFormat
from tests.worlds.core.world import LEADER, USER, CoreWorld

WHOLE, SEGMENTS = "aa" * 32, "bb" * 32


class Library(CoreWorld):
    """A cluster with images."""

    def register(self, name: str = "debian", *, source: str = "", sha256: str = "") -> str:
        """Return the id of a new image's operation."""
        importer = "r1" if source else ""
        return self.apply(
            RegisterImage(
                id=self.ids.new("image"),
                name=name,
                tenant="default",
                source=source,
                importer=importer,
                sha256=sha256,
                by=USER,
            )
        )

    def record(self, name: str = "debian") -> Image:
        image_id = self.state.id_by_name(Image, name, "default")
        assert image_id is not None
        return self.state.images[image_id].record

    def content(self, replica: str = "r1", sha256: str = WHOLE) -> StoreContent:
        return StoreContent(
            image_id=self.record().id,
            replica=replica,
            format=ImageFormat.QCOW2,
            size_bytes=10,
            virtual_bytes=512,
            sha256=sha256,
            segments_sha256=SEGMENTS,
            by=USER,
        )

    def note(self, replica: str, *, is_here: bool = True) -> None:
        self.apply(
            NoteCopy(
                image_id=self.record().id,
                replica=replica,
                segments_sha256=SEGMENTS,
                is_here=is_here,
            )
        )

    def release(self) -> None:
        self.apply(ReleaseImage(image_id=self.record().id, by=LEADER))

    def ready(self) -> str:
        """Return the id of an image that can be used."""
        self.register()
        self.apply(self.content())
        self.release()
        return self.record().id
