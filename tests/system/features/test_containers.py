"""Container images run as real guests: a web server's life, and programs that end."""

from __future__ import annotations

import contextlib
import http.client
import socket
import tarfile
import threading
import time
from email.utils import parsedate_to_datetime

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.operation import OperationView
from tests.lab.cluster import Lab, LabPlan
from tests.lab.layout import GUEST_BRIDGE, GUEST_SUBNET
from tests.lab.link import wait_until
from tests.lab.nodes import POOLS
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import BackupCell, succeeded
from tests.lab.scenarios.migration_cell import Spoilt
from tests.worlds.core.container_images import Layout, busybox_layer, entry

pytestmark = pytest.mark.lab

ADDRESS = f"{GUEST_SUBNET}.50"
# Emulation spoils a guest in some migrations: see PULSE_S in `migration_cell.py`.
TRIES_MAX = 3
# Answers with its version, two variables, and the number of starts that its mount has seen.
WEB = """
trap 'echo stopping; exit 0' USR1
[ ! -e /tmp/earlier ] || exit 9
touch /tmp/earlier
echo >>/data/starts
mkdir /tmp/site
cd /tmp/site
echo "$(cat /version) $TOKEN ${OLD:--} $(cat /data/seed) $(wc -l </data/starts)" >index.html
httpd -f -h /tmp/site &
wait
"""


def web(version, *env):
    files = [
        entry("version", version.encode()),
        entry("data", kind=tarfile.DIRTYPE, uid=101),
        entry("data/seed", version.encode()),
    ]
    process = {"User": "app", "Cmd": ["sh", "-c", WEB], "StopSignal": "SIGUSR1", "Env": env}
    return Layout(busybox_layer("sh"), files, Volumes={"/data": {}}, **process)


class Cell(BackupCell):
    def send(self, *path, **body):
        return self.api.wait(self.api.client.post(path_of(*path), body).decode(OperationView))

    def run(self, name, image, disks=(), nics=(), **container):
        root = {"name": "root", "size_gib": 1, "source": {"image": image}}
        spec = {"vcpus": 1, "memory_mib": 128, "disks": [root, *disks], "nics": nics}
        spec |= {"container": container, "ha": {"restart": False}}
        return self.send("vms", name=name, spec=spec)

    def update(self, **patch):
        self.api.client.patch(path_of("vms", "shop"), patch)
        succeeded(self.send("vms", "shop", "actions", "shutdown"))
        program = self.api.vm("shop").status.program
        if not program.end:
            raise Spoilt(f"its init did not shut down: {self.novacron('vm', 'logs', 'shop')}")
        assert program.last_lines == ("stopping",)
        succeeded(self.send("vms", "shop", "actions", "start"))

    def remove(self, name):
        succeeded(self.api.wait(self.api.delete_vm(name, purge=True)))


@pytest.fixture(scope="module")
def cell(tmp_path_factory):
    images = {"web": web("v1", "OLD=old"), "web-2": web("v2"), "bare": Layout(busybox_layer()[:1])}
    with Lab(LabPlan(nodes=2, vault=True, containers=True)) as lab:
        made = Cell(lab)
        made.novacron = Novacron(lab.state())
        for name, layout in images.items():
            archive = tmp_path_factory.mktemp("images") / name
            archive.write_bytes(layout.archive())
            made.api.add_image(name, archive)
        network = ("--bridge", GUEST_BRIDGE, "--subnet", f"{GUEST_SUBNET}.0/24", "--first", ADDRESS)
        made.novacron("network", "create", "office", *network)
        with contextlib.closing(made.api):
            yield made


def page(address=ADDRESS):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=20)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().read().decode().strip()


def first_page():
    """A program counts as started after three seconds, which an emulated one may need to listen."""

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex((ADDRESS, 80)) == 0

    wait_until(listens, "the web server", limit_s=90)
    return page()


def has_the_time():
    """Return whether the web server's clock is right; its header has whole seconds."""
    asked_s = time.time()
    with contextlib.closing(http.client.HTTPConnection(ADDRESS, timeout=20)) as connection:
        connection.request("GET", "/")
        guest_s = parsedate_to_datetime(connection.getresponse().headers["Date"]).timestamp()
    return asked_s - 2 < guest_s < time.time() + 1


def pages_during(work):
    answers, done = [], threading.Event()

    def ask():
        while not done.wait(0.2):
            try:
                answers.append(page())
            except OSError as error:
                answers.append(repr(error))

    asking = threading.Thread(target=ask)
    asking.start()
    try:
        work()
    finally:
        done.set()
        asking.join()
    return set(answers)


def pages_during_migration(cell):
    pages = pages_during(lambda: succeeded(cell.send("vms", "shop", "actions", "migrate")))
    try:
        page()
    except OSError as error:
        raise Spoilt(f"{error!r}: {cell.novacron('vm', 'logs', 'shop')}") from None
    return pages


def test_web_server_is_migrated_updated_rolled_back_and_restored_with_its_data(cell):
    spoilt = []
    for _ in range(TRIES_MAX):
        try:
            return life_of_a_web_server(cell)
        except Spoilt as fault:
            print(f"\nQEMU spoilt the guest ({fault}): once more")
            spoilt.append(fault)
            cell.remove("shop")
    raise AssertionError(f"the guest failed after a migration in every try: {spoilt}")


def life_of_a_web_server(cell):
    data, mounts = {"name": "data", "size_gib": 1}, [{"disk": "data", "path": "/data"}]
    nics = [{"network": "office"}]
    succeeded(cell.run("shop", "web", [data], nics, mounts=mounts, env={"TOKEN": "t1"}))
    assert first_page() == "v1 t1 old v1 1"
    assert pages_during_migration(cell) == {"v1 t1 old v1 1"}
    succeeded(cell.send("vms", "shop", "actions", "pause"))
    time.sleep(5)  # What the guest's clock misses.
    succeeded(cell.send("vms", "shop", "actions", "resume"))
    wait_until(has_the_time, "the guest's clock to catch up", limit_s=90)
    cell.back_up("shop")
    cell.novacron("vm", "snapshot", "take", "shop", "before")

    cell.update(next_image="web-2", spec={"container": {"env": {"TOKEN": "t2"}}})
    assert first_page() == "v2 t2 - v1 2"
    assert pages_during_migration(cell) == {"v2 t2 - v1 2"}
    second = cell.back_up("shop")
    cell.update(next_image="web")
    assert first_page() == "v1 t2 old v1 3"

    cell.remove("shop")
    cell.restore(second, name="shop", keep_addresses=True)
    wait_until(lambda: cell.api.vm("shop").status.program, "the restored program", limit_s=90)
    assert cell.api.vm("shop").status.program.started, cell.novacron("vm", "logs", "shop")
    assert first_page() == "v2 t2 - v1 3"
    cell.remove("shop")
    assert not [f for node in cell.lab.nodes for f in node.inside(POOLS["default"]).glob("vm-*")]


def test_image_without_a_shell_runs_until_it_is_shut_down(cell):
    succeeded(cell.run("bare", "bare", args=["/bin/busybox", "sleep", "1000"]))
    assert [step.name for step in cell.send("vms", "bare", "actions", "shutdown").steps] == [
        "shut-down"
    ]
    cell.remove("bare")


@pytest.mark.parametrize(
    ("container", "message"),
    [
        ({"args": ["sh", "-c", "echo no config >&2; exit 7"]}, "exit status 7\nno config"),
        pytest.param({"args": ["nginx"]}, "no executable nginx", marks=pytest.mark.long),
        pytest.param({"user": "nobody"}, "the image has no user nobody", marks=pytest.mark.long),
    ],
)
def test_program_that_cannot_run_fails_the_creation(cell, container, message):
    ended = cell.run("brief", "web", **container)
    assert "keeps data in /data" in ended.notes[0]
    assert (ended.error.code, message in ended.error.detail) == ("program_exited", True), (
        ended.error
    )
    cell.remove("brief")


@pytest.mark.long
def test_space_of_deleted_files_returns_to_the_pool(cell):
    script = """
        for file in /data/big /tmp/big; do dd if=/dev/zero of=$file bs=1M count=16; sync; done
        rm /data/big /tmp/big; sync; echo deleted; exec sleep 1000
    """
    data, mounts = {"name": "data", "size_gib": 1}, [{"disk": "data", "path": "/data"}]
    vm_id = succeeded(
        cell.run("thin", "web", [data], mounts=mounts, args=["sh", "-c", script], user="root")
    ).target
    wait_until(
        lambda: "deleted" in cell.novacron("vm", "logs", "thin"), "the deletion", limit_s=300
    )
    pools = [node.inside(POOLS["default"]) for node in cell.lab.nodes]
    files = [file for pool in pools for file in pool.glob(f"{vm_id}-*.qcow2")]
    assert len(files) == 2

    def is_trimmed():
        return all(file.stat().st_blocks * 512 < 8 << 20 for file in files)

    wait_until(is_trimmed, "the trim", limit_s=500)
    cell.remove("thin")


@pytest.mark.long
def test_program_that_takes_all_memory_is_reported(cell):
    cell.run("greedy", "web", args=["sh", "-c", "exec tail /dev/zero"])
    wait_until(lambda: cell.api.vm("greedy").status.program.end, "the end", limit_s=90)
    assert cell.api.vm("greedy").status.program.end == "out of memory"
    cell.remove("greedy")


@pytest.mark.long
@pytest.mark.parametrize("offset_mib", [0, 20])
def test_disk_with_unknown_data_is_not_formatted(cell, tmp_path, offset_mib):
    (tmp_path / "disk").write_bytes(bytes(offset_mib << 20) + b"precious".ljust(1 << 20, b"\0"))
    cell.api.add_image(f"data-{offset_mib}", tmp_path / "disk")
    data = {"name": "data", "size_gib": 1, "source": {"image": f"data-{offset_mib}"}}
    ended = cell.run("careful", "web", [data], mounts=[{"disk": "data", "path": "/data"}])
    assert "disk data has data, but no ext4 file system" in ended.error.detail
    cell.remove("careful")
