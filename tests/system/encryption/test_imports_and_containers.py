"""The disks of an imported VM, and those of a container, reach no pool in clear."""

import contextlib

import pytest

from controlplane.cli.core.client import path_of
from sdk.views.operation import OperationView
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.boot_disk import make_boot_disk
from tests.lab.novacron import Novacron
from tests.lab.scenarios.backup_cell import succeeded
from tests.lab.scenarios.cli_cluster import wait_for
from tests.lab.scenarios.encrypted_cell import MARKER, PoolWatch
from tests.lab.scenarios.import_cell import WEB, import_cell
from tests.lab.scenarios.old_host import MAC
from tests.worlds.core.container_images import Layout, busybox_layer

pytestmark = [pytest.mark.lab, pytest.mark.long]


@pytest.mark.parametrize("options", [(), ("--at-once",)], ids=["copied", "at-once"])
def test_imported_disk_is_encrypted(tmp_path, options):
    with import_cell() as cell, PoolWatch(cell.lab).running() as watch:
        disk = make_boot_disk(tmp_path / "disk")
        with disk.open("r+b") as file:
            file.seek(-4096, 2)
            file.write(MARKER)
        cell.novacron("tenant", "key", "create", "default", "--without-backup")
        cell.old.define(WEB, disk)
        cell.copy()

        cell.novacron("import", "start", WEB, *options)

        guest = cell.guest(WEB)
        guest.wait_for_agent()
        assert guest.run("cat /sys/class/net/eth0/address").strip() == MAC
        block = disk.stat().st_size // 4096 - 1
        assert MARKER.decode() in guest.run(
            f"dd if=/dev/vda bs=4096 skip={block} count=1 | strings"
        )
        wait_for(lambda: cell.api.vm(WEB).status.encrypted_disks, "the headers")
        assert not {name for name in watch.in_clear() if cell.api.vm(WEB).id in name}


def test_next_root_disk_of_a_container_is_encrypted(tmp_path):
    # In two halves, since the image and the seed disk are in clear.
    script = f"echo {MARKER[:9].decode()}''{MARKER[9:].decode()} >/marker; sync; sleep 9999"
    (tmp_path / "image").write_bytes(
        Layout(busybox_layer("sh"), Cmd=["sh", "-c", script]).archive()
    )
    with Lab(LabPlan(nodes=1, containers=True)) as lab, contextlib.closing(lab.api()) as api:
        novacron = Novacron(lab.state())
        for name in ("v1", "v2"):
            api.add_image(name, tmp_path / "image")
        root = {"name": "root", "size_gib": 1, "source": {"image": "v1"}}
        new = {"name": "app", "spec": {"vcpus": 1, "memory_mib": 128, "disks": [root]}}
        with PoolWatch(lab).running() as watch:
            succeeded(api.wait(api.client.post(path_of("vms"), new).decode(OperationView)))
            wait_for(watch.in_clear, "the marker in the disk without a key")
        novacron("tenant", "key", "create", "default", "--without-backup")
        api.client.patch(path_of("vms", "app"), {"next_image": "v2"})
        novacron("vm", "stop", "app")

        novacron("vm", "start", "app")

        wait_for(lambda: api.vm("app").status.encrypted_disks == ("root",), "the headers")
        wait_for(lambda: api.vm("app").status.program, "the program")
        novacron("vm", "stop", "app")
        with PoolWatch(lab).running() as watch:
            assert watch.in_clear() == set()
