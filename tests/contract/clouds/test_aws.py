"""Tests what is special at AWS, against moto with the manual's IAM policy."""

from __future__ import annotations

import base64

import pytest
from msgspec.structs import replace

from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.providers.port import TAG, CloudApi, PowerAction, ResourceType
from shared.providers.settings import CloudSettings
from tests.worlds.contract.clouds.moto_site import (
    MotoSite,
    aws_error,
    documented_policy,
    key_of_new_user,
)
from tests.worlds.contract.clouds.proxy import Response
from tests.worlds.contract.clouds.site import processes

pytestmark = [pytest.mark.lab, pytest.mark.parametrize("running", ["moto"], indirect=True)]


def answer(action: str, content: str) -> Response:
    return Response(200, f"<{action}Response>{content}</{action}Response>".encode())


def fields(site: MotoSite, prefix: str) -> dict[str, str]:
    form = site.proxy.sent("RunInstances")[-1].form
    return {name.removeprefix(prefix): v for name, v in form.items() if name.startswith(prefix)}


def stranger(site: MotoSite, **arguments: object) -> str:
    arguments = {"ImageId": site.offer.image, "InstanceType": "t3.small"} | arguments
    return site.ec2.run_instances(MinCount=1, MaxCount=1, **arguments)["Instances"][0]["InstanceId"]


async def test_creation_overrides_costly_and_unsafe_defaults(site: MotoSite, api: CloudApi) -> None:
    await api.create(site.offer.new(user_data=b"\x1f\x8b\xff"))
    sent = fields(site, "")
    assert sent["CreditSpecification.CpuCredits"] == "standard"
    assert sent["MetadataOptions.HttpTokens"] == "required"
    assert sent["InstanceInitiatedShutdownBehavior"] == "stop"
    assert sent["NetworkInterface.1.AssociatePublicIpAddress"] == "false"
    assert base64.b64decode(sent["UserData"]) == b"\x1f\x8b\xff"

    # AWS refuses these two fields for other types, and with several NICs.
    await api.create(site.offer.new(type="m5.large", nics=(site.offer.nic,) * 2))
    assert [name for name in fields(site, "") if "Credit" in name or "PublicIp" in name] == []

    public = replace(site.offer.nic, public=True)
    with pytest.raises(CloudRefused, match="single NIC"):
        await api.create(site.offer.new(nics=(public, site.offer.nic)))
    instance = await api.instance(await api.create(site.offer.new(nics=(public,))))
    assert instance.public_addresses == instance.addresses[1:] != ()


async def test_disks_of_the_image_are_deleted_with_the_instance(
    site: MotoSite, api: CloudApi
) -> None:
    ebs = "<ebs><volumeSize>8</volumeSize><deleteOnTermination>false</deleteOnTermination></ebs>"
    devices = {"/dev/sda1": ebs, "/dev/xvdf": ebs, "/dev/sdg": "<virtualName>e0</virtualName>"}
    mappings = "".join(f"<item><deviceName>{n}</deviceName>{d}</item>" for n, d in devices.items())
    site.proxy.answers["DescribeImages"] = answer(
        "DescribeImages",
        f"<imagesSet><item><imageId>{site.offer.image}</imageId><imageState>available</imageState>"
        "<rootDeviceType>ebs</rootDeviceType><rootDeviceName>/dev/sda1</rootDeviceName>"
        f"<blockDeviceMapping>{mappings}</blockDeviceMapping></item></imagesSet>",
    )
    site.proxy.answers["RunInstances"] = answer(
        "RunInstances", "<instancesSet><item><instanceId>i-1</instanceId></item></instancesSet>"
    )
    await api.create(site.offer.new(disks_gib=(30, 5)))
    further = await api.image_disks(site.offer.image)
    assert [(disk.type, disk.size_gib) for disk in further] == [("gp3", 8)]

    ebs = {"Ebs.DeleteOnTermination": "true", "Ebs.VolumeType": "gp3", "Ebs.Encrypted": "true"}
    assert [fields(site, f"BlockDeviceMapping.{number}.") for number in (1, 2, 3, 4)] == [
        {"DeviceName": "/dev/sda1", "Ebs.VolumeSize": "30", **ebs},
        {"DeviceName": "/dev/xvdf", **ebs},
        {"DeviceName": "/dev/sdh", "Ebs.VolumeSize": "5", **ebs},
        {},
    ]


async def test_repeated_token_returns_the_first_instance(site: MotoSite, api: CloudApi) -> None:
    new = site.offer.new()
    first = await api.create(new)
    assert await api.create(new) == first
    assert (await api.instance(first)).token == new.token


async def test_error_code_decides_whether_anything_was_done(site: MotoSite, api: CloudApi) -> None:
    for status, code, message, expected in (
        (500, "InsufficientInstanceCapacity", "None left.", CloudRefused),
        (400, "InvalidBlockDeviceMapping", "Volume is smaller than snapshot.", CloudRefused),
        (400, "AuthFailure", "Not authorized for images: [ami-1]", CloudRefused),
        (401, "AuthFailure", "Could not validate the credentials.", CloudNotAsked),
        (400, "IdempotentParameterMismatch", "Other arguments.", CloudUnreachable),
        (503, "Unavailable", "Overloaded.", CloudUnreachable),
    ):
        site.proxy.faults["RunInstances"] = aws_error(status, code, message)
        with pytest.raises(expected) as raised:
            await api.create(site.offer.new())
        assert type(raised.value) is expected
        assert f"{code}: {message}" in str(raised.value)

    site.proxy.faults["RunInstances"] = aws_error(
        403,
        "UnauthorizedOperation",
        "User: arn:aws:iam::123456789012:user/nc of 123456789012 with AKIAIOSFODNN7EXAMPLE may "
        "not.\nEncoded authorization failure message: Zm9v-_YmFy",
    )
    with pytest.raises(CloudRefused) as raised:
        await api.create(site.offer.new())
    assert str(raised.value) == (
        "UnauthorizedOperation: User: … of … with … may not. "
        "Encoded authorization failure message: …"
    )


async def test_instance_says_what_makes_a_change_unsafe(site: MotoSite, api: CloudApi) -> None:
    group = [{"Key": "aws:autoscaling:groupName", "Value": "web"}]
    scaled = stranger(site, TagSpecifications=[{"ResourceType": "instance", "Tags": group}])
    spot = stranger(site, InstanceMarketOptions={"MarketType": "spot"})
    local, protected = stranger(site, InstanceType="i3.large"), stranger(site)
    site.ec2.modify_instance_attribute(InstanceId=protected, DisableApiTermination={"Value": True})

    listed = {instance.id: instance for instance in await api.instances()}
    assert len(site.proxy.requests) == 4  # the login, instances, volumes and types
    assert listed[scaled].managed_by == "the Auto Scaling group web"
    assert "Spot" in listed[spot].stop_loses
    assert "instance store" in listed[local].stop_loses
    assert (listed[protected].managed_by, listed[protected].stop_loses) == ("", "")
    with pytest.raises(CloudRefused, match="OperationNotPermitted"):
        await api.delete(protected)

    await api.power(protected, PowerAction.SHUTDOWN)
    await api.power(protected, PowerAction.STOP)
    assert [r.form.get("Force") for r in site.proxy.sent("StopInstances")] == [None, "true"]


async def test_release_untags_only_disks_with_the_same_tag(site: MotoSite, api: CloudApi) -> None:
    instance = await api.instance(await api.create(site.offer.new(disks_gib=(20, 5))))
    own, other = (disk.id for disk in instance.disks)
    site.ec2.create_tags(Resources=[other], Tags=[{"Key": TAG, "Value": "other/vm"}])
    await api.set_tag(instance.id, None)
    assert [(await api.disk(disk)).tag for disk in (own, other)] == ["", "other/vm"]


async def test_later_disk_and_address_outlive_the_instance(site: MotoSite, api: CloudApi) -> None:
    instance = stranger(site)
    volume = site.ec2.create_volume(Size=7, AvailabilityZone="eu-central-1a")["VolumeId"]
    site.ec2.attach_volume(VolumeId=volume, InstanceId=instance, Device="/dev/sdf")
    address = site.ec2.allocate_address()
    site.ec2.associate_address(AllocationId=address["AllocationId"], InstanceId=instance)

    disks = {disk.id: disk for disk in (await api.instance(instance)).disks}
    assert (disks[volume].size_gib, disks[volume].deleted_with_vm) == (7, False)
    attached = {r.id: r for r in (await api.resources()).items if r.instance == instance}
    assert attached.keys() == {*disks, address["AllocationId"]}
    assert attached[address["AllocationId"]].name == address["PublicIp"]

    await api.delete(instance)
    assert (await api.disk(volume)).instance == ""
    for _ in range(2):
        await api.delete_disk(volume)
    assert await api.disk(volume) is None


async def test_answer_about_other_instances_is_not_used(site: MotoSite, api: CloudApi) -> None:
    def page(instance_id: str, more: str = "") -> Response:
        item = f"<instanceId>{instance_id}</instanceId><instanceType>t3.small</instanceType>"
        item += "<instanceState><name>running</name></instanceState>"
        group = f"<item><instancesSet><item>{item}</item></instancesSet></item>"
        return answer("DescribeInstances", f"<reservationSet>{group}</reservationSet>{more}")

    site.proxy.answers["DescribeInstances"] = lambda request: (
        page("i-2") if "NextToken" in request.form else page("i-1", "<nextToken>n</nextToken>")
    )
    assert [instance.id for instance in await api.instances()] == ["i-1", "i-2"]
    with pytest.raises(CloudUnreachable, match="described others"):
        await api.instance("i-3")


async def test_missing_permissions_are_listed(site: MotoSite) -> None:
    policy = documented_policy()
    for action in ("ec2:DescribeSnapshots", "ec2:RunInstances"):
        policy["Statement"][0]["Action"].remove(action)
    account = replace(site.account, key=key_of_new_user(site.iam, "weak", policy))
    async with processes(site.settings) as providers:
        api = providers.api(account)
        assert (await api.identify()).missing == ("ec2:DescribeSnapshots", "ec2:RunInstances")
        assert list((await api.resources()).unlisted) == [ResourceType.SNAPSHOT]
        with pytest.raises(CloudRefused, match="RunInstances") as raised:
            await api.create(site.offer.new())
        assert "123456789012" not in str(raised.value)


async def test_both_hosts_of_a_region_are_named_at_once(site: MotoSite) -> None:
    hosts = '"sts.eu-central-1.amazonaws.com", "ec2.eu-central-1.amazonaws.com"'
    async with processes(CloudSettings()) as providers:
        with pytest.raises(CloudNotAsked, match=hosts):
            await providers.api(replace(site.account, endpoint="")).identify()
