"""Creates, inspects and deletes the EBS snapshots and AMIs by which disks are transferred."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterator

from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.providers.aws_calls import AwsCalls, Json, Refusal, missing_sentence, only, tags_of
from shared.providers.port import (
    IMAGE_TYPE,
    TAG,
    ArtifactState,
    NewImage,
    NewUpload,
    Resource,
    ResourceType,
)
from shared.providers.transport import public_message
from shared.records.clouds import Artifact, ArtifactKind

UNKNOWN_SNAPSHOT = "snap-00000000000000000"
ROOT_DEVICE = "/dev/xvda"
# EBS cancels a snapshot after so long without a write. The snapshot of a VM's last disk waits for
# all others, so this is the most that EBS allows.
UPLOAD_IDLE_MINUTES = 4320
_DEVICES = (ROOT_DEVICE, *(f"/dev/sd{letter}" for letter in "fghijklmnopqrstuvwxyz"))
_NO_SNAPSHOT = ("InvalidSnapshot.NotFound",)
_NO_IMAGE = ("InvalidAMIID.NotFound", "InvalidAMIID.Unavailable")
_FAILED = ("error", "failed", "invalid", "disabled", "recoverable")


class AwsArtifacts(AwsCalls):
    def snapshot_disks(self, instance_id: str, tag: str) -> tuple[Artifact, ...]:
        answer = self.call("create_snapshots", **snapshots_request(instance_id, tag))
        return tuple(
            Artifact(
                kind=ArtifactKind.SNAPSHOT,
                id=item["SnapshotId"],
                tag=tag,
                disk=item["VolumeId"],
                size_gib=item["VolumeSize"],
            )
            for item in answer["Snapshots"]
        )

    def begin_upload(self, new: NewUpload) -> Artifact:
        answer = self.call_ebs(
            "start_snapshot",
            VolumeSize=new.size_gib,
            Encrypted=True,
            ClientToken=hashlib.sha256(f"{new.tag} {new.disk}".encode()).hexdigest(),
            Description=f"Disk {new.disk}, uploaded by NovaCron",
            Tags=[{"Key": TAG, "Value": new.tag}],
            Timeout=UPLOAD_IDLE_MINUTES,
        )
        return Artifact(
            kind=ArtifactKind.SNAPSHOT,
            id=answer["SnapshotId"],
            tag=new.tag,
            disk=new.disk,
            size_gib=new.size_gib,
        )

    def register_image(self, new: NewImage) -> Artifact:
        if not 0 < len(new.snapshots) <= len(_DEVICES):
            raise CloudRefused(f"an image at AWS has 1 to {len(_DEVICES)} disks")
        request = _image_request(new.tag, [each.id for each in new.snapshots], new.uefi)
        try:
            image_id = self.call("register_image", **request)["ImageId"]
        except Refusal as error:
            if error.aws_code != "InvalidAMIName.Duplicate":
                raise
            named = [{"Name": "name", "Values": [request["Name"]]}]
            listed = self.listed("describe_images", "Images", Owners=["self"], Filters=named)
            if (image := only(listed, "Name", request["Name"])) is None:
                raise CloudUnreachable("the image is registered, but not yet listed") from None
            if tags_of(image).get(TAG) != new.tag:
                raise
            image_id = image["ImageId"]
        return Artifact(kind=ArtifactKind.IMAGE, id=image_id, tag=new.tag)

    def artifact(self, kind: ArtifactKind, artifact_id: str) -> ArtifactState | None:
        if _is_image(kind):
            answer = self.by_id("describe_images", _NO_IMAGE, ImageIds=[artifact_id])
            item = only(answer.get("Images", []), "ImageId", artifact_id)
        else:
            answer = self.by_id("describe_snapshots", _NO_SNAPSHOT, SnapshotIds=[artifact_id])
            item = only(answer.get("Snapshots", []), "SnapshotId", artifact_id)
        if item is None or (state := item["State"]) == "deregistered":
            return None
        reason = item.get("StateMessage") or item.get("StateReason", {}).get("Message")
        return ArtifactState(
            tag=tags_of(item).get(TAG, ""),
            is_ready=state in ("completed", "available"),
            failure=public_message(state, reason or "no reason") if state in _FAILED else "",
        )

    def delete_artifact(self, kind: ArtifactKind, artifact_id: str) -> None:
        if _is_image(kind):
            self.by_id("deregister_image", _NO_IMAGE, ImageId=artifact_id)
        else:
            self.by_id("delete_snapshot", _NO_SNAPSHOT, SnapshotId=artifact_id)

    def _tagged_images(self) -> list[Resource]:
        tagged = [{"Name": "tag-key", "Values": [TAG]}]
        return [
            Resource(
                kind=ResourceType.SNAPSHOT,
                id=item["ImageId"],
                name=item.get("Name", ""),
                type=IMAGE_TYPE,
                tag=tags_of(item)[TAG],
            )
            for item in self.listed("describe_images", "Images", Owners=["self"], Filters=tagged)
            if TAG in tags_of(item) and item["State"] != "deregistered"
        ]

    def _permission_obstacles(self) -> Iterator[str]:
        """Deletions are allowed only with the cluster's tag, so no probe can test them."""
        try:
            self._transport.check(self._ebs.meta.endpoint_url)
        except CloudNotAsked as error:
            yield str(error)
            return
        unknown, data = {"SnapshotId": UNKNOWN_SNAPSHOT}, b"probe"
        checksum = base64.b64encode(hashlib.sha256(data).digest()).decode()
        block = {"BlockIndex": 0, "BlockData": data, "DataLength": len(data), "Checksum": checksum}
        image = _image_request("probe", [UNKNOWN_SNAPSHOT], False)
        del image["TagSpecifications"]  # Only the cluster's tag is allowed.
        probes: dict[str, Json] = {
            "ebs:StartSnapshot": {"VolumeSize": 1, "ParentSnapshotId": UNKNOWN_SNAPSHOT},
            "ebs:PutSnapshotBlock": {**unknown, **block, "ChecksumAlgorithm": "SHA256"},
            "ebs:CompleteSnapshot": {**unknown, "ChangedBlocksCount": 0},
            "ec2:DescribeSnapshots": {"OwnerIds": ["self"]},
            "ec2:DescribeImages": {"Owners": ["self"]},
            "ec2:RegisterImage": image,
            "ec2:RunInstances": {"ImageId": "ami-00000000000000000", "MinCount": 1, "MaxCount": 1},
        }
        if missing := self.denied(probes):
            yield missing_sentence(missing)


def snapshots_request(instance_id: str, tag: str) -> Json:
    return {
        "InstanceSpecification": {"InstanceId": instance_id},
        "Description": f"{instance_id}, for an import by NovaCron",
        "TagSpecifications": [{"ResourceType": "snapshot", "Tags": [{"Key": TAG, "Value": tag}]}],
    }


def type_obstacles(item: Json, uefi: bool) -> Iterator[str]:
    name, mode = item["InstanceType"], "uefi" if uefi else "legacy-bios"
    if "x86_64" not in item.get("ProcessorInfo", {}).get("SupportedArchitectures", ["x86_64"]):
        yield f"{name} has no x86-64 processor: map the flavor to an Intel or AMD type"
    elif mode not in item.get("SupportedBootModes", [mode]):
        firmware = "UEFI" if uefi else "BIOS"
        yield f"{name} cannot boot with {firmware}: map the flavor to a type that can, such as t3"


def _image_request(tag: str, snapshots: list[str], uefi: bool) -> Json:
    ebs = {"DeleteOnTermination": True, "VolumeType": "gp3"}
    return {
        "Name": re.sub(r"[^A-Za-z0-9/_.-]", "-", f"novacron/{tag}")[-128:],
        "Architecture": "x86_64",
        "VirtualizationType": "hvm",
        "EnaSupport": True,
        "SriovNetSupport": "simple",
        "BootMode": "uefi" if uefi else "legacy-bios",
        "RootDeviceName": ROOT_DEVICE,
        "BlockDeviceMappings": [
            {"DeviceName": device, "Ebs": {"SnapshotId": snapshot, **ebs}}
            for device, snapshot in zip(_DEVICES, snapshots, strict=False)
        ],
        "TagSpecifications": [{"ResourceType": "image", "Tags": [{"Key": TAG, "Value": tag}]}],
    }


def _is_image(kind: ArtifactKind) -> bool:
    if kind is ArtifactKind.UNKNOWN:
        raise CloudRefused("this release does not know that kind of snapshot or image")
    return kind is ArtifactKind.IMAGE
