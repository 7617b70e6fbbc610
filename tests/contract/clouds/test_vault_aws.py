"""A real vault with borg transfers disks to and from moto behind the double of EBS."""

from __future__ import annotations

import json
import signal
import threading

import pytest
from msgspec.structs import replace

from shared.errors import SourceFailed, SourceUnreachable
from shared.messages.source_calls import (
    GuestsSeen,
    InspectGuests,
    LockGuest,
    ReleaseGuest,
    ShutDownGuest,
)
from shared.messages.source_vms import OldPower
from shared.messages.vault import (
    Accepted,
    BackupsDeleted,
    CheckCloud,
    DeleteBackups,
    EndJob,
    Stage,
    VaultJobState,
)
from shared.providers.port import NewImage, NewUpload
from tests.vault.copying import copy, failure, is_copy_of
from tests.vault.disks import are_equal
from tests.vault.saving import TARGET, damage
from tests.vault.source_host import ask
from tests.worlds.contract.clouds.ebs_double import aws_error, ebs_error
from tests.worlds.contract.clouds.proxy import Fault, Response
from tests.worlds.contract.clouds.transfers import leader_of_vault, numbers

pytestmark = [pytest.mark.lab, pytest.mark.parametrize("running", ["moto"], indirect=True)]
GET, PUT = "GetSnapshotBlock", "PutSnapshotBlock"
THROTTLED = ebs_error(400, "RequestThrottledException", "ACCOUNT_THROTTLED")
TOO_NEW = ebs_error(404, "ResourceNotFoundException", "SNAPSHOT_NOT_FOUND")


@pytest.fixture(scope="module")
def leader(running):
    with leader_of_vault(running.account, running.proxy.host) as leader:
        yield leader


def rented(site, disk=None, sizes=(1,)):
    image = site.ec2.describe_images(ImageIds=[site.offer.image])["Images"][0]
    names = (image["RootDeviceName"], "/dev/sdb")
    key = site.ec2.run_instances(
        **{"ImageId": site.offer.image, "InstanceType": "t3.small", "MinCount": 1, "MaxCount": 1},
        SubnetId=site.offer.nic.network,
        BlockDeviceMappings=[
            {"DeviceName": name, "Ebs": {"VolumeSize": gib}}
            for name, gib in zip(names, sizes, strict=False)
        ],
    )["Instances"][0]["InstanceId"]
    if disk is not None:
        site.ebs.write_volume(key, disk)
    return key


async def begun(api, *disks):
    tag = f"cluster/op-{next(numbers)}"
    news = [NewUpload(tag=tag, disk=disk, size_gib=1, uefi=True) for disk in disks]
    return tuple([await api.begin_upload(new) for new in news])


async def launched(site, api, snapshots):
    image = await api.register_image(NewImage(tag=snapshots[0].tag, snapshots=snapshots, uefi=True))
    return await api.create(site.offer.new(image=image.id, disks_gib=(1,), user_data=b""))


def interrupting(site, action, number, interrupt):
    """Call a function during a request; the event is set afterwards."""
    done = threading.Event()

    def handler(request):
        interrupt()
        done.set()
        return site.ebs(request)

    site.proxy.faults[action, number] = handler
    return done


async def test_disks_go_out_and_come_home_amid_faults(site, api, leader) -> None:
    disks, snapshots = (leader.disk(), leader.disk()), await begun(api, "root", "data")
    slow = ebs_error(400, "ValidationException", "", "Failed to read block data")
    faults = (TOO_NEW, THROTTLED, Fault.LOSE, slow, Response(502, b"<html>"))
    site.proxy.faults |= {(PUT, number): fault for number, fault in enumerate(faults)}
    site.proxy.faults["CompleteSnapshot"] = Fault.LOSE
    state = leader.ended(leader.uploading(snapshots, *disks))
    assert (state.stage, state.bytes_done) == (Stage.DONE, 128 << 20), state.problem
    assert len(site.proxy.sent(PUT)) == 2 * 128 + len(faults)
    assert all(site.ebs.snapshots[each.id].is_encrypted for each in snapshots)

    key, back = await launched(site, api, snapshots), leader.directory / "back.raw"
    for position, disk in enumerate(disks):
        site.ebs.read_volume(key, back, position)
        assert are_equal(back, disk)
    found = leader.found(key)
    assert (found.firmware, found.obstacles) == ("uefi", ())
    assert [disk.ref for disk in found.disks] == list(site.ebs.volumes_of(key))

    def flipped(request):
        response = site.ebs(request)
        return Response(200, response.body[::-1], response.headers)

    site.proxy.reset()
    site.ebs.page_blocks = 4
    faults = (THROTTLED, flipped, Fault.LOSE, ebs_error(500, "InternalServerException"))
    site.proxy.faults |= {(GET, number): fault for number, fault in enumerate(faults)}
    interrupting(site, GET, 6, site.ebs.expire_tokens)
    request = leader.copying(key, await api.snapshot_disks(key, "cluster/home"))
    assert copy(leader.vault, request).many_moments is False
    assert is_copy_of(leader.vault, leader.directory, request, disks[0])
    assert site.proxy.faults == {}
    reads = site.proxy.sent(GET)
    assert len({request.path.partition("?")[0] for request in reads}) == 2 * 13
    assert len({request.client_port for request in reads}) < len(reads) / 2


async def test_cutover_stops_marks_and_starts_an_instance(site, api, leader) -> None:
    key = rented(site, disk := leader.disk())
    found = leader.found(key)
    assert (found.guest.power, found.vcpus, found.memory_mib) == (OldPower.RUNNING, 2, 2048)
    assert [(nic.network, nic.mac) for nic in found.nics] == [(site.offer.nic.network, "")]
    snapshots = await api.snapshot_disks(key, "cluster/early")
    assert "is not off" in failure(leader.vault, leader.copying(key, snapshots, at_rest=True))

    leader.order(ShutDownGuest, key)
    assert "Force" not in site.proxy.sent("StopInstances")[-1].form
    locked = leader.order(LockGuest, key)
    assert (locked.power, locked.locked, locked.stamp) == (OldPower.OFF, True, found.guest.stamp)
    snapshots = await api.snapshot_disks(key, "cluster/final")
    copy(leader.vault, request := leader.copying(key, snapshots, at_rest=True))
    assert is_copy_of(leader.vault, leader.directory, request, disk)

    def restart():
        leader.order(ReleaseGuest, key, start=True)
        site.ec2.stop_instances(InstanceIds=[key])

    interrupting(site, GET, len(site.proxy.sent(GET)), restart)
    assert "was started" in failure(leader.vault, leader.copying(key, snapshots, at_rest=True))
    assert leader.found(key).guest.locked is False


@pytest.mark.long
async def test_copy_refuses_other_disks(site, api, leader) -> None:
    site.ec2.stop_instances(InstanceIds=[key := rented(site, sizes=(2, 1))])
    root, data = await api.snapshot_disks(key, "cluster/other")
    for snapshots, at_rest, reason in (
        ((root,), True, "has the disks"),
        ((replace(root, size_gib=1),), False, "has grown"),
        ((replace(root, id=data.id),), False, "is not a snapshot of"),
    ):
        assert reason in failure(leader.vault, leader.copying(key, snapshots, at_rest))


def test_only_a_terminated_instance_is_gone(site, leader) -> None:
    site.ec2.terminate_instances(InstanceIds=[key := rented(site)])
    asked = InspectGuests(place=leader.place, keys=(key, site.offer.unknown_instance))
    guests = ask(leader.vault, asked, GuestsSeen).guests
    assert {key: guest.power for key, guest in guests.items()} == {asked.keys[1]: OldPower.UNKNOWN}


def test_obstacles_prevent_the_shutdown(site, leader) -> None:
    site.ebs.denied = {"CreateSnapshots", "StartInstances", GET}
    lacks = "lacks ec2:StartInstances, ec2:CreateSnapshots, ebs:GetSnapshotBlock:"
    with pytest.raises(SourceFailed, match=lacks):
        leader.order(ShutDownGuest, key := rented(site))
    site.ebs.denied = set()
    site.ec2.modify_instance_attribute(InstanceId=key, DisableApiStop={"Value": True})
    with pytest.raises(SourceFailed, match="stop protection"):
        leader.order(ShutDownGuest, key)
    assert all("DryRun" in request.form for request in site.proxy.sent("StopInstances"))


@pytest.mark.long
def test_check_tells_lasting_from_passing_failures(site, leader) -> None:
    ask(leader.vault, CheckCloud(account=site.account), Accepted)
    for change, reason in (
        ({"key": site.wrong_key}, "login failed"),
        ({"id": "42"}, "not to 42"),
        ({"endpoint": "http://127.0.0.1:1"}, r"this vault may not call 127.0.0.1:1.*vault\.toml"),
    ):
        with pytest.raises(SourceFailed, match=reason):
            ask(leader.vault, CheckCloud(account=replace(site.account, **change)), Accepted)
    site.proxy.faults["GetCallerIdentity"] = aws_error(503, "ServiceUnavailable")
    with pytest.raises(SourceUnreachable):
        ask(leader.vault, CheckCloud(account=site.account), Accepted)


async def test_killed_vault_continues_and_never_keeps_the_key(site, api, leader) -> None:
    secret, seen = json.loads(site.account.key)["AccessKey"]["SecretAccessKey"], []

    def kill():
        seen.extend(leader.places_with(secret))
        leader.vault.stop(signal.SIGKILL)

    def run_with_kill(request, action, number):
        killed = interrupting(site, action, number, kill)
        leader.vault.call(request, VaultJobState)
        assert killed.wait(60)
        leader.vault.start()
        assert (state := leader.ended(request)).stage is Stage.DONE, state.problem

    disks, snapshots = (leader.disk(), leader.disk()), await begun(api, "root", "data")
    run_with_kill(leader.uploading(snapshots, *disks), PUT, 128 + 2)
    assert sum(snapshots[0].id in request.path for request in site.proxy.sent(PUT)) == 128
    key = await launched(site, api, snapshots)
    run_with_kill(request := leader.copying(key, await api.snapshot_disks(key, "c/home")), GET, 5)
    assert is_copy_of(leader.vault, leader.directory, request, disks[0])
    assert seen + leader.places_with(secret) == []


async def test_failed_upload_is_retried_and_protects_its_backup(site, api, leader) -> None:
    request = leader.uploading(await begun(api, "root"), leader.disk())
    site.proxy.faults["GetCallerIdentity"] = aws_error(503, "ServiceUnavailable")
    assert leader.ended(request).problem.retryable
    delete = DeleteBackups(target=TARGET, vm=request.vm, backups=(request.backup,))
    assert leader.vault.call(delete, BackupsDeleted).deleted == ()

    def losing_a_block(asked):
        site.ebs.snapshots[request.artifacts["root"]].blocks.popitem()
        return site.ebs(asked)

    site.proxy.faults["CompleteSnapshot"] = losing_a_block
    problem = leader.ended(request).problem
    assert (problem.retryable, "has failed" in problem.detail) == (False, True)
    leader.vault.call(EndJob(work=request.work), Accepted)
    assert leader.vault.call(delete, BackupsDeleted).deleted == (request.backup,)


async def test_damaged_backup_completes_no_snapshot(site, api, leader) -> None:
    request = leader.uploading(await begun(api, "root"), leader.disk())
    damage(leader.directory / "backups" / request.vm)
    assert leader.ended(request).problem.code == "backup_damaged"
    assert site.proxy.sent("CompleteSnapshot") == []
