"""The contract of ``CloudApi``, for the simulated provider, moto and Nova."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from controlplane.features.clouds.simulated import SimulatedCloud
from shared.errors import CloudNotAsked, CloudRefused
from shared.parts.cloud_instance import Account, CloudNic, InstanceState
from shared.providers.port import TAG, CloudApi, Instance, PowerAction
from tests.worlds.contract.clouds.site import REAL_SITES, Offer, Site, eventually, processes

pytestmark = pytest.mark.parametrize("running", ["simulated", *REAL_SITES], indirect=True)


@pytest.fixture
def offer(running: Site | None) -> Offer:
    nic = CloudNic(network="subnet-1")
    simulated = Offer(type="t3.small", image="ami-1", nic=nic, unknown_instance="i-0")
    return simulated if running is None else running.offer


@pytest.fixture
async def apis(running: Site | None) -> AsyncIterator[tuple[CloudApi, CloudApi]]:
    """Return the calls to the account, and those that expect another account."""
    if running is None:
        cloud, account = (
            SimulatedCloud(),
            Account(url="aws://eu-west-1", region="eu-west-1", key=""),
        )
        yield cloud.api(account), cloud.api(replace(account, id="42"))
        return
    async with processes(running.settings) as providers:
        yield providers.api(running.account), providers.api(replace(running.account, id="42"))


@pytest.fixture
def api(apis: tuple[CloudApi, CloudApi]) -> CloudApi:
    return apis[0]


async def in_state(api: CloudApi, instance_id: str, state: InstanceState) -> Instance:
    return await eventually(lambda: api.instance(instance_id), lambda found: found.state is state)


async def test_only_the_own_account_is_called(
    apis: tuple[CloudApi, CloudApi], offer: Offer
) -> None:
    own, other = apis
    identity, before = await own.identify(), len(await own.instances())
    assert identity.account != ""
    assert identity.region != ""
    assert identity.missing == ()
    with pytest.raises(CloudNotAsked, match=identity.account):
        await other.create(offer.new())
    assert len(await own.instances()) == before


async def test_created_instances_are_listed_with_their_tags(api: CloudApi, offer: Offer) -> None:
    (size,) = await api.types(("unknown.type", offer.type))
    news = {await api.create(new): new for new in [offer.new() for _ in range(4)]}
    fetched = [await in_state(api, instance_id, InstanceState.RUNNING) for instance_id in news]

    listed, resources = await api.instances(), await api.resources()
    for instance, new in zip(fetched, news.values(), strict=True):
        assert listed.count(instance) == 1
        assert (instance.name, instance.type, instance.tags[TAG]) == (new.name, new.type, new.tag)
        assert (instance.vcpus, instance.memory_mib) == (size.vcpus, size.memory_mib)
        assert instance.token in ("", new.token)
        assert (len(instance.addresses), instance.public_addresses) == (1, ())
        disks = [(disk.type, disk.size_gib, disk.deleted_with_vm) for disk in instance.disks]
        assert disks == ([(size.disk_type, 20, True)] if size.root_gib is None else [])
        for disk in instance.disks:
            found = await api.disk(disk.id)
            assert (found.tag, found.instance) == (new.tag, instance.id)
            assert found in resources.items


async def test_refused_creation_creates_nothing(api: CloudApi, offer: Offer) -> None:
    before = len(await api.instances())
    for changes in ({"type": "unknown.type"}, {"image": "00000000-0000-4000-8000-000000000000"}):
        with pytest.raises(CloudRefused):
            await api.create(offer.new(**changes))
    assert len(await api.instances()) == before


async def test_power_actions_can_be_repeated(api: CloudApi, offer: Offer) -> None:
    instance_id = await api.create(offer.new())
    await in_state(api, instance_id, InstanceState.RUNNING)
    for action, state in (
        (PowerAction.SHUTDOWN, InstanceState.STOPPED),
        (PowerAction.START, InstanceState.RUNNING),
        (PowerAction.STOP, InstanceState.STOPPED),
        (PowerAction.START, InstanceState.RUNNING),
    ):
        for _ in range(2):
            await api.power(instance_id, action)
        await in_state(api, instance_id, state)
        await api.power(instance_id, action)
    assert await api.serial_log(instance_id) != b""
    await api.power(instance_id, PowerAction.REBOOT)
    await in_state(api, instance_id, InstanceState.RUNNING)


async def test_only_the_tag_is_set_and_removed(api: CloudApi, offer: Offer) -> None:
    instance = await in_state(api, await api.create(offer.new()), InstanceState.RUNNING)
    for _ in range(2):
        await api.set_tag(instance.id, None)
    others = {key: value for key, value in instance.tags.items() if key != TAG}
    assert (await api.instance(instance.id)).tags == others
    assert [disk for disk in instance.disks if (await api.disk(disk.id)).tag] == []
    await api.set_tag(instance.id, "cluster/other")
    assert await api.instance(instance.id) == replace(
        instance, tags=others | {TAG: "cluster/other"}
    )


async def test_deletion_takes_the_disks_and_no_other_instance(api: CloudApi, offer: Offer) -> None:
    doomed, kept = [
        await in_state(api, await api.create(offer.new()), InstanceState.RUNNING) for _ in range(2)
    ]
    await api.delete(doomed.id)
    await eventually(
        lambda: api.instance(doomed.id),
        lambda found: not found or found.state is InstanceState.GONE,
    )
    await api.delete(doomed.id)
    for disk in doomed.disks:
        assert await api.disk(disk.id) is None
        await api.delete_disk(disk.id)
    for disk in kept.disks:
        with pytest.raises(CloudRefused, match="VolumeInUse"):
            await api.delete_disk(disk.id)
    assert await api.instance(kept.id) == kept


async def test_unknown_instance_is_absent(api: CloudApi, offer: Offer) -> None:
    assert await api.instance(offer.unknown_instance) is None
    await api.delete(offer.unknown_instance)
    with pytest.raises(CloudRefused):
        await api.power(offer.unknown_instance, PowerAction.START)
    with pytest.raises(CloudRefused):
        await api.serial_log(offer.unknown_instance)
