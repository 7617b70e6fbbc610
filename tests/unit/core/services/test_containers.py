"""Tests container VMs through the API: their settings, their secrets, and the programs' ends."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from agent.containers.programs import with_end
from controlplane.commands.shared_objects import usable
from controlplane.commands.vm.attempts import BindVm, PermitStart
from controlplane.commands.vm.reports import ObserveVm
from controlplane.crypto.seeds import values_in
from sdk.plans import VOLUME_NOT_MOUNTED, warnings_of
from shared.derived.vm_properties import SETTINGS_KNOWN
from shared.messages.protocol import VmReport
from shared.model import Condition, ObservedPower
from shared.parts.containers import INITRD, KERNEL, ContainerImage, Mount, ProgramStatus
from shared.records.cloud_init import SealedSeed
from shared.records.cluster import Cluster
from shared.records.images import ImageFormat
from shared.records.templates import Template
from shared.runtime.codec import pack
from tests.worlds.api.world import SYSTEM, World, new_vm
from tests.worlds.core.archived import TARGET, VAULT, archive
from tests.worlds.core.world import no_check, ready_image

SECRET = "hunter2-hunter2"
MOUNT = {"disk": "data", "path": "/data"}


def spec(image="web", **container):
    disks = [{"name": "root", "source": {"image": image}}, {"name": "data", "size_gib": 1}]
    return {"vcpus": 1, "memory_mib": 256, "disks": disks, "container": container}


class Shop(World):
    def __init__(self):
        super().__init__()
        self.node = self.join("n1", artefacts=(INITRD, KERNEL, "tiny-initrd", "tiny-kernel"))
        container = ContainerImage(id="sha256:0", volumes=("/data", "/data/db/", "/cache"))
        for name in ("web", "web-2"):
            image = ready_image(self.ids.new("image"), name)
            image = replace(image, format=ImageFormat.CONTAINER, container=container)
            self.state.put(image, self.state.revision)
        self.state.put(ready_image(self.ids.new("image")), self.state.revision)

    async def create(self, name="shop", **container):
        return await self.call("POST vms", {"name": name, "spec": spec(**container)})

    def vm(self, name="shop"):
        return self.state.vms[self.state.vm_id_by_name("default", name)].record

    def env(self, name="shop"):
        return values_in(self.state, self.context.encryptor, self.vm(name).seed)

    def report(self, power, disk_change=0, **program):
        vm = self.vm()
        if vm.status.node is None:
            self.apply(BindVm(vm_id=vm.id, node_id=self.node, by=SYSTEM, check=no_check))
            self.apply(PermitStart(vm_id=vm.id, by=SYSTEM, check=no_check))
        status = ProgramStatus(generation=1, **program)
        report = VmReport(vm_id=vm.id, generation=1, power=power, permit_used=True, program=status)
        self.apply(
            ObserveVm(node_id=self.node, report=replace(report, disk_change=disk_change), by=SYSTEM)
        )

    async def shows_no_secret(self, *answers):
        pages = [await self.call(f"GET {path}") for path in ("vms", "templates", "audit-records")]
        history = pack(list(self.state.history.values()))
        return SECRET not in f"{pages}{answers}{history}{self.vm()}"


@pytest.fixture
def shop():
    return Shop()


async def test_values_are_encrypted_and_changed_one_by_one(shop):
    body = {"name": "shop", "spec": spec(env={"A": SECRET, "B": "b", "C": "c"})}
    planned = await shop.call("POST vms?dry_run=true", body)
    await shop.call("POST vms", body)
    patch = {"spec": {"container": {"env": {"A": "(secret)", "B": None, "D": SECRET}}}}
    changed = await shop.call("PATCH vms/shop", patch)
    assert changed["spec"]["container"]["env"] == dict.fromkeys("ACD", "(secret)")
    assert shop.env() == {"A": SECRET, "C": "c", "D": SECRET}
    assert (await shop.call("PATCH vms/shop", patch))["revision"] == changed["revision"]
    assert len(list(shop.state.all_of(SealedSeed))) == 1
    assert await shop.shows_no_secret(planned)
    unknown = {"spec": {"container": {"env": {"E": "(secret)"}}}}
    assert await shop.errors("PATCH vms/shop", unknown) == {"/spec/container/env/E": "missing"}


async def test_template_and_group_pass_their_environment_on(shop):
    await shop.call("POST templates", {"name": "web", "spec": spec(env={"A": SECRET, "B": "b"})})
    own = {"container": {"env": {"B": "own"}}}
    await shop.call("POST vms", {"name": "shop", "template": "web", "spec": own})
    assert shop.env() == {"A": SECRET, "B": "own"}
    assert await shop.shows_no_secret()
    group = {"name": "web", "template": "web"}
    assert await shop.errors("POST vm-groups", group) == {"/ready": "not_allowed"}
    await shop.call("DELETE templates/web")
    assert len(list(shop.state.all_of(SealedSeed))) == 1


async def test_template_with_environment_values_is_shared_only_on_request(shop):
    await shop.call("POST templates", {"name": "plain", "spec": spec()})
    await shop.call("POST templates", {"name": "web", "spec": spec(env={"A": SECRET})})
    assert usable(shop.state, Template, "plain", "tenant-other")
    assert usable(shop.state, Template, "web", "default")
    assert not usable(shop.state, Template, "web", "tenant-other")

    # This leaves the records that 0.7 has stored for such a template.
    await shop.call("PUT shares/template/web", {"tenants": None})
    assert usable(shop.state, Template, "web", "tenant-other")


async def test_backup_restores_its_environment_without_the_cluster_that_made_it(shop):
    await shop.create(env={"A": SECRET}, mounts=[MOUNT])
    other = Shop()
    series = archive(other.vaults, shop.vm(), other.ids.new("backup"), {}, env=shop.env())
    for record in (VAULT, TARGET, series):
        other.state.put(record, other.state.revision)
    await other.call(f"POST backups/{series.backups[0].id}/actions/restore", {})
    assert (other.env(), other.vm().spec.container) == (shop.env(), shop.vm().spec.container)


@pytest.mark.parametrize(
    ("image", "path", "disks", "starts"),
    [
        ("earlier", "/old", [], False),
        ("earlier", "/old", ["data"], True),
        ("earlier", "/data", [], True),
        ("same", "/old", [], True),
    ],
)
async def test_restore_in_place_starts_no_old_image_with_new_settings(
    shop, image, path, disks, starts
):
    await shop.create(mounts=[MOUNT])
    shop.report(ObservedPower.RUNNING, started=True)
    await shop.call("POST vms/shop/actions/stop")
    shop.report(ObservedPower.STOPPED)
    vm = shop.vm()
    container = replace(vm.spec.container, mounts=(Mount(disk="data", path=path),))
    origins = vm.origins if image == "same" else (replace(vm.origins[0], image=image),)
    then = replace(vm, spec=replace(vm.spec, container=container), origins=origins)
    series = archive(shop.vaults, then, shop.ids.new("backup"), {})
    for record in (VAULT, TARGET, series):
        shop.state.put(record, shop.state.revision)

    order = {"into": "same-vm", "disks": disks, "at_once": True}
    restore = await shop.call(f"POST backups/{series.backups[0].id}/actions/restore", order)

    assert (restore["details"]["power_on"], restore["details"]["follows"]) == (starts, starts)
    assert ("mounts (then data:/old)" in " ".join(restore["notes"])) == (path == "/old")


@pytest.mark.parametrize("order", [{"name": "copy"}, {"into": "same-vm"}])
async def test_backup_of_an_image_with_unknown_settings_is_restored_stopped(shop, order):
    await shop.create()
    shop.report(ObservedPower.RUNNING, started=True)
    await shop.call("POST vms/shop/actions/stop")
    shop.report(ObservedPower.STOPPED)
    vm = shop.vm()
    unknown = Condition(type=SETTINGS_KNOWN, status=False, message="unknown", since=vm.created_at)
    then = replace(vm, status=replace(vm.status, conditions=(unknown,)))
    series = archive(shop.vaults, then, shop.ids.new("backup"), {})
    for record in (VAULT, TARGET, series):
        shop.state.put(record, shop.state.revision)

    restore = await shop.call(f"POST backups/{series.backups[0].id}/actions/restore", order)

    assert not restore["details"]["power_on"]
    assert "settings were unknown" in " ".join(restore["notes"])


@pytest.mark.parametrize(("given", "vcpus"), [({}, 1), ({"vcpus": 2}, 2), ({"sockets": 2}, 2)])
async def test_container_vm_has_one_vcpu_by_default(shop, given, vcpus):
    body = {"memory_mib": 256, "disks": spec()["disks"], **given}
    await shop.call("POST vms", {"name": "shop", "spec": body})
    assert shop.vm().spec.vcpus == vcpus


async def test_creation_warns_about_each_volume_without_a_mount(shop):
    body = {"name": "shop", "spec": spec(mounts=[MOUNT])}
    creation = await shop.call("POST vms?dry_run=true", body)
    (warning,) = (await shop.create(mounts=[MOUNT]))["notes"]
    assert "keeps data in /cache" in warning

    update = await shop.call("PATCH vms/shop?dry_run=true", {"next_image": "web-2"})
    for planned in (creation, *update["vms"]):
        assert warnings_of(planned, VOLUME_NOT_MOUNTED) == [warning] == planned["notes"][-1:]


async def test_bad_settings_are_refused_together(shop):
    mounts = [{"disk": "root", "path": "/x"}, MOUNT, {"disk": "data", "path": "//proc/"}]
    bad = {**spec(mounts=mounts), "memory_mib": 64, "boot": {"firmware": "uefi"}}
    body = {"name": "shop", "spec": bad, "cloud_init": {"user_data": "#!/bin/sh"}}
    assert (await shop.errors("POST vms", body)).keys() == {
        *("/cloud_init", "/spec/boot", "/spec/memory_mib", "/spec/container/mounts/0/disk"),
        *("/spec/container/mounts/2", "/spec/container/mounts/2/path"),
    }
    assert "/spec/container" in await shop.errors("POST vms", {"name": "a", "spec": spec("debian")})


async def test_image_of_another_vm_is_never_replaced(shop):
    await shop.call("POST vms", new_vm())
    assert "/next_image" in await shop.errors("PATCH vms/web-1", {"next_image": "web"})
    assert "/spec/container" in await shop.errors("PATCH vms/web-1", {"spec": {"container": {}}})


async def test_next_image_is_kept_until_it_is_cancelled(shop):
    await shop.create()
    assert "/next_image" in await shop.errors("PATCH vms/shop", {"next_image": "debian"})
    assert (await shop.call("PATCH vms/shop", {"next_image": "web-2"}))["next_image"] == "web-2"
    await shop.call("DELETE images/web-2", status=409)
    assert (await shop.call("PATCH vms/shop", {"next_image": "web"}))["next_image"] is None
    await shop.call("DELETE images/web-2")


async def test_settings_wait_with_the_image_that_they_are_for(shop):
    await shop.create(env={"A": "old"})
    shop.report(ObservedPower.RUNNING, started=True)
    container = {"env": {"A": "new"}, "mounts": [MOUNT]}
    await shop.call("PATCH vms/shop", {"next_image": "web-2", "spec": {"container": container}})
    shown = await shop.call("PATCH vms/shop", {"spec": {"container": {"env": {"B": "b"}}}})
    assert shown["spec"]["container"]["mounts"] == [MOUNT]
    assert (shop.env(), shop.vm().spec.container.mounts) == ({"A": "old"}, ())
    shop.report(ObservedPower.CRASHED)
    shop.apply(PermitStart(vm_id=shop.vm().id, by=SYSTEM, check=no_check))
    assert (shop.env(), len(shop.vm().spec.container.mounts)) == ({"A": "new", "B": "b"}, 1)
    assert len(list(shop.state.all_of(SealedSeed))) == 1


async def test_volume_stays_until_its_container_has_stopped(shop):
    await shop.call("POST volumes", {"name": "extra", "size_gib": 1})
    await shop.create()
    await shop.call("POST volumes/extra/actions/attach", {"vm": "shop"})
    shop.report(ObservedPower.RUNNING, started=True, disk_change=1)
    assert (
        "until it stops"
        in (await shop.call("POST volumes/extra/actions/detach", {}, 409))["detail"]
    )


async def test_mounted_disk_cannot_be_removed(shop):
    stopped = {**spec(mounts=[MOUNT]), "power": "stopped"}
    await shop.call("POST vms", {"name": "shop", "spec": stopped})
    assert (
        "remove that mount" in (await shop.call("DELETE vms/shop/disks/data", None, 409))["detail"]
    )


@pytest.mark.parametrize(
    ("power", "program", "state"),
    [
        (ObservedPower.RUNNING, {}, "running"),
        (ObservedPower.RUNNING, {"started": True}, "succeeded"),
        (ObservedPower.CRASHED, {"end": "exit status 3", "exit_status": 3}, "failed"),
        (ObservedPower.SHUT_OFF, {"end": "exit status 0", "exit_status": 0}, "failed"),
    ],
)
async def test_creation_ends_with_its_program(shop, power, program, state):
    begun = await shop.create()
    shop.report(ObservedPower.RUNNING)
    shop.report(power, **program)
    operation = await shop.call(f"GET operations/{begun['id']}")
    assert operation["state"].replace("pending", "running") == state
    assert state != "failed" or operation["error"]["code"] == "program_exited"


async def test_containers_wait_for_the_upgrade(shop):
    (stored,) = shop.state.all_of(Cluster)
    shop.state.put(replace(stored.record, schema_level=5), stored.revision)
    image = {"name": "new", "source": {"url": "oci://registry.example.net/web"}}
    for path, body in (("images", image), ("vms", {"name": "shop", "spec": spec()})):
        assert (await shop.call(f"POST {path}", body, 409))["code"] == "upgrade_unfinished"


def test_end_is_read_from_the_last_line_of_the_init():
    log = b"[novacron] exit status 1\r\n[novacron] starting the program\r\n\x1b[31mred\xff\r\nhalf"
    running = ProgramStatus(generation=1)
    assert with_end(running, log) == running
    ended = with_end(running, log + b"[novacron] out of memory\r\nKernel panic")
    assert (ended.end, ended.last_lines) == ("out of memory", ("red\ufffd", "half"))
