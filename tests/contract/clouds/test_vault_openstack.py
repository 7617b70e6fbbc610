"""A real vault with borg transfers disks to and from real Nova and Glance."""

from __future__ import annotations

import contextlib
import http.client
import json
import random
import signal
import socket
from pathlib import Path

import pytest

from shared.errors import CloudRefused, SourceFailed
from shared.messages.source_calls import (
    GuestsSeen,
    InspectGuests,
    LockGuest,
    ReleaseGuest,
    ShutDownGuest,
)
from shared.messages.source_vms import OldPower
from shared.messages.vault import Accepted, CheckCloud, EndJob, Stage, VaultJobState
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import NewUpload
from tests.vault.copying import copy, failure, is_copy_of
from tests.vault.disks import MIB, are_equal, qemu
from tests.vault.source_host import ask, await_true
from tests.worlds.contract.clouds.nova_site import GLANCE_PORT, SECRET, glance
from tests.worlds.contract.clouds.proxy import Fault, Response
from tests.worlds.contract.clouds.site import eventually, processes
from tests.worlds.contract.clouds.transfers import leader_of_vault, numbers

pytestmark = [
    *(pytest.mark.lab, pytest.mark.long),
    pytest.mark.parametrize("running", ["nova"], indirect=True),
]
GET, PUT = "GET /v2/images/ID/file", "PUT /v2/images/ID/file"


@pytest.fixture(scope="module")
def leader(running):
    with leader_of_vault(running.account, running.proxy.host) as leader:
        yield leader


@pytest.fixture
async def key(site, api):
    key = await api.create(site.offer.new(type="m1.tiny", disks_gib=(1,)))
    await eventually(lambda: api.instance(key), lambda it: it.state is InstanceState.RUNNING)
    return key


async def begun(api):
    new = NewUpload(tag=f"cluster/op-{next(numbers)}", disk="root", size_gib=1, uefi=True)
    return await api.begin_upload(new)


async def snapshot_with(api, key, disk, *options):
    """Nova's hypervisor has no disks, so the image gets its content here."""
    (image,) = await api.snapshot_disks(key, f"cluster/op-{next(numbers)}")
    qemu("qemu-img", "convert", "-O", "qcow2", *options, disk, file := disk.with_suffix(".image"))
    assert glance("PUT", f"/{image.id}/file", file.read_bytes()).status == 204
    return (image,)


async def test_upload_is_equal_after_a_cut_and_a_lost_answer(site, api, leader) -> None:
    ask(leader.vault, CheckCloud(account=site.account), Accepted)
    image, disk = await begun(api), leader.disk()

    def cut_off(asked):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", GLANCE_PORT)) as link:
            link.request("PUT", asked.path, asked.body[: 3 * MIB], asked.headers)
            link.sock.shutdown(socket.SHUT_WR)
            link.getresponse().close()
        return Response(504)

    site.proxy.faults |= {(PUT, 0): cut_off, (PUT, 1): Fault.LOSE}
    request = leader.uploading((image,), disk)
    assert [leader.ended(request).problem.retryable for _ in range(2)] == [True, True]
    assert (state := leader.ended(request)).stage is Stage.DONE, state.problem
    assert len(site.proxy.sent(PUT)) == 2

    (back := leader.directory / "back").write_bytes(glance("GET", f"/{image.id}/file").body)
    assert are_equal(back, disk)
    assert back.stat().st_size < 10 * MIB
    shown = json.loads(glance("GET", f"/{image.id}").body)
    assert (shown["visibility"], shown["hw_firmware_type"]) == ("private", "uefi")
    other = leader.ended(leader.uploading((image,), leader.disk())).problem
    assert (other.retryable, "differs" in other.detail) == (False, True)


async def test_upload_beyond_the_size_limit_is_not_retried(api, leader) -> None:
    (disk := leader.directory / "full.raw").write_bytes(random.randbytes(64 * MIB))
    problem = leader.ended(leader.uploading((await begun(api),), disk)).problem
    assert (problem.retryable, "size limit" in problem.detail) == (False, True)


async def test_server_comes_home(site, api, leader, key) -> None:
    found, disk = leader.found(key), leader.disk()
    assert (found.obstacles, found.guest.power) == ((), OldPower.RUNNING)
    assert [(each.ref, each.size_bytes) for each in found.disks] == [("root", 1 << 30)]
    assert [nic.network for nic in found.nics] == [site.offer.nic.network]
    leader.order(ShutDownGuest, key)
    await_true(lambda: leader.order(LockGuest, key).locked)
    request = leader.copying(key, await snapshot_with(api, key, disk, "-c"), at_rest=True)

    site.proxy.faults[GET] = Fault.HANG
    leader.vault.call(request, VaultJobState)
    assert site.proxy.hanging.wait(60)
    assert leader.places_with(SECRET) == []
    assert scratch_files(leader) != []
    leader.vault.stop(signal.SIGKILL)
    await_true(lambda: scratch_files(leader) == [])
    leader.vault.start()
    copy(leader.vault, request)
    assert is_copy_of(leader.vault, leader.directory, request, disk)
    await_true(lambda: scratch_files(leader) == [])

    await_true(lambda: leader.found(key).guest.power is OldPower.OFF)
    assert leader.found(key).guest.stamp == found.guest.stamp != ""
    started = leader.order(ReleaseGuest, key, start=True)
    assert (started.power, started.locked) == (OldPower.RUNNING, False)
    assert started.stamp != found.guest.stamp
    await api.delete(key)
    await eventually(lambda: api.instance(key), lambda found: found is None)
    asked = InspectGuests(place=leader.place, keys=(key,))
    assert ask(leader.vault, asked, GuestsSeen).guests[key].power is OldPower.UNKNOWN


def scratch_files(leader):
    """Return the files in the vault's scratch directory, and the nameless ones that are open."""
    scratch = leader.vault.state_dir / "scratch"
    targets = []
    for process in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            targets += [str(entry.readlink()) for entry in (process / "fd").iterdir()]
    return [*scratch.iterdir(), *(each for each in targets if each.startswith(str(scratch)))]


async def test_bad_downloads_fail(site, api, leader, key) -> None:
    disk = leader.disk()
    request = leader.copying(key, images := await snapshot_with(api, key, disk))
    data = glance("GET", f"/{images[0].id}/file").body
    for response, reason in (
        (Response(200, data[:-1] + b"?"), "wrong length or checksum"),
        (Response(200, data[:MIB], {"Content-Length": len(data)}), "incomplete"),
        (Response(204), "has no data"),
    ):
        site.proxy.faults[GET] = response
        assert reason in failure(leader.vault, request)
        leader.vault.call(EndJob(work=request.backup), Accepted)

    shown = json.loads(glance("GET", f"/{images[0].id}").body)
    unchecked = {"checksum": None, "os_hash_value": None}
    for options, reason in (
        (("-b", disk, "-F", "raw"), "names the backing file"),
        (("-o", f"data_file={disk}.data"), "data"),
    ):
        qemu("qemu-img", "create", "-f", "qcow2", *options, file := disk.with_suffix(".bad"), "64M")
        described = shown | unchecked | {"size": file.stat().st_size}
        site.proxy.faults["GET /v2/images/ID"] = Response(200, json.dumps(described).encode())
        site.proxy.faults[GET] = Response(200, file.read_bytes())
        assert reason in failure(leader.vault, leader.copying(key, images))

    huge = Response(200, json.dumps(shown | {"size": 1 << 50}).encode())
    site.proxy.faults["GET /v2/images/ID"] = huge
    assert "GiB free" in failure(leader.vault, leader.copying(key, images))
    raw = shown | unchecked | {"disk_format": "raw", "size": 64 * MIB}
    site.proxy.faults["GET /v2/images/ID"] = Response(200, json.dumps(raw).encode())
    site.proxy.faults[GET] = Response(200, disk.read_bytes())
    copy(leader.vault, request := leader.copying(key, images))
    assert is_copy_of(leader.vault, leader.directory, request, disk)

    await api.delete_artifact(images[0].kind, images[0].id)
    assert "was deleted" in failure(leader.vault, leader.copying(key, images))


async def test_forbidden_glance_prevents_snapshot_and_shutdown(site, leader, key, monkeypatch):
    monkeypatch.setitem(site.keystone.catalog, ("image", "one"), "http://127.0.0.1:1")
    async with processes(site.settings) as providers:
        api = providers.api(site.account)
        with pytest.raises(CloudRefused, match="this replica may not call"):
            await api.snapshot_disks(key, "cluster/op")
        assert "may not call" in " ".join(await api.upload_obstacles("m1.tiny", False))
        assert (await api.resources()).items == ()
    with pytest.raises(SourceFailed, match="this vault may not call"):
        leader.order(ShutDownGuest, key)
    assert site.proxy.sent("POST /v2.1/servers/ID/action") == []
