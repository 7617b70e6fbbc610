"""Tests the comparison of QEMU's disks with libvirt's state of a domain."""

from unittest.mock import Mock

import libvirt
import pytest
from lxml import etree

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.disks import DiskUntracked
from agent.libvirt.disks import untracked
from agent.libvirt.disks.leases import past_own_leases

DOMAIN = """
<domain><devices>
  <disk type="file">
    <driver type="qcow2"/><source file="/pool/top" index="2"/>
    <backingStore type="file" index="1"><source file="/pool/base"/></backingStore>
    <serial>root</serial><alias name="virtio-disk0"/>
  </disk>
  <disk type="network">
    <driver type="qcow2"/>
    <source protocol="rbd" name="vms/old" index="3">
      <auth><secret usage="novacron-pool-rbd"/></auth>
    </source>
    <serial>data</serial><alias name="scsi0-0-0-0"/>
  </disk>
  <disk type="file" device="cdrom"><source index="5"/><readonly/><alias name="sata0-0-0"/></disk>
</devices></domain>
"""
ROOT, DATA = "/machine/peripheral/virtio-disk0/virtio-backend", "scsi0-0-0-0"


def device(qdev, node, file, below=""):
    image = {"backing-image": {"filename": below}} if below else {}
    inserted = {"node-name": node, "drv": "qcow2", "file": file, "image": image}
    return {"qdev": qdev, "node-name": node, "inserted": inserted}


def rbd(image):
    return f'json:{{"driver": "qcow2", "file": {{"driver": "rbd", "image": "{image}"}}}}'


@pytest.fixture
def guest(monkeypatch):
    """Return a domain whose QEMU has its ``devices``, and which keeps what is ``defined``."""
    domain = Mock(defined=DOMAIN, live=[DOMAIN])

    def xml_of(_, flags):
        if flags & libvirt.VIR_DOMAIN_XML_INACTIVE:
            return domain.defined
        return domain.live.pop(0) if domain.live[1:] else domain.live[0]

    domain.connect().defineXML = lambda xml: setattr(domain, "defined", xml)
    monkeypatch.setattr(untracked, "xml_of", xml_of)
    monkeypatch.setattr(untracked, "ask_qemu", lambda *_: domain.devices)
    monkeypatch.setattr(untracked, "flush_definitions", domain.flush)
    return domain


@pytest.mark.parametrize(
    "found",
    [
        {"qdev": "sata0-0-0"},
        device(ROOT, "libvirt-2-format", "/pool/top", "/pool/base"),
        device(ROOT, "#block123", "json:{}", "/pool/top"),
        device("sata0-0-0", "libvirt-9-storage", "/images/cd"),
        device("/machine/system.flash1", "libvirt-4-storage", "/nvram/vars"),
    ],
    ids=["empty-drive", "top", "backup-filter", "cd", "uefi"],
)
def test_known_devices(guest, found):
    guest.devices = [found]
    untracked.check_tracked(guest)
    assert guest.defined == DOMAIN


def test_snapshot_that_ends_during_the_check(guest):
    guest.devices = [device(ROOT, "libvirt-4-format", "/pool/new", "/pool/top")]
    guest.live = [DOMAIN, DOMAIN.replace('top" index="2', 'new" index="4')]
    untracked.check_tracked(guest)
    assert guest.defined == DOMAIN


@pytest.mark.parametrize(
    ("found", "tops"),
    [
        (device(ROOT, "libvirt-4-format", "/pool/new", "/pool/top"), ["new", "old"]),
        (device(DATA, "libvirt-4-format", rbd("new"), rbd("old")), ["top", "new"]),
        (device(ROOT, "libvirt-1-format", "/pool/base"), ["base", "old"]),
        (device(ROOT, "libvirt-4-format", "/other/copy", "/pool/base"), ["top", "old"]),
        (device("virtio-disk2", "libvirt-4-format", "/pool/volume"), ["top", "old"]),
    ],
    ids=["snapshot", "snapshot-in-ceph", "commit", "copy", "attach"],
)
def test_definition_follows_a_guest_that_may_have_written(guest, found, tops):
    guest.devices = [found]
    for _ in range(2):
        with pytest.raises(DiskUntracked):
            untracked.check_tracked(guest)
        disks = etree.fromstring(guest.defined).iterfind("./devices/disk[serial]")
        assert [layers_of(disk)[-1].path.rpartition("/")[2] for disk in disks] == tops
    assert guest.flush.called
    resume, guest.state.return_value = Mock(), (libvirt.VIR_DOMAIN_PAUSED, 0)
    with pytest.raises(DiskUntracked):
        past_own_leases(resume)(guest)
    assert not resume.called
