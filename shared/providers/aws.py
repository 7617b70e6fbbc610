"""Translates the calls of ``CloudApi`` to Amazon EC2."""

from __future__ import annotations

from collections.abc import Iterable

import botocore

from shared.errors import CloudRefused
from shared.parts.cloud_instance import Account, CloudDisk, CloudNic, InstanceState
from shared.providers.aws_artifacts import AwsArtifacts, type_obstacles
from shared.providers.aws_calls import Json, Refusal, only, tags_of
from shared.providers.port import (
    TAG,
    Identity,
    Instance,
    NewInstance,
    PowerAction,
    Resource,
    Resources,
    ResourceType,
)
from shared.providers.transport import (
    Transport,
    public_message,
)
from shared.records.clouds import InstanceType

DISK_TYPE = "gp3"
_STATES = {
    "pending": InstanceState.PENDING,
    "running": InstanceState.RUNNING,
    "stopping": InstanceState.STOPPING,
    "stopped": InstanceState.STOPPED,
    "shutting-down": InstanceState.TERMINATING,
    "terminated": InstanceState.GONE,
}
_MANAGERS = {
    "aws:autoscaling:groupName": "the Auto Scaling group",
    "aws:ec2:fleet-id": "the EC2 Fleet",
    "aws:ec2spot:fleet-request-id": "the Spot Fleet",
    "karpenter.sh/nodepool": "the Karpenter node pool",
}
_INSTANCE_STORE = "the data on its instance store"
_NO_INSTANCE = ("InvalidInstanceID.NotFound", "InvalidInstanceID.Malformed")
_NO_DISK = ("InvalidVolume.NotFound",)
# Dry runs that need no existing resource.
_PROBES: dict[str, Json] = {
    "DescribeInstances": {},
    "DescribeInstanceTypes": {"Filters": [{"Name": "instance-type", "Values": ["t3.micro"]}]},
    "DescribeImages": {"Owners": ["self"]},
    "DescribeVolumes": {},
    "DescribeSnapshots": {"OwnerIds": ["self"]},
    "DescribeAddresses": {},
    "GetConsoleOutput": {"InstanceId": "i-00000000000000000"},
    "RunInstances": {"ImageId": "ami-00000000000000000", "MinCount": 1, "MaxCount": 1},
}
# The recommended policy allows these only with the cluster's tag, so a dry run proves nothing.
_UNTESTED = (
    *("CreateTags", "DeleteTags", "StartInstances", "StopInstances", "RebootInstances"),
    *("TerminateInstances", "DeleteVolume"),
)


class Aws(AwsArtifacts):
    def __init__(self, account: Account, transport: Transport) -> None:
        super().__init__(account, transport)
        # Neither an instance type nor an AMI ever changes.
        self._types: dict[str, Json] = {}
        self._images: dict[str, Json] = {}

    def identify(self) -> Identity:
        self._log_in()
        missing, untested = [], list(_UNTESTED)
        for action, arguments in _PROBES.items():
            try:
                self.call(botocore.xform_name(action), DryRun=True, **arguments)
            except Refusal as error:
                if error.aws_code in ("UnauthorizedOperation", "AccessDenied"):
                    missing.append(action)
                elif error.aws_code != "DryRunOperation":
                    untested.append(action)
        return Identity(
            account=self._account_id,
            region=self._account.region,
            missing=tuple(f"ec2:{action}" for action in missing),
            untested=tuple(f"ec2:{action}" for action in untested),
        )

    def instances(self) -> tuple[Instance, ...]:
        groups = self.listed("describe_instances", "Reservations", MaxResults=1000)
        found = {item["InstanceId"]: item for group in groups for item in group["Instances"]}
        volumes = self.listed("describe_volumes", "Volumes", MaxResults=500) if found else []
        return self._described(list(found.values()), volumes)

    def instance(self, instance_id: str) -> Instance | None:
        groups = self.by_id("describe_instances", _NO_INSTANCE, InstanceIds=[instance_id])
        items = [item for group in groups.get("Reservations", ()) for item in group["Instances"]]
        if (item := only(items, "InstanceId", instance_id)) is None:
            return None
        return self._described([item], self._volumes_of(instance_id))[0]

    def resources(self) -> Resources:
        items: list[Resource] = []
        unlisted = {}
        for kind, method, key, arguments in (
            (ResourceType.DISK, "describe_volumes", "Volumes", {"MaxResults": 500}),
            (ResourceType.SNAPSHOT, "describe_snapshots", "Snapshots", {"OwnerIds": ["self"]}),
            (ResourceType.ADDRESS, "describe_addresses", "Addresses", {}),
        ):
            try:
                listed = self.listed(method, key, **arguments)
                items += [_resource(kind, i) for i in listed if i.get("State") != "deleted"]
            except CloudRefused as error:
                unlisted[kind] = str(error)
        try:
            items += self._tagged_images()
        except CloudRefused as error:
            unlisted.setdefault(ResourceType.SNAPSHOT, str(error))
        return Resources(tuple(items), unlisted)

    def disk(self, disk_id: str) -> Resource | None:
        answer = self.by_id("describe_volumes", _NO_DISK, VolumeIds=[disk_id])
        item = only(answer.get("Volumes", []), "VolumeId", disk_id)
        if item is None or item["State"] == "deleted":
            return None
        return _resource(ResourceType.DISK, item)

    def types(self, names: tuple[str, ...]) -> tuple[InstanceType, ...]:
        self._load_types(names)
        return tuple(_type(self._types[name]) for name in names if name in self._types)

    def image_disks(self, image: str) -> tuple[CloudDisk, ...]:
        root, volumes = _devices(self._image(image))
        return tuple(
            CloudDisk(type=DISK_TYPE, size_gib=volume.get("VolumeSize", 0), deleted_with_vm=True)
            for name, volume in volumes.items()
            if name != root
        )

    def create(self, new: NewInstance) -> str:
        self._load_types([new.type])
        tags = [{"Key": TAG, "Value": new.tag}, {"Key": "Name", "Value": new.name}]
        is_burstable = self._types.get(new.type, {}).get("BurstablePerformanceSupported")
        answer = self.call(
            "run_instances",
            ClientToken=new.token,
            ImageId=new.image,
            InstanceType=new.type,
            MinCount=1,
            MaxCount=1,
            NetworkInterfaces=_interfaces(new.nics),
            BlockDeviceMappings=_mappings(self._image(new.image), new.disks_gib),
            TagSpecifications=[{"ResourceType": r, "Tags": tags} for r in ("instance", "volume")],
            **({"UserData": new.user_data} if new.user_data else {}),
            MetadataOptions={"HttpTokens": "required", "HttpEndpoint": "enabled"},
            InstanceInitiatedShutdownBehavior="stop",
            # The default of T3 and T4g, unlimited, is billed for CPU time above the baseline.
            **({"CreditSpecification": {"CpuCredits": "standard"}} if is_burstable else {}),
        )
        return str(answer["Instances"][0]["InstanceId"])

    def power(self, instance_id: str, action: PowerAction) -> None:
        method, arguments = {
            PowerAction.START: ("start_instances", {}),
            PowerAction.SHUTDOWN: ("stop_instances", {}),
            PowerAction.STOP: ("stop_instances", {"Force": True, "SkipOsShutdown": True}),
            PowerAction.REBOOT: ("reboot_instances", {}),
        }[action]
        self.call(method, InstanceIds=[instance_id], **arguments)

    def set_tag(self, instance_id: str, tag: str | None) -> None:
        if tag is not None:
            self.call("create_tags", Resources=[instance_id], Tags=[{"Key": TAG, "Value": tag}])
        elif (found := self.instance(instance_id)) is not None and TAG in found.tags:
            old, attached = found.tags[TAG], {disk.id for disk in found.disks}
            disks = {
                v["VolumeId"] for v in self._volumes_of(instance_id) if tags_of(v).get(TAG) == old
            }
            resources = [instance_id, *sorted(disks & attached)]
            self.call("delete_tags", Resources=resources, Tags=[{"Key": TAG, "Value": old}])

    def delete(self, instance_id: str) -> None:
        self.by_id("terminate_instances", _NO_INSTANCE, InstanceIds=[instance_id])

    def delete_disk(self, disk_id: str) -> None:
        self.by_id("delete_volume", _NO_DISK, VolumeId=disk_id)

    def serial_log(self, instance_id: str) -> bytes:
        # Only Nitro instances have the latest output.
        unsupported = ("UnsupportedOperation",)
        answer = self.by_id("get_console_output", unsupported, InstanceId=instance_id, Latest=True)
        answer = answer or self.call("get_console_output", InstanceId=instance_id)
        return str(answer.get("Output", "")).encode()

    def upload_obstacles(self, type_name: str, uefi: bool) -> tuple[str, ...]:
        if (size := self.type_item(type_name)) is None:
            return (f"the instance type {type_name} does not exist here: map another one",)
        return (*type_obstacles(size, uefi), *self._permission_obstacles())

    def type_item(self, name: str) -> Json | None:
        self._load_types([name])
        return self._types.get(name)

    def _described(self, items: list[Json], volumes: list[Json]) -> tuple[Instance, ...]:
        self._load_types(item["InstanceType"] for item in items)
        by_id = {volume["VolumeId"]: volume for volume in volumes}
        return tuple(_instance(i, self._types.get(i["InstanceType"], {}), by_id) for i in items)

    def _volumes_of(self, instance_id: str) -> list[Json]:
        attached = [{"Name": "attachment.instance-id", "Values": [instance_id]}]
        return self.listed("describe_volumes", "Volumes", Filters=attached)

    def _load_types(self, names: Iterable[str]) -> None:
        # With a filter, a name that does not exist is no error. It takes at most 200 values.
        unknown = sorted(set(names) - self._types.keys())
        for start in range(0, len(unknown), 100):
            named = [{"Name": "instance-type", "Values": unknown[start : start + 100]}]
            listed = self.listed("describe_instance_types", "InstanceTypes", Filters=named)
            self._types |= {item["InstanceType"]: item for item in listed}

    def _image(self, image_id: str) -> Json:
        if image_id not in self._images:
            listed = self.listed("describe_images", "Images", ImageIds=[image_id])
            if (image := only(listed, "ImageId", image_id)) is None:
                raise CloudRefused(f"the image {image_id} does not exist in this region")
            if image.get("State") != "available" or image.get("RootDeviceType") != "ebs":
                raise CloudRefused(f"the image {image_id} is not an available, EBS-backed AMI")
            self._images[image_id] = image
        return self._images[image_id]


def _type(item: Json) -> InstanceType:
    return InstanceType(
        name=item.get("InstanceType", ""),
        vcpus=item.get("VCpuInfo", {}).get("DefaultVCpus", 0),
        memory_mib=item.get("MemoryInfo", {}).get("SizeInMiB", 0),
        disk_type=DISK_TYPE,
        stop_loses=_INSTANCE_STORE if item.get("InstanceStorageSupported") else "",
    )


def _instance(item: Json, type_item: Json, volumes: dict[str, Json]) -> Instance:
    tags, size = tags_of(item), _type(type_item)
    state = _STATES.get(item["State"]["Name"], InstanceState.UNKNOWN)
    nics = item.get("NetworkInterfaces", ())
    ips = [ip for nic in nics for ip in nic.get("PrivateIpAddresses", ())]
    private = [item.get("PrivateIpAddress"), *(ip.get("PrivateIpAddress") for ip in ips)]
    public = [item.get("PublicIpAddress"), *(i.get("Association", {}).get("PublicIp") for i in ips)]
    ipv6 = [ip.get("Ipv6Address") for nic in nics for ip in nic.get("Ipv6Addresses", ())]
    stop_loses = size.stop_loses if type_item else "the data on any instance store that it has"
    if item.get("InstanceLifecycle") == "spot":
        stop_loses = stop_loses or "its Spot capacity"
    reason = item.get("StateReason", {})
    is_explained = state is not InstanceState.RUNNING and reason.get("Message")
    return Instance(
        id=item["InstanceId"],
        name=tags.get("Name", ""),
        state=state,
        detail=_reason(reason) if is_explained else "",
        type=item["InstanceType"],
        vcpus=size.vcpus,
        memory_mib=size.memory_mib,
        tags=tags,
        token=item.get("ClientToken", ""),
        disks=tuple(
            CloudDisk(
                id=ebs["VolumeId"],
                type=volumes.get(ebs["VolumeId"], {}).get("VolumeType", ""),
                size_gib=volumes.get(ebs["VolumeId"], {}).get("Size", 0),
                deleted_with_vm=ebs.get("DeleteOnTermination", False),
            )
            for mapping in item.get("BlockDeviceMappings", ())
            if (ebs := mapping.get("Ebs"))
        ),
        addresses=tuple(dict.fromkeys(filter(None, (*private, *public, *ipv6)))),
        public_addresses=tuple(dict.fromkeys(filter(None, public))),
        managed_by=manager_of(item),
        stop_loses=stop_loses,
        image=item.get("ImageId", ""),
    )


def manager_of(item: Json) -> str:
    """Return the service that would replace an instance; empty if there is none."""
    tags = tags_of(item)
    return next((f"{what} {tags[k]}" for k, what in _MANAGERS.items() if k in tags), "")


def _reason(reason: Json) -> str:
    """Return why an instance is not running, unless a user has asked for that."""
    code = reason.get("Code", "")
    if code in ("pending", "Client.UserInitiatedShutdown"):
        return ""
    return public_message(code, reason["Message"].removeprefix(f"{code}: "))


def _resource(kind: ResourceType, item: Json) -> Resource:
    tags = tags_of(item)
    attached = next(iter(item.get("Attachments", ())), item)
    return Resource(
        kind=kind,
        id=item["VolumeId"]
        if kind is ResourceType.DISK
        else item.get("SnapshotId") or item.get("AllocationId") or item["PublicIp"],
        name=item.get("PublicIp") or tags.get("Name", ""),
        type=item.get("VolumeType", ""),
        size_gib=item.get("Size") or item.get("VolumeSize", 0),
        tag=tags.get(TAG, ""),
        instance=attached.get("InstanceId", ""),
    )


def _interfaces(nics: tuple[CloudNic, ...]) -> list[Json]:
    if not nics:
        raise CloudRefused("an instance at AWS needs a network; give the VM one")
    if len(nics) > 1 and any(nic.public for nic in nics):
        raise CloudRefused("AWS gives a public address only to an instance with a single NIC")
    return [
        {"DeviceIndex": index, "SubnetId": nic.network, "DeleteOnTermination": True}
        | ({"Groups": list(nic.groups)} if nic.groups else {})
        # Overrides the subnet's default. With several NICs, AWS assigns none and refuses the field.
        | ({"AssociatePublicIpAddress": nic.public} if len(nics) == 1 else {})
        for index, nic in enumerate(nics)
    ]


def _devices(image: Json) -> tuple[str, dict[str, Json]]:
    """Return the name of an AMI's root device, and its EBS volumes by their devices."""
    own, root = image.get("BlockDeviceMappings", ()), image["RootDeviceName"]
    volumes = {mapping["DeviceName"]: mapping["Ebs"] for mapping in own if "Ebs" in mapping}
    # Some AMIs call the root device /dev/sda1 and its mapping /dev/sda.
    return root if root in volumes or root.rstrip("1") not in volumes else root.rstrip("1"), volumes


def _mappings(image: Json, disks_gib: tuple[int, ...]) -> list[Json]:
    """Return the VM's disks and the AMI's other ones, which might otherwise outlive it."""
    own, (root, volumes) = image.get("BlockDeviceMappings", ()), _devices(image)
    sizes: dict[str, Json] = {name: {} for name in volumes}
    # /dev/sdf and /dev/xvdf are the same device.
    used = {name.rstrip("0123456789")[-1] for name in (root, *(m["DeviceName"] for m in own))}
    names = [
        root,
        *(f"/dev/sd{letter}" for letter in "fghijklmnopqrstuvwxyz" if letter not in used),
    ]
    if len(disks_gib) > len(names):
        raise CloudRefused(f"an instance of this image can have at most {len(names)} disks")
    sizes |= {name: {"VolumeSize": gib} for name, gib in zip(names, disks_gib, strict=False)}
    ebs = {"DeleteOnTermination": True, "VolumeType": DISK_TYPE, "Encrypted": True}
    return [{"DeviceName": name, "Ebs": ebs | size} for name, size in sizes.items()]
