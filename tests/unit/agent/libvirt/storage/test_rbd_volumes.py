"""Tests the qcow2 headers and the domain XML of volumes in Ceph pools."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest
from lxml import etree

from agent.hypervisor.definitions import layers_of
from agent.libvirt.storage import qcow2_header
from agent.libvirt.storage.ceph_client import CephClient
from agent.libvirt.storage.rbd_store import image_bytes
from agent.libvirt.xml.disk_source import DiskSource, RbdImage
from shared.errors import PoolSilent
from shared.parts.attachments import PoolFile
from shared.parts.pools import CephSource
from shared.text.units import GIB

CEPH = CephSource(monitors=("a", "b:3300", "[fd00::1]", "[fd00::2]:6789"), pool="vms", user="u")


@pytest.mark.skipif(not shutil.which("qemu-img"), reason="needs qemu-img")
@pytest.mark.parametrize("size_bytes", [512, GIB + 512, 65536 * GIB])
def test_qemu_accepts_an_empty_volume_and_can_fill_it_within_its_image(tmp_path, size_bytes):
    file = tmp_path / "disk"
    file.write_bytes(qcow2_header.empty_file(size_bytes))

    def ask(*command):
        return json.loads(subprocess.check_output(["qemu-img", *command, "--output=json", file]))

    assert ask("check")["image-end-offset"] == file.stat().st_size
    assert ask("info")["virtual-size"] == qcow2_header.disk_bytes(file.read_bytes()) == size_bytes
    assert ask("measure", "-O", "qcow2")["fully-allocated"] < image_bytes(size_bytes)


@pytest.mark.parametrize(
    "path",
    [
        "rbd:vms/a+1.qcow2",
        'json:{"file":{"driver":"rbd","pool":"vms","image":"a+1.qcow2"}}',
        'json:{"backing": {"file": {"image": "a.qcow2"}}, "file": {"image": "a+1.qcow2"}}',
    ],
)
def test_backing_volume_is_found_however_it_is_named(path):
    head = qcow2_header.with_first_backing(qcow2_header.empty_file(GIB), path, "raw")
    assert qcow2_header.backing_name(head) == "a+1.qcow2"
    assert qcow2_header.backing_format(head) == "raw"


def test_source_names_every_monitor_and_leads_back_to_its_pool():
    chain = (RbdImage("fast", CEPH, "top"), RbdImage("fast", CEPH, "base", "raw"))
    disk = DiskSource("", chain).apply(etree.Element("disk"))

    hosts = [(host.get("name"), host.get("port")) for host in disk.iterfind("backingStore//host")]
    assert hosts == [("a", None), ("b", "3300"), ("fd00::1", None), ("fd00::2", "6789")]
    assert [layer.file for layer in layers_of(disk)] == [
        PoolFile(pool="fast", name=name) for name in ("base", "top")
    ]
    assert len(disk.find("backingStore/backingStore")) == 0


@pytest.mark.parametrize("python", ["false", "/no/such/python"])
async def test_node_without_the_bindings_is_told_what_to_install(python):
    client = CephClient("fast", CEPH, "key", (python,))
    with pytest.raises(PoolSilent, match="python3-rbd"):
        await client.call("names", "")
    await client.close()
