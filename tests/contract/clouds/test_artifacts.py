"""The contract of ``CloudApi`` for snapshots and images: simulated, moto, and Nova with Glance."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.features.clouds.simulated import SimulatedCloud
from shared.errors import CloudNotAsked, CloudRefused, CloudUnreachable
from shared.parts.cloud_instance import Account, CloudNic, InstanceState
from shared.providers.port import IMAGE_TYPE, NewImage, NewUpload, PowerAction
from shared.records.clouds import ArtifactKind
from tests.worlds.contract.clouds.moto_site import MotoSite
from tests.worlds.contract.clouds.proxy import Response, as_json
from tests.worlds.contract.clouds.site import REAL_SITES, Offer, eventually, processes

MOTO, NOVA = REAL_SITES


def at(*sites):
    return pytest.mark.parametrize("running", sites, indirect=True, scope="module")


@pytest.fixture
def offer(running):
    nic = CloudNic(network="subnet-1")
    simulated = Offer(type="t3.small", image="ami-1", nic=nic, unknown_instance="i-0")
    return simulated if running is None else running.offer


@pytest.fixture
async def api(running):
    if running is None:
        yield SimulatedCloud().api(Account(url="aws://eu-west-1", region="eu-west-1", key=""))
        return
    running.proxy.reset()
    async with processes(running.settings) as providers:
        yield providers.api(running.account)


async def started(api, new):
    key = await api.create(new)
    return await eventually(lambda: api.instance(key), lambda it: it.state is InstanceState.RUNNING)


async def listed(api, tag):
    return {each.id: each.type for each in (await api.resources()).items if each.tag == tag}


@at("simulated", MOTO, NOVA)
async def test_upload_is_begun_once_listed_and_deleted(api, offer) -> None:
    assert await api.upload_obstacles(offer.type, False) == ()
    new = NewUpload(tag="cluster/op-1", disk="root", size_gib=2, uefi=False)
    first, other = await api.begin_upload(new), await api.begin_upload(replace(new, disk="data"))
    assert await api.begin_upload(new) == first
    assert (first.tag, first.disk, first.size_gib) == (new.tag, "root", 2)
    state = await api.artifact(first.kind, first.id)
    assert (state.tag, state.is_ready, state.failure) == (new.tag, False, "")
    kind = IMAGE_TYPE if first.kind is ArtifactKind.IMAGE else ""
    assert await listed(api, new.tag) == {first.id: kind, other.id: kind}

    for _ in range(2):
        await api.delete_artifact(first.kind, first.id)
    assert await api.artifact(first.kind, first.id) is None
    assert await listed(api, new.tag) == {other.id: kind}


@at("simulated", MOTO, NOVA)
async def test_snapshots_have_the_tag_of_the_operation(api, offer) -> None:
    instance = await started(api, offer.new(user_data=b""))
    assert instance.image == offer.image
    (made,) = await api.snapshot_disks(instance.id, "cluster/op-2")
    assert (made.disk, made.size_gib) == (instance.disks[0].id if instance.disks else "root", 20)
    assert (await api.artifact(made.kind, made.id)).tag == "cluster/op-2"
    assert list(await listed(api, "cluster/op-2")) == [made.id]


@at("simulated", MOTO)
async def test_image_is_registered_once_and_holds_its_snapshots(api, offer) -> None:
    source = await started(api, offer.new(disks_gib=(20, 3)))
    snapshots = await api.snapshot_disks(source.id, "cluster/op-3")
    image = await api.register_image(new := NewImage(tag="c/op-3", snapshots=snapshots, uefi=True))
    assert await api.register_image(new) == image
    assert (await api.artifact(image.kind, image.id)).is_ready
    assert await listed(api, "c/op-3") == {image.id: IMAGE_TYPE}
    instance = await started(api, offer.new(image=image.id))
    assert [(d.size_gib, d.deleted_with_vm) for d in instance.disks] == [(20, True), (3, True)]

    with pytest.raises(CloudRefused, match="InUse"):
        await api.delete_artifact(snapshots[0].kind, snapshots[0].id)
    for each in (image, image, *snapshots):
        await api.delete_artifact(each.kind, each.id)
        assert await api.artifact(each.kind, each.id) is None


@at(MOTO, NOVA)
async def test_late_start_and_empty_user_data_are_not_sent(running, api, offer) -> None:
    instance = await started(api, offer.new(user_data=b""))
    assert b"userdata" not in running.proxy.sent(running.creating)[0].body.lower().replace(
        b"_", b""
    )
    with pytest.raises(CloudNotAsked, match="deadline"):
        await api.power(instance.id, PowerAction.SHUTDOWN, 0.0)
    assert (await api.instance(instance.id)).state is InstanceState.RUNNING


@at(MOTO)
async def test_obstacles_and_requests_at_aws(site: MotoSite, api) -> None:
    before = site.ebs.artifacts()
    site.ebs.denied = {"StartSnapshot", "CompleteSnapshot", "RegisterImage"}
    arm, lacks = await api.upload_obstacles("t4g.small", True)
    assert "no x86-64 processor" in arm
    assert "lacks ebs:StartSnapshot, ebs:CompleteSnapshot, ec2:RegisterImage:" in lacks
    site.ebs.denied = set()
    assert "cannot boot with UEFI" in " ".join(await api.upload_obstacles("t2.small", True))
    assert await api.upload_obstacles("t2.small", False) == ()
    assert site.ebs.artifacts() == before

    # Types such as t3 refuse an image without ENA.
    form = site.proxy.sent("RegisterImage")[0].form
    assert (form["EnaSupport"], form["VirtualizationType"]) == ("true", "hvm")
    assert [name for name in form if "Tag" in name] == []
    site.proxy.faults["StartSnapshot"] = Response(403, b"<html>A proxy's page</html>")
    with pytest.raises(CloudUnreachable, match="not one of AWS"):
        await api.begin_upload(NewUpload(tag="c/op-4", disk="root", size_gib=1, uefi=False))


@at(NOVA)
async def test_quota_and_failure_of_glance(site, api, offer) -> None:
    usage = {"image_count_total": {"limit": 5, "usage": 5}}
    usage["image_size_total"] = {"limit": -1, "usage": 9}
    site.proxy.faults["GET /v2/info/usage"] = as_json(200, {"usage": usage})
    (obstacle,) = await api.upload_obstacles(offer.type, False)
    assert "quota of 5 images" in obstacle
    site.proxy.faults["GET /v2/images"] = Response(502)
    assert "snapshot" in (await api.resources()).unlisted
