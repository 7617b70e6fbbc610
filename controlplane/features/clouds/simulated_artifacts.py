"""Simulates a provider's snapshots and images. A disk is a map of its written blocks."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping

from msgspec import Struct

from shared.errors import CloudRefused
from shared.providers.port import (
    IMAGE_TYPE,
    ArtifactState,
    NewImage,
    NewUpload,
    Resource,
    ResourceType,
)
from shared.records.clouds import Artifact, ArtifactKind


class Stored(Struct):
    """An AMI has no blocks, but ``snapshots``."""

    artifact: Artifact
    blocks: dict[int, int] = {}
    is_ready: bool = False
    snapshots: tuple[str, ...] = ()


class SimulatedArtifacts:
    """With ``uploads_images``, a disk is uploaded as an image, as at OpenStack."""

    def __init__(self) -> None:
        self.stored: dict[str, Stored] = {}
        self.uploads_images = False
        self._numbers = itertools.count(1)

    def add(self, kind: ArtifactKind, tag: str, disk: str = "", size_gib: int = 0) -> Stored:
        new_id = f"{'ami' if kind is ArtifactKind.IMAGE else 'snap'}-a{next(self._numbers):016x}"
        artifact = Artifact(kind=kind, id=new_id, tag=tag, disk=disk, size_gib=size_gib)
        return self.stored.setdefault(new_id, Stored(artifact))

    def fill(self, artifact_id: str, blocks: Mapping[int, int]) -> bool:
        if (stored := self.stored.get(artifact_id)) is not None:
            stored.blocks, stored.is_ready = dict(blocks), True
        return stored is not None

    def disks_of(self, image_id: str) -> list[Stored]:
        """Return the disks of an uploaded image; none for any other."""
        if (image := self.stored.get(image_id)) is None:
            return []
        return [self.stored[snapshot] for snapshot in image.snapshots] or [image]

    def listed(self) -> Iterator[Resource]:
        for one in (stored.artifact for stored in self.stored.values()):
            kind = IMAGE_TYPE if one.kind is ArtifactKind.IMAGE else ""
            yield Resource(
                kind=ResourceType.SNAPSHOT, id=one.id, type=kind, size_gib=one.size_gib, tag=one.tag
            )

    def _find(self, tag: str, disk: str) -> Stored | None:
        found = (
            s for s in self.stored.values() if (s.artifact.tag, s.artifact.disk) == (tag, disk)
        )
        return next(found, None)

    # The calls of ``CloudApi``.

    def begin_upload(self, new: NewUpload) -> Artifact:
        kind = ArtifactKind.IMAGE if self.uploads_images else ArtifactKind.SNAPSHOT
        stored = self._find(new.tag, new.disk) or self.add(kind, new.tag, new.disk, new.size_gib)
        return stored.artifact

    def register_image(self, new: NewImage) -> Artifact:
        ids = tuple(snapshot.id for snapshot in new.snapshots)
        if not all(key in self.stored and self.stored[key].is_ready for key in ids):
            raise CloudRefused("InvalidParameterValue: a snapshot is not completed")
        image = self._find(new.tag, "") or self.add(ArtifactKind.IMAGE, new.tag)
        image.snapshots, image.is_ready = ids, True
        return image.artifact

    def artifact(self, kind: ArtifactKind, artifact_id: str) -> ArtifactState | None:
        if (stored := self.stored.get(artifact_id)) is None:
            return None
        return ArtifactState(tag=stored.artifact.tag, is_ready=stored.is_ready)

    def delete_artifact(self, kind: ArtifactKind, artifact_id: str) -> None:
        if any(artifact_id in stored.snapshots for stored in self.stored.values()):
            raise CloudRefused(f"InvalidSnapshot.InUse: an image uses {artifact_id}")
        self.stored.pop(artifact_id, None)
