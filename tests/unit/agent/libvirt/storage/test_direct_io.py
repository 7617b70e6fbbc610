"""Tests where guests get direct I/O, and the queues of their NICs."""

from __future__ import annotations

from pathlib import Path

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.libvirt.storage.direct_io import file_system_of, takes_direct_io
from agent.libvirt.storage.pool_mounts import servers_of
from agent.libvirt.xml.domain import build_domain_xml
from agent.libvirt.xml.migration import destination_xml
from shared.parts.hardware import HardwareSpec, NicModel
from tests.worlds.agent.domain_xml import definition, layout
from tests.worlds.agent.migration_xml import ARRIVING, DEFINITION, HERE, THERE

MOUNTS = """\
20 1 8:1 / / rw - ext4 /dev/sda1 rw
21 20 0:40 / /srv/nfs rw shared:5 - autofs systemd-1 rw
22 21 0:41 / /srv/nfs rw shared:6 master:2 - nfs4 server:/vms rw
23 20 0:42 / /srv/in\\040memory rw - ramfs ramfs rw
"""


def cache_modes(xml: str) -> list[str | None]:
    return [driver.get("cache") for driver in etree.fromstring(xml).iterfind(".//disk/driver")]


@pytest.mark.parametrize(
    ("directory", "kind"),
    [("/srv/nfs/pool", "nfs4"), ("/srv/nfs-2", "ext4"), ("/srv/in memory", "ramfs")],
)
def test_file_system_of_a_pool_is_found_behind_a_link(
    tmp_path: Path, directory: str, kind: str
) -> None:
    (tmp_path / "mounts").write_text(MOUNTS)
    (tmp_path / "pool").symlink_to(directory)
    assert file_system_of(tmp_path / "pool", tmp_path / "mounts") == kind


@pytest.mark.parametrize(
    ("mount", "servers"),
    [
        ("nfs4 nas:/vms/10.1.1.1 rw,clientaddr=10.0.0.9,addr=10.0.0.1", ("10.0.0.1",)),
        ("nfs nas:/vms rw,mountaddr=10.0.0.2,addr=10.0.0.1", ("10.0.0.1", "10.0.0.2")),
        ("nfs4 [fd00::1]:/vms rw,addr=fd00::1", ()),
        ("cifs //nas/vms rw,addr=10.0.0.1,soft", ("10.0.0.1",)),
        ("ceph 10.0.0.1:6789,10.0.0.2:6789:/ rw,name=vms", ("10.0.0.1", "10.0.0.2")),
        ("ceph u@id.fs=/ rw,mon_addr=10.0.0.1:6789/10.0.0.2:6789", ("10.0.0.1", "10.0.0.2")),
        ("zfs tank/10.0.0.1 rw", ()),
    ],
)
def test_servers_of_a_pool_are_read_from_its_mount(tmp_path, mount, servers) -> None:
    (tmp_path / "mounts").write_text(f"{MOUNTS}24 20 0:43 / /srv/nas rw - {mount}\n")
    assert servers_of(Path("/srv/nas/pool"), tmp_path / "mounts") == servers


@pytest.mark.parametrize(
    ("pool", "image_pool", "is_direct"),
    [
        ("nfs4", "ext4", True),
        ("nfs4", "btrfs", True),
        ("nfs4", None, True),
        ("nfs4", "ramfs", False),
        ("btrfs", "btrfs", False),
        ("fuse.unknown", "ext4", False),
    ],
)
def test_direct_io_needs_a_known_file_system_for_disk_and_image(
    pool: str, image_pool: str | None, is_direct: bool
) -> None:
    assert takes_direct_io(pool, image_pool) is is_direct


@pytest.mark.parametrize(
    ("direct_disks", "adopted", "modes"),
    [
        ((False, True), False, [None, "none"]),
        ((), False, [None, None]),
        ((False, True), True, ["none", None]),
    ],
    ids=["destination's", "destination of 0.6", "adopted"],
)
def test_cache_modes_in_a_migration(
    direct_disks: tuple[bool, ...], adopted: bool, modes: list[str | None]
) -> None:
    xml = build_domain_xml(DEFINITION, replace(HERE, direct_disks=(True, False)))
    assert cache_modes(xml) == ["none", None]
    there = replace(THERE, direct_disks=direct_disks)
    assert cache_modes(destination_xml(xml, replace(ARRIVING, adopted=adopted), there)) == modes


@pytest.mark.parametrize(
    ("vcpus", "model", "queues"),
    [
        (8, NicModel.VIRTIO_NET, ["8", "8"]),
        (64, NicModel.VIRTIO_NET, ["16", "16"]),
        (1, NicModel.VIRTIO_NET, []),
        (8, NicModel.E1000, []),
    ],
)
def test_virtio_nic_has_a_queue_for_each_vcpu(
    vcpus: int, model: NicModel, queues: list[str]
) -> None:
    wanted = definition()
    spec = replace(wanted.spec, vcpus=vcpus, hardware=HardwareSpec(nic_model=model))
    root = etree.fromstring(build_domain_xml(replace(wanted, spec=spec), layout()))
    assert root.xpath("./devices/interface/driver/@queues") == queues
