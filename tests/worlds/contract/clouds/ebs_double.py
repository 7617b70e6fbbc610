"""Adds to moto what it lacks for transfers: blocks of volumes and snapshots, and registered images.

It follows botocore's model and AWS's documentation, and was never compared with AWS itself.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit
from xml.etree import ElementTree

from tests.worlds.contract.clouds.proxy import EBS_ACTIONS, Handler, Request, Response, as_json

BLOCK_BYTES = 512 * 1024
BLOCKS_PER_GIB = 2048
ZEROS = bytes(BLOCK_BYTES)
_ZEROS_DIGEST = hashlib.sha256(ZEROS).digest()
_UNWRITTEN = b"\xa7" * BLOCK_BYTES


@dataclass
class Snapshot:
    """``polls``: how often it is still described as pending. ``is_open``: it takes blocks."""

    size_gib: int
    tags: dict[str, str]
    volume: str = "vol-ffffffff"
    blocks: dict[int, bytes] = field(default_factory=dict)
    digests: dict[int, bytes] = field(default_factory=dict)
    state: str = "completed"
    polls: int = 1
    is_open: bool = False
    is_encrypted: bool = False


@dataclass
class Image:
    name: str
    tags: dict[str, str]
    root: str
    boot_mode: str
    snapshots: dict[str, str]


def aws_error(status: int, code: str, message: str = "No.") -> Response:
    error = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    return Response(status, f"<Response><Errors>{error}</Errors></Response>".encode())


def ebs_error(status: int, code: str, reason: str = "", message: str = "No.") -> Response:
    return as_json(status, {"Message": message, "Reason": reason}, **{"x-amzn-ErrorType": code})


class EbsDouble:
    """A handler in front of moto. ``signed`` makes a request of a form, as an administrator.

    Tests may set ``denied`` (actions) and ``page_blocks``. A block that its snapshot lacks is not
    zeros on a new volume, as reported in github.com/awslabs/coldsnap/issues/395.
    """

    def __init__(
        self,
        moto: Handler,
        ec2: Any,
        signed: Callable[[dict[str, str]], Request],
        allowed: set[str],
    ) -> None:
        self._moto, self._ec2, self._signed, self._allowed = moto, ec2, signed, allowed
        self.volumes: dict[str, dict[int, bytes]] = {}
        self.snapshots: dict[str, Snapshot] = {}
        self.images: dict[str, Image] = {}
        self._by_token: dict[str, str] = {}
        self._shown: dict[str, dict[str, str]] = {}
        self.reset()

    def reset(self) -> None:
        self.denied: set[str] = set()
        self.page_blocks = 10_000
        self.expire_tokens()

    def expire_tokens(self) -> None:
        self._block_token = secrets.token_hex(8)

    def volumes_of(self, instance_id: str) -> dict[str, int]:
        """Return the GiB of an instance's volumes by id, in the order of their creation."""
        found = self._ec2.describe_instances(InstanceIds=[instance_id])["Reservations"][0]
        ids = [each["Ebs"]["VolumeId"] for each in found["Instances"][0]["BlockDeviceMappings"]]
        sizes = {v["VolumeId"]: v["Size"] for v in self._ec2.describe_volumes()["Volumes"]}
        return {volume: sizes[volume] for volume in ids}

    def write_volume(self, instance_id: str, path: str | Path, position: int = 0) -> None:
        """Replace a volume's content with that of a raw file."""
        with Path(path).open("rb") as file:
            blocks = (
                b.ljust(BLOCK_BYTES, b"\0") for b in iter(lambda: file.read(BLOCK_BYTES), b"")
            )
            written = {number: block for number, block in enumerate(blocks) if block != ZEROS}
        volume = list(self.volumes_of(instance_id))[position]
        self.volumes[volume] = written

    def read_volume(self, instance_id: str, path: str | Path, position: int = 0) -> None:
        """Write a volume's content into a sparse raw file of the volume's size."""
        volume, size_gib = list(self.volumes_of(instance_id).items())[position]
        with Path(path).open("wb") as file:
            for number, block in self.volumes.get(volume, {}).items():
                file.seek(number * BLOCK_BYTES)
                file.write(block)
            file.truncate(size_gib << 30)

    def artifacts(self) -> dict[str, str]:
        """Return the tag of each snapshot and image, by id."""
        every = self.snapshots | self.images
        return {name: each.tags.get("novacron", "") for name, each in every.items()}

    def __call__(self, request: Request) -> Response:
        action = request.action
        own = getattr(
            self, f"_{re.sub('(?<=.)([A-Z])', lambda m: '_' + m[0], action).lower()}", None
        )
        is_denied = action in self.denied or (own is not None and action not in self._allowed)
        if action in EBS_ACTIONS.values():
            return ebs_error(403, "AccessDeniedException") if is_denied else self._ebs(own, request)
        if is_denied:
            return aws_error(403, "UnauthorizedOperation")
        if request.form.get("DryRun") == "true" and action in _WITHOUT_DRY_RUN:
            return aws_error(412, "DryRunOperation")
        return self._moto(request) if own is None or "DryRun" in request.form else own(request)

    def _ebs(self, handler: Any, request: Request) -> Response:
        if request.action == "StartSnapshot":
            return handler(json.loads(request.body))
        snapshot = self.snapshots.get(re.findall(r"snap-[0-9a-f]+", request.path)[0])
        if snapshot is None:
            return ebs_error(404, "ResourceNotFoundException", "SNAPSHOT_NOT_FOUND")
        is_ready = snapshot.state == "completed" and not snapshot.polls
        if not (is_ready if request.method == "GET" else snapshot.is_open):
            return ebs_error(400, "ValidationException", "INVALID_SNAPSHOT_ID")
        url, headers = urlsplit(request.path), {k.lower(): v for k, v in request.headers.items()}
        index = url.path.rpartition("/")[2]
        return handler(snapshot, {**headers, **dict(parse_qsl(url.query)), "index": index}, request)

    def _start_snapshot(self, asked: dict[str, Any]) -> Response:
        if "ParentSnapshotId" in asked:
            return ebs_error(404, "ResourceNotFoundException", "SNAPSHOT_NOT_FOUND")
        name = self._by_token.setdefault(asked["ClientToken"], _new_id("snap"))
        tags = {tag["Key"]: tag["Value"] for tag in asked.get("Tags", ())}
        new = Snapshot(asked["VolumeSize"], tags, state="pending", is_open=True)
        new.is_encrypted = asked.get("Encrypted", False)
        if self.snapshots.setdefault(name, new).size_gib != new.size_gib:
            return ebs_error(409, "ConflictException")
        return as_json(201, {"SnapshotId": name, "BlockSize": BLOCK_BYTES, "Status": "pending"})

    def _put_snapshot_block(self, snapshot: Snapshot, asked: Any, request: Request) -> Response:
        if request.body == ZEROS:
            request.body = ZEROS  # The proxy keeps every request.
        number = int(asked["index"])
        digest = _ZEROS_DIGEST if request.body is ZEROS else hashlib.sha256(request.body).digest()
        is_whole = len(request.body) == int(asked["x-amz-data-length"]) == BLOCK_BYTES
        is_inside = number < snapshot.size_gib * BLOCKS_PER_GIB
        if not (is_whole and is_inside and asked["x-amz-checksum"] == _text(digest)):
            return ebs_error(400, "ValidationException", "INVALID_BLOCK")
        snapshot.blocks[number], snapshot.digests[number] = request.body, digest
        return as_json(201, {}, **{"x-amz-Checksum": _text(digest)})

    def _complete_snapshot(self, snapshot: Snapshot, asked: Any, _: Request) -> Response:
        total = hashlib.sha256(b"".join(snapshot.digests[n] for n in sorted(snapshot.digests)))
        told = int(asked["x-amz-changedblockscount"]), asked.get("x-amz-checksum")
        is_equal = told == (len(snapshot.blocks), _text(total.digest()))
        snapshot.state, snapshot.polls = "completed" if is_equal else "error", 1
        snapshot.is_open = False
        return as_json(202, {"Status": "pending"})

    def _list_snapshot_blocks(self, snapshot: Snapshot, asked: Any, _: Request) -> Response:
        """Each listing begins with an empty page."""
        page: dict[str, Any] = {"BlockSize": BLOCK_BYTES, "VolumeSize": snapshot.size_gib}
        if "pageToken" not in asked:
            return as_json(200, page | {"NextToken": asked.get("startingBlockIndex", "0")})
        numbers = sorted(n for n in snapshot.blocks if n >= int(asked["pageToken"]))
        count = min(self.page_blocks, int(asked.get("maxResults", 10_000)))
        page["Blocks"] = [{"BlockIndex": n, "BlockToken": self._token(n)} for n in numbers[:count]]
        return as_json(200, page | ({"NextToken": str(numbers[count])} if numbers[count:] else {}))

    def _get_snapshot_block(self, snapshot: Snapshot, asked: Any, _: Request) -> Response:
        if asked["blockToken"] != self._token(number := int(asked["index"])):
            return ebs_error(400, "ValidationException", "INVALID_BLOCK_TOKEN")
        block = snapshot.blocks[number]
        digest = snapshot.digests.get(number) or hashlib.sha256(block).digest()
        headers = {"x-amz-Checksum": _text(digest), "x-amz-Checksum-Algorithm": "SHA256"}
        return Response(200, block, headers | {"x-amz-Data-Length": str(BLOCK_BYTES)})

    def _token(self, number: int) -> str:
        return f"{self._block_token}+{number}="

    def _create_snapshots(self, request: Request) -> Response:
        items = []
        instance_id = request.form["InstanceSpecification.InstanceId"]
        for volume, size_gib in self.volumes_of(instance_id).items():
            blocks, name = dict(self.volumes.get(volume, {})), _new_id("snap")
            self.snapshots[name] = Snapshot(size_gib, _tags(request.form), volume, blocks)
            items.append({"snapshotId": name, "volumeId": volume, "volumeSize": size_gib})
        return _answer(request, snapshotSet=items)

    def _describe_snapshots(self, request: Request) -> Response:
        def item(name: str, each: Snapshot) -> dict[str, Any]:
            state = "pending" if each.polls else each.state
            each.polls = max(each.polls - 1, 0)
            size = {"volumeId": each.volume, "volumeSize": each.size_gib}
            return {"snapshotId": name, "status": state, "tagSet": _tag_set(each.tags), **size}

        return self._merged(request, "SnapshotId.1", "snapshotSet", self.snapshots, item)

    def _delete_snapshot(self, request: Request) -> Response:
        name = request.form["SnapshotId"]
        if any(name in image.snapshots.values() for image in self.images.values()):
            return aws_error(400, "InvalidSnapshot.InUse", f"{name} is in use by an image.")
        return _answer(request) if self.snapshots.pop(name, None) else self._moto(request)

    def _register_image(self, request: Request) -> Response:
        form = request.form
        snapshots = {
            form[f"{at}.DeviceName"]: form[f"{at}.Ebs.SnapshotId"] for at in _devices(form)
        }
        if any(image.name == form["Name"] for image in self.images.values()):
            return aws_error(400, "InvalidAMIName.Duplicate")
        states = {getattr(self.snapshots.get(name), "state", "") for name in snapshots.values()}
        if states != {"completed"} or form["RootDeviceName"] not in snapshots:
            return aws_error(400, "InvalidParameterValue", "A snapshot is not completed.")
        image = Image(
            form["Name"], _tags(form), form["RootDeviceName"], form["BootMode"], snapshots
        )
        self.images[name := _new_id("ami")] = image
        return _answer(request, imageId=name)

    def _describe_images(self, request: Request) -> Response:
        def item(name: str, image: Image) -> dict[str, Any]:
            return {
                **{"imageId": name, "name": image.name, "imageState": "available"},
                **{"rootDeviceType": "ebs", "rootDeviceName": image.root},
                "tagSet": _tag_set(image.tags),
                "blockDeviceMapping": [
                    {"deviceName": device, "ebs": {"snapshotId": snapshot}}
                    for device, snapshot in image.snapshots.items()
                ],
            }

        name = request.form["Filter.1.Value.1"] if "name" in request.form.values() else None
        images = {key: each for key, each in self.images.items() if name in (None, each.name)}
        return self._merged(request, "ImageId.1", "imagesSet", images, item)

    def _deregister_image(self, request: Request) -> Response:
        is_own = self.images.pop(request.form["ImageId"], None)
        return _answer(request) if is_own else aws_error(400, "InvalidAMIID.Unavailable")

    def _merged(
        self, request: Request, by_id: str, tag: str, own: Mapping[str, Any], item: Any
    ) -> Response:
        """Describe the one that is asked for, or all beside those of moto."""
        if (wanted := request.form.get(by_id)) in own:
            return _answer(request, **{tag: [item(wanted, own[wanted])]})
        response = self._moto(request)
        if wanted is None and response.status == 200:
            items = _xml([item(name, each) for name, each in list(own.items())])
            body = re.sub(f"<{tag} ?/>", f"<{tag}></{tag}>", response.body.decode())
            response.body = body.replace(f"<{tag}>", f"<{tag}>{items}").encode()
        return response

    def _run_instances(self, request: Request) -> Response:
        if (image := self.images.get(request.form["ImageId"])) is None:
            return self._moto(request)
        form, sources = dict(request.form), []
        for at in _devices(form):
            name = image.snapshots.get(form[f"{at}.DeviceName"])
            sources.append(source := self.snapshots[name] if name else Snapshot(0, {}))
            if int(form.setdefault(f"{at}.Ebs.VolumeSize", str(source.size_gib))) < source.size_gib:
                return aws_error(400, "InvalidBlockDeviceMapping", "The volume is too small.")
        response = self._moto(self._signed(form))
        created = re.search("<instanceId>(.*?)<", response.body.decode())
        if created and created[1] not in self._shown:
            shown = {"rootDeviceName": image.root, "currentInstanceBootMode": image.boot_mode}
            self._shown[created[1]] = shown
            for volume, source in zip(self.volumes_of(created[1]), sources, strict=True):
                blocks = dict.fromkeys(range(max(source.blocks, default=0)), _UNWRITTEN)
                blocks |= source.blocks
                self.volumes[volume] = {n: data for n, data in blocks.items() if data is not ZEROS}
        return response

    def _start_instances(self, request: Request) -> Response:
        response = self._moto(request)
        if b"stopped" in response.body:
            now = datetime.now(UTC).isoformat()
            self._shown.setdefault(request.form["InstanceId.1"], {})["launchTime"] = now
        return response

    def _describe_instances(self, request: Request) -> Response:
        response = self._moto(request)
        if response.status != 200 or not self._shown:
            return response
        root = ElementTree.fromstring(re.sub(rb' xmlns="[^"]*"', b"", response.body))
        for item in root.iterfind(".//instancesSet/item"):
            for name, text in self._shown.get(item.findtext("instanceId"), {}).items():
                found = item.find(name)
                (ElementTree.SubElement(item, name) if found is None else found).text = text
        return Response(200, ElementTree.tostring(root))


_WITHOUT_DRY_RUN = ("CreateSnapshots", "RegisterImage")


def _new_id(prefix: str) -> str:
    return f"{prefix}-{secrets.token_hex(9)[1:]}"


def _text(digest: bytes) -> str:
    return base64.b64encode(digest).decode()


def _devices(form: dict[str, str]) -> list[str]:
    return [name.removesuffix(".DeviceName") for name in form if name.endswith(".DeviceName")]


def _tags(form: dict[str, str]) -> dict[str, str]:
    keys = (name for name in form if re.fullmatch(r"TagSpecification\.1\.Tag\.\d+\.Key", name))
    return {form[name]: form[name.replace("Key", "Value")] for name in keys}


def _tag_set(tags: dict[str, str]) -> list[dict[str, str]]:
    return [{"key": key, "value": value} for key, value in tags.items()]


def _xml(value: object) -> str:
    if isinstance(value, dict):
        return "".join(f"<{name}>{_xml(each)}</{name}>" for name, each in value.items())
    return (
        "".join(_xml({"item": each}) for each in value) if isinstance(value, list) else str(value)
    )


def _answer(request: Request, **content: object) -> Response:
    return Response(200, _xml({f"{request.action}Response": content}).encode())
