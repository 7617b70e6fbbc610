"""Tests how the vault describes instances, and cuts a backup into blocks."""

from __future__ import annotations

import sys
from datetime import UTC, datetime

import msgspec
import pytest

from shared.messages.source_vms import FoundVm
from shared.providers.accounts import credentials_of
from vault.clouds import ebs, ec2_host, nova_host

BLOCK = ebs.BLOCK_BYTES
INSTANCE = {
    **{"InstanceId": "i-1", "State": {"Name": "running"}, "Architecture": "x86_64"},
    **{"RootDeviceType": "ebs", "RootDeviceName": "/dev/xvda"},
    "LaunchTime": datetime(2026, 1, 1, tzinfo=UTC),
    "BlockDeviceMappings": [
        {"DeviceName": "/dev/sdb", "Ebs": {"VolumeId": "vol-data"}},
        {"DeviceName": "/dev/xvda", "Ebs": {"VolumeId": "vol-root"}},
    ],
    "NetworkInterfaces": [
        {"SubnetId": f"subnet-{index}", "Attachment": {"DeviceIndex": index}} for index in (1, 0)
    ],
}
SIZE = {"VCpuInfo": {"DefaultVCpus": 2}, "MemoryInfo": {"SizeInMiB": 2048}}
VOLUMES = {"vol-root": {"Size": 8}, "vol-data": {"Size": 1}}
HIBERNATED = {
    "State": {"Name": "stopped"},
    "StateReason": {"Code": "Client.UserInitiatedHibernate"},
}
FLAVOR = {"vcpus": 2, "ram": 2048, "disk": 20, "ephemeral": 0}
SERVER = {"id": "a", "status": "ACTIVE", "metadata": {}, "image": {"id": "b"}, "flavor": FLAVOR}


def codes(described) -> list[str]:
    return [obstacle.code for obstacle in msgspec.convert(described.vm, FoundVm).obstacles]


def test_instance_has_its_root_disk_first_and_no_identity() -> None:
    item = INSTANCE | {"CurrentInstanceBootMode": "uefi", "BootMode": "uefi-preferred"}
    vm = msgspec.convert(ec2_host.describe(item, SIZE, VOLUMES).vm, FoundVm)
    assert [(d.ref, d.size_bytes >> 30, d.bus, d.used_bytes) for d in vm.disks] == [
        ("vol-root", 8, "virtio-blk", None),
        ("vol-data", 1, "virtio-blk", None),
    ]
    assert [(n.network, n.model, n.mac) for n in vm.nics] == [
        ("subnet-0", "virtio-net", ""),
        ("subnet-1", "virtio-net", ""),
    ]
    assert (vm.firmware, vm.uuid) == ("uefi", "")
    for word in ("EC2 data source", "NVMe", "ENA", "addresses", "UEFI variables"):
        assert word in repr(vm.losses)


@pytest.mark.parametrize(
    ("item", "size", "volumes", "expected"),
    [
        ({"HibernationOptions": {"Configured": True}, "Operator": {"Managed": False}}, {}, {}, []),
        ({}, {"InstanceStorageSupported": True}, {}, ["instance_store"]),
        ({"RootDeviceType": "instance-store"}, {}, {}, ["instance_store"]),
        ({"InstanceLifecycle": "spot"}, {}, {}, ["spot"]),
        ({"Operator": {"Managed": True}}, {}, {}, ["managed"]),
        ({"Tags": [{"Key": "aws:autoscaling:groupName", "Value": "web"}]}, {}, {}, ["managed"]),
        ({"ProductCodes": [{"ProductCodeType": "marketplace"}]}, {}, {}, ["product_code"]),
        ({"Architecture": "arm64", "TpmSupport": "v2.0"}, {}, {}, ["architecture", "tpm"]),
        (HIBERNATED, {}, {}, ["suspended"]),
        ({}, {}, {"vol-data": {"Size": 1, "MultiAttachEnabled": True}}, ["shared_disk"]),
        ({}, {}, {"vol-data": None}, ["unreadable_disk"]),
    ],
)
def test_obstacles_at_aws(item, size, volumes, expected) -> None:
    assert codes(ec2_host.describe(INSTANCE | item, SIZE | size, VOLUMES | volumes)) == expected


@pytest.mark.parametrize(
    ("server", "flavor", "image", "expected"),
    [
        ({}, {"swap": 512}, {"os_secure_boot": "optional", "architecture": "amd64"}, []),
        ({"image": ""}, {}, {}, ["volume_backed"]),
        ({"os-extended-volumes:volumes_attached": [{"id": "c"}]}, {}, {}, ["several_disks"]),
        ({}, {"ephemeral": 5}, {}, ["several_disks"]),
        ({}, {"disk": 0}, {}, ["unknown_size"]),
        ({"metadata": {"metering.stack": "s"}}, {}, {}, ["managed"]),
        ({"locked": True}, {}, {}, ["stop_protection"]),
        ({}, {}, {"hw_architecture": "aarch64"}, ["architecture"]),
        ({}, {"extra_specs": {"trait:HW_ARCH_AARCH64": "required"}}, {}, ["architecture"]),
        ({}, {"extra_specs": {"hw:tpm_version": "2.0"}}, {}, ["tpm"]),
        ({}, {}, {"hw_tpm_version": "2.0", "os_secure_boot": "required"}, ["tpm", "secure_boot"]),
        ({}, {"extra_specs": {"pci_passthrough:alias": "gpu:1"}}, {}, ["passed_device"]),
        ({"status": "SHELVED_OFFLOADED"}, {}, {}, ["suspended"]),
    ],
)
def test_obstacles_at_openstack(server, flavor, image, expected) -> None:
    assert (
        codes(nova_host.describe(SERVER | server | {"flavor": FLAVOR | flavor}, image, []))
        == expected
    )


def test_only_a_stopped_instance_is_off() -> None:
    names = ("pending", "running", "stopping", "shutting-down", "stopped")
    items = [*({"State": {"Name": name}} for name in names), HIBERNATED]
    powers = [ec2_host.state_of(INSTANCE | item).power for item in items]
    assert powers == [*["running"] * 4, "off", "paused"]


@pytest.mark.parametrize(
    ("status", "task", "power"),
    [
        ("SHUTOFF", None, "off"),
        ("SHUTOFF", "image_uploading", "off"),
        ("SHUTOFF", "powering-on", "running"),
        ("SHUTOFF", "rebuilding", "running"),
        ("ACTIVE", "powering-off", "running"),
        ("PAUSED", None, "paused"),
        ("SUSPENDED", None, "paused"),
        ("ERROR", None, "unknown"),
        ("SOFT_DELETED", None, "unknown"),
    ],
)
def test_only_a_server_that_is_shut_off_is_off(status, task, power) -> None:
    state = nova_host.state_of(SERVER | {"status": status, "OS-EXT-STS:task_state": task})
    assert (state.power, state.is_stopped) == (power, power == "off")


@pytest.mark.parametrize(("last", "stamp"), [("createImage", "0"), ("reboot", "2"), ("new", "2")])
def test_stamp_is_the_last_action_that_may_have_run_the_guest(last, stamp) -> None:
    names = enumerate(("create", "stop", last))
    actions = [{"action": name, "start_time": str(n), "request_id": str(n)} for n, name in names]
    assert nova_host.stamp_of(actions[::-1]) == stamp


def test_pieces_become_all_blocks_of_the_disk() -> None:
    pieces = [(2 * BLOCK, bytes(BLOCK) + b"a" * BLOCK), (6 * BLOCK, b"b")]
    blocks = list(ebs.blocks_of(pieces, 8 * BLOCK + 512))
    assert [number for number, _ in blocks] == list(range(9))
    assert dict(blocks)[6] == b"b" + bytes(BLOCK - 1)


@pytest.mark.parametrize(
    "secret", ["plain-1_x", '"a \\"b\\" #c"', "'it''s'", "0123 # a comment", "\n        next-line"]
)
def test_clouds_yaml_is_read_alike_without_a_parser(monkeypatch, secret) -> None:
    text = (
        "clouds:\n  lab:\n    auth:\n      application_credential_id: abc\n"
        f"      application_credential_secret: {secret}\n"
        "      # application_credential_secret: old\n    auth_type: v3applicationcredential\n"
    )
    expected = credentials_of("openstack", text)
    monkeypatch.setitem(sys.modules, "yaml", None)
    assert credentials_of("openstack", text) == expected
