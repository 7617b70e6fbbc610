"""Asks and directs the instances of an EC2 region. The stamp is the time of the last start."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Sequence

from shared.parts.cloud_instance import Account
from shared.providers.aws import Aws, manager_of
from shared.providers.aws_artifacts import UNKNOWN_SNAPSHOT, snapshots_request
from shared.providers.aws_calls import Json, missing_sentence, tags_of
from shared.providers.port import LOCK_TAG, PowerAction
from shared.providers.transport import Transport
from shared.text.units import GIB
from vault.clouds import ebs
from vault.clouds.host import LOCK_NOTE, CloudHost, add_disk, finish
from vault.clouds.patience import awaited, retried
from vault.clouds.pieces import Pieces
from vault.importer import programs
from vault.importer.formats import losses
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.draft import Draft
from vault.importer.frames import SourceRequestFailed
from vault.importer.host import OFF, PAUSED, RUNNING, VmState

# EC2 shows a change only after a while.
SHOWN_LIMIT_S = 60.0
TAG_POLLS = 10
_ID = re.compile(r"i-[0-9a-f]{8,17}")
_LOCK = [{"Key": LOCK_TAG, "Value": LOCK_NOTE}]
_CLOUD_INIT = losses.Loss(
    "EC2's metadata service",
    "cloud-init sees a new instance, creates new SSH host keys, and may wait minutes for the EC2 "
    "data source: create /etc/cloud/cloud-init.disabled in the guest first",
)
_DEVICE_NAMES = losses.Loss(
    "its NVMe or Xen device names",
    "its disks are /dev/vda and so on here: use UUIDs or labels in fstab, and check that the "
    "initramfs has virtio_blk",
)
_NIC_NAME = losses.Loss(
    "its ENA NICs, with names such as ens5",
    "it gets virtio NICs with other names and MAC addresses: make the guest's network settings "
    "use DHCP on any NIC first",
)
_WINDOWS = losses.Loss(
    "its Windows licence and AWS drivers",
    "it needs a licence of your own, and the virtio drivers for its network: install them first",
)


class Ec2Host(CloudHost):
    def __init__(self, account: Account, transport: Transport) -> None:
        super().__init__()
        self._aws = Aws(account, transport)
        self._items: dict[str, Json] = {}
        self._volumes: dict[str, Json] = {}

    def check(self) -> None:
        self._aws.check_ebs()

    def states(self, wanted: Sequence[str]) -> dict[str, VmState]:
        # With a filter, an unknown id is no error. It takes at most 200 values.
        by_id = 0 < len(wanted) <= 200 and all(map(_ID.fullmatch, wanted))
        asked = {"Filters": [{"Name": "instance-id", "Values": wanted}]} if by_id else {}
        groups = self._aws.listed("describe_instances", "Reservations", MaxResults=1000, **asked)
        states = {}
        for item in (item for group in groups for item in group["Instances"]):
            key, state = item["InstanceId"], state_of(item)
            if item["State"]["Name"] == "terminated":
                self._terminated.add(key)
            elif not wanted or key in wanted or state.name in wanted:
                self._items[key], states[key] = item, state
        return states

    def prepare(self, keys: Sequence[str]) -> None:
        for first in range(0, len(keys), 200):
            attached = [{"Name": "attachment.instance-id", "Values": keys[first : first + 200]}]
            listed = self._aws.listed("describe_volumes", "Volumes", Filters=attached)
            self._volumes |= {volume["VolumeId"]: volume for volume in listed}
        self._aws.types(tuple(self._items[key]["InstanceType"] for key in keys))

    def describe(self, key: str) -> Described:
        item = self._items[key]
        return describe(item, self._aws.type_item(item["InstanceType"]) or {}, self._volumes)

    def probe_disks(self, key: str) -> list[tuple[str, str]]:
        self.check()
        self.prepare([key])
        found = [(one["code"], one["message"]) for one in self.describe(key).vm["obstacles"]]
        protection = {"InstanceId": key, "Attribute": "disableApiStop"}
        unknown = {"SnapshotId": UNKNOWN_SNAPSHOT}
        probes: dict[str, Json] = {
            "ec2:DescribeInstanceAttribute": protection,
            "ec2:StopInstances": {"InstanceIds": [key]},
            "ec2:StartInstances": {"InstanceIds": [key]},
            "ec2:CreateTags": {"Resources": [key], "Tags": _LOCK},
            "ec2:DeleteTags": {"Resources": [key], "Tags": [{"Key": LOCK_TAG}]},
            "ec2:CreateSnapshots": snapshots_request(key, "probe"),
            "ec2:DescribeSnapshots": {"OwnerIds": ["self"]},
            "ebs:ListSnapshotBlocks": unknown,
            "ebs:GetSnapshotBlock": {**unknown, "BlockIndex": 0, "BlockToken": "AAAA"},
        }
        if missing := self._aws.denied(probes):
            return [*found, ("cannot_control", missing_sentence(missing))]
        answer = self._aws.call("describe_instance_attribute", **protection)
        if answer.get("DisableApiStop", {}).get("Value"):
            found.append(("stop_protection", "it has stop protection: turn that off at AWS"))
        return found

    def shut_down(self, key: str) -> None:
        with programs.changing():
            self._aws.power(key, PowerAction.SHUTDOWN)

    def lock(self, key: str, state: VmState) -> None:
        with programs.changing():
            self._aws.call("create_tags", Resources=[key], Tags=_LOCK)
        for _ in range(TAG_POLLS):
            if self.states([key]).get(key, state).locked:
                return
            time.sleep(self.poll_s)

    def unlock(self, key: str, state: VmState, autostart: bool) -> None:
        # Also without the tag in ``state``, which may be older than a lock.
        with programs.changing():
            self._aws.call("delete_tags", Resources=[key], Tags=[{"Key": LOCK_TAG}])

    def start(self, key: str) -> None:
        """Return only when the start shows, or the next request could still find it off."""
        before = state_of(self._items[key])

        def has_started() -> bool | None:
            now = self.states([key]).get(key, before)
            return (now.power, now.stamp) != (before.power, before.stamp) or None

        with programs.changing():
            self._aws.power(key, PowerAction.START)
            awaited(has_started, f"{before.name} is still stopped", SHOWN_LIMIT_S)

    def open_snapshot(self, artifact_id: str, key: str, ref: str) -> ebs.SnapshotReader:
        ebs.await_snapshot(self._aws, artifact_id)
        answer = retried(lambda: self._aws.call("describe_snapshots", SnapshotIds=[artifact_id]))
        if [item["VolumeId"] for item in answer["Snapshots"]] != [ref]:
            raise SourceRequestFailed(f"{artifact_id} is not a snapshot of {ref}")
        return ebs.SnapshotReader(self._aws, artifact_id)

    def upload(self, artifact_id: str, pieces: Pieces) -> None:
        ebs.write_snapshot(self._aws, artifact_id, pieces)


def state_of(item: Json) -> VmState:
    tags, power = tags_of(item), OFF if item["State"]["Name"] == "stopped" else RUNNING
    if power == OFF and "Hibernate" in item.get("StateReason", {}).get("Code", ""):
        power = PAUSED
    return VmState(
        name=tags.get("Name") or item["InstanceId"],
        power=power,
        stamp=item["LaunchTime"].isoformat(),
        locked=LOCK_TAG in tags,
        is_stopped=power == OFF,
        has_lock=LOCK_TAG in tags,
    )


def describe(item: Json, size: Json, volumes: dict[str, Json]) -> Described:
    """``size`` describes its instance type."""
    draft = Draft(item["InstanceId"], state_of(item).name, "EC2")
    draft.uefi = item.get("CurrentInstanceBootMode", item.get("BootMode")) == "uefi"
    draft.windows = item.get("Platform", "").lower() == "windows"
    cpu = item.get("CpuOptions", {})
    vcpus = cpu.get("CoreCount", 0) * cpu.get("ThreadsPerCore", 1)
    vcpus = vcpus or size.get("VCpuInfo", {}).get("DefaultVCpus", 0)
    draft.set_size(vcpus, size.get("MemoryInfo", {}).get("SizeInMiB", 0), vcpus)
    draft.check_architecture(item.get("Architecture", ""))
    for code, message in _obstacles(item, size):
        draft.refuse(Unfit(code, message))
    for loss in (_CLOUD_INIT, _WINDOWS) if draft.windows else (_CLOUD_INIT, _DEVICE_NAMES):
        draft.lose(loss)
    draft.lose(_NIC_NAME)
    draft.lose(losses.SECURE_BOOT._replace(what="Secure Boot, if it has that"), draft.uefi)
    draft.lose(losses.PASSED_DEVICE.of("GPU"), "GpuInfo" in size)
    # Some AMIs call the root device /dev/sda1 and its mapping /dev/sda.
    root = item.get("RootDeviceName", "").rstrip("1")
    devices = {m["DeviceName"]: m["Ebs"] for m in item.get("BlockDeviceMappings", ()) if "Ebs" in m}
    # Linux for EC2 has virtio, and often no AHCI. Windows has it the other way round.
    bus = "sata" if draft.windows else "virtio-blk"
    for name in sorted(devices, key=lambda name: (name.rstrip("1") != root, name)):
        if (volume := volumes.get(ref := devices[name]["VolumeId"])) is None:
            draft.refuse(Unfit("unreadable_disk", f"its volume {ref} is not listed: try again"))
            continue
        add_disk(draft, ref, name, "EBS", bus, volume["Size"] * GIB)
        if volume.get("MultiAttachEnabled"):
            draft.refuse_shared(ref)
    nics = sorted(item.get("NetworkInterfaces", ()), key=lambda n: n["Attachment"]["DeviceIndex"])
    return finish(draft, "ENA", (nic.get("SubnetId", "") for nic in nics))


def _obstacles(item: Json, size: Json) -> Iterator[tuple[str, str]]:
    anew = "create an AMI of it, launch an On-Demand instance from that, and import that one"
    if item.get("RootDeviceType") != "ebs" or size.get("InstanceStorageSupported"):
        remedy = "save that data to an EBS volume, and change to a type without one"
        yield "instance_store", f"it has an instance store, which a stop erases: {remedy}"
    if item.get("InstanceLifecycle") == "spot":
        yield "spot", f"it is a Spot instance, which may not start again: {anew}"
    operator = item.get("Operator", {})
    manager = operator.get("Principal", "AWS") if operator.get("Managed") else manager_of(item)
    if manager:
        yield "managed", f"{manager} manages it, and would replace it: detach it from that first"
    if item.get("ProductCodes"):
        remedy = "install its software in a new VM, and copy the data"
        yield "product_code", f"it has a Marketplace product code, which ties it to AWS: {remedy}"
    if item.get("TpmSupport"):
        remedy = "turn off what depends on it, and attach its volumes to an instance without one"
        yield "tpm", f"it has a NitroTPM, whose keys cannot leave AWS: {remedy}"
    if state_of(item).power == PAUSED:
        yield "suspended", "it is hibernated, and its memory cannot be imported: start it first"
