"""Creates, inspects and deletes the Glance images by which disks are transferred."""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Iterator

from shared.errors import CloudRefused, CloudUnreachable
from shared.providers.openstack_calls import IMAGES, Json, OpenStackCalls, Refusal
from shared.providers.port import (
    IMAGE_TYPE,
    TAG,
    ArtifactState,
    NewImage,
    NewUpload,
    Resource,
    ResourceType,
)
from shared.records.clouds import Artifact, ArtifactKind
from shared.text.units import GIB

# The ref of a server's only disk.
ROOT = "root"
_QUOTAS = {
    "image_size_total": "MiB of images",
    "image_count_total": "images",
    "image_count_uploading": "uploads at once",
}


class GlanceImages(OpenStackCalls):
    def snapshot_disks(self, instance_id: str, tag: str) -> tuple[Artifact, ...]:
        # An image that cannot be reached could not be deleted.
        self.check_service(IMAGES)
        if (server := self.get("server", instance_id)) is None:
            raise CloudRefused(f"the instance {instance_id} does not exist")
        if not server.get("image"):
            raise CloudRefused("the server boots from a volume, so its image would have no data")
        body = {"createImage": {"name": f"novacron/{tag}", "metadata": {TAG: tag}}}
        image_id = self.call("POST", f"/servers/{instance_id}/action", body)["image_id"]
        size_gib = server["flavor"]["disk"]
        return (
            Artifact(kind=ArtifactKind.IMAGE, id=image_id, tag=tag, disk=ROOT, size_gib=size_gib),
        )

    def begin_upload(self, new: NewUpload) -> Artifact:
        image_id = str(uuid.uuid5(uuid.NAMESPACE_URL, f"novacron:{new.tag}/{new.disk}"))
        body = {
            "id": image_id,
            "name": f"novacron/{new.tag}",
            "visibility": "private",
            "container_format": "bare",
            "disk_format": "qcow2",
            "min_disk": new.size_gib,
            "hw_firmware_type": "uefi" if new.uefi else "bios",
            **({"hw_machine_type": "q35"} if new.uefi else {}),
            TAG: new.tag,
        }
        try:
            self.call("POST", "/images", body, IMAGES)
        except Refusal as error:
            # A repeated request may be refused for the quota that the first one has used up.
            if error.status not in (409, 413) or (self.image(image_id) or {}).get(TAG) != new.tag:
                raise
        return Artifact(
            kind=ArtifactKind.IMAGE, id=image_id, tag=new.tag, disk=new.disk, size_gib=new.size_gib
        )

    def register_image(self, new: NewImage) -> Artifact:
        raise CloudRefused("a Glance image is bootable as it is")

    def artifact(self, kind: ArtifactKind, artifact_id: str) -> ArtifactState | None:
        _check_kind(kind)
        if (image := self.image(artifact_id)) is None:
            return None
        status = image["status"]
        return ArtifactState(
            tag=image.get(TAG, ""),
            is_ready=status == "active",
            failure=f"the image is {status}" if status in ("killed", "deactivated") else "",
        )

    def delete_artifact(self, kind: ArtifactKind, artifact_id: str) -> None:
        _check_kind(kind)
        self._by_id("DELETE", "image", artifact_id, IMAGES)

    def image(self, image_id: str) -> Json | None:
        image = self._by_id("GET", "image", image_id, IMAGES)
        if image is not None and image["id"] != image_id:
            raise CloudUnreachable(f"the provider was asked for {image_id}, and described another")
        return None if image is None or image["status"] in ("deleted", "pending_delete") else image

    def image_obstacles(self) -> Iterator[str]:
        """Yield why no image can be transferred. Only an attempt tests the other policies."""
        try:
            self.check_service(IMAGES)
            self.call("GET", "/images?limit=1", service=IMAGES)
        except Refusal as error:
            yield f"Glance refuses the credential ({error}): ask the provider to allow images"
        except CloudRefused as error:
            yield str(error)
        if {role["name"] for role in self._login.get("roles", ())} == {"reader"}:
            yield "the credential lacks the role member: create one that has it"

    def _quota_obstacles(self) -> Iterator[str]:
        """Glance tells its quotas since Yoga, and only those that Keystone keeps."""
        usage: Json = {}
        with contextlib.suppress(CloudRefused, CloudUnreachable):
            usage = self.call("GET", "/info/usage", service=IMAGES).get("usage", {})
        for name, unit in _QUOTAS.items():
            if name in usage and 0 <= (limit := usage[name]["limit"]) <= usage[name]["usage"]:
                remedy = "delete images, or ask the provider for more"
                yield f"the project's quota of {limit} {unit} is used up: {remedy}"

    def _tagged_images(self) -> list[Resource]:
        try:
            self.check_service(IMAGES)
        except CloudRefused:
            return []  # Without Glance, this replica creates no image.
        project = self._login["project"]["id"]
        return [
            Resource(
                kind=ResourceType.SNAPSHOT,
                id=image["id"],
                name=image.get("name") or "",
                type=IMAGE_TYPE,
                size_gib=-(-(image.get("size") or 0) // GIB),
                tag=image[TAG],
            )
            for image in self._list(f"/images?owner={project}&limit=1000", "images", IMAGES)
            if TAG in image and image.get("owner") == project
        ]


def _check_kind(kind: ArtifactKind) -> None:
    if kind is not ArtifactKind.IMAGE:
        raise CloudRefused("at OpenStack, disks are transferred only as images")
