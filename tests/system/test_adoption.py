"""Tests existing domains of a node: adopted, managed, moved and released, by command.

Three of them: one as virt-install makes it, one that rests and is started with its node, and an odd
one. Each guest must run on in the same QEMU process: libvirt's ID of a domain stays the same for as
long as it runs.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.commands import run
from tests.lab.layout import GUEST_BRIDGE, NODE_ARTEFACT_DIR, LabError
from tests.lab.nodes import POOLS, LightNode
from tests.lab.novacron import Novacron
from tests.lab.observers.audit import virsh

pytestmark = pytest.mark.lab

DISK = f"{POOLS['default']}/web.qcow2"
# Of somebody else: its name begins as the names of a disk's files do.
ALIKE = "web+old.qcow2"
DOMAIN = """
<domain type='qemu'>
  <name>{name}</name><memory unit='MiB'>192</memory><vcpu>1</vcpu>
  <os>
    <type arch='x86_64' machine='pc-q35-7.2'>hvm</type>
    <kernel>{artefacts}/tiny-kernel</kernel><initrd>{artefacts}/tiny-initrd</initrd>
    <cmdline>console=ttyS0 quiet</cmdline>
  </os>
  <features><acpi/></features>
  <cpu mode='{cpu}'/>
  <devices>
    {devices}
    <interface type='bridge'><source bridge='{bridge}'/><model type='e1000'/></interface>
    <serial type='pty'/><graphics type='vnc' autoport='yes'/>
  </devices>
</domain>
"""
PLAIN_DISK = f"""
<disk type='file' device='disk'><driver name='qemu' type='qcow2'/><source file='{DISK}'/>
<target dev='vda' bus='virtio'/></disk>
"""
# A disk of a format that NovaCron does not make, and a port that ends in a file of the node.
ODD_DEVICES = f"""
<disk type='file' device='disk'><driver name='qemu' type='raw'/>
<source file='{POOLS["default"]}/odd.img'/><target dev='sda' bus='sata'/></disk>
<parallel type='file'><source path='/var/lib/libvirt/odd.out'/></parallel>
"""


class Old:
    """The node as somebody left it, and the command of who has put NovaCron on it since."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.node: LightNode = lab.nodes[0]
        self.novacron = Novacron(lab.state())
        disk = self.node.inside(POOLS["default"]) / "web.qcow2"
        for file in (disk, disk.with_name(ALIKE)):
            run("qemu-img", "create", "-q", "-f", "qcow2", str(file), "1G")
        run("truncate", "--size", "8M", str(self.node.inside(POOLS["default"]) / "odd.img"))
        self._define("web", "maximum", PLAIN_DISK)
        self._define("Night Jobs", "host-model", "")
        self._define("odd", "host-model", ODD_DEVICES)
        self.virsh("autostart", "Night Jobs")
        self.virsh("start", "web")
        self.virsh("start", "odd")

    def virsh(self, *words: str) -> str:
        return virsh(self.node, *words)

    def process(self, domain: str, node: LightNode | None = None) -> str:
        return virsh(node or self.node, "domid", domain).strip()

    def vm(self, name: str) -> dict[str, object]:
        found: dict[str, object] = msgspec.json.decode(
            self.novacron("vm", "show", name, "-o", "json")
        )
        return found

    def _define(self, name: str, cpu: str, devices: str) -> None:
        path = self.node.directory / f"{name}.xml"
        path.write_text(
            DOMAIN.format(
                name=name,
                cpu=cpu,
                devices=devices,
                artefacts=NODE_ARTEFACT_DIR,
                bridge=GUEST_BRIDGE,
            )
        )
        self.virsh("define", str(path))


@pytest.fixture(scope="module")
def old() -> Iterator[Old]:
    with Lab(LabPlan(nodes=2)) as lab:
        yield Old(lab)


def test_watching_changes_nothing_on_the_node(old: Old) -> None:
    names = ("web", "Night Jobs", "odd")
    before = [old.virsh("dumpxml", name) for name in names]
    output = old.novacron("node", "adopt", old.node.name, "--dry-run")
    assert "managed, moved" in next(line for line in output.splitlines() if line.startswith("web "))
    odd = next(line for line in output.splitlines() if line.startswith("odd cannot be migrated: "))
    assert "is of format raw" in odd
    assert "parallel port is connected to its node" in odd
    assert old.novacron("vm", "ls", "-o", "name") == ""
    old.novacron("node", "adopt", old.node.name)
    listed = old.novacron("vm", "ls")
    assert listed.count("Running, watched") == 2
    assert "night-jobs" in listed
    with pytest.raises(LabError, match="novacron vm manage web"):
        old.novacron("vm", "stop", "web")
    assert [old.virsh("dumpxml", name) for name in names] == before


def test_a_managed_guest_moves_live_with_the_hardware_that_it_had(old: Old) -> None:
    before = old.process("web"), old.process("odd")
    old.novacron("vm", "manage", "web", "night-jobs", "odd")
    assert (old.process("web"), old.process("odd")) == before
    assert "Autostart:      disable" in old.virsh("dominfo", "Night Jobs")
    with pytest.raises(LabError, match="cannot leave its node: its disk sda is of format raw"):
        old.novacron("vm", "migrate", "odd")
    old.virsh("desc", "web", "--config", "--title", "The old web server")
    old.novacron("vm", "migrate", "web")
    other = old.lab.nodes[1]
    assert "The old web server" in virsh(other, "desc", "web", "--config", "--title")
    files = old.node.inside(POOLS["default"])
    assert (files / ALIKE).exists()
    assert not (files / "web.qcow2").exists()
    there = virsh(other, "dumpxml", "web")
    assert "model type='e1000'" in there
    assert "cpu mode='maximum'" in there
    assert "web" not in old.virsh("list", "--all", "--name").split()
    # It starts anew with the definition that it came with, also after others have undefined it.
    virsh(other, "undefine", "web")
    old.novacron("vm", "stop", "web")
    old.novacron("vm", "start", "web")
    assert "model type='e1000'" in virsh(other, "dumpxml", "web")
    old.novacron("vm", "migrate", "web", "--to", old.node.name)
    assert not (other.inside(POOLS["default"]) / "web.qcow2").exists()


def test_a_release_leaves_the_domains_as_they_were(old: Old) -> None:
    before = old.process("web"), old.process("odd")
    old.novacron("node", "release", old.node.name, "--yes")
    assert old.novacron("vm", "ls", "-o", "name") == ""
    assert (old.process("web"), old.process("odd")) == before
    assert "Autostart:      enable" in old.virsh("dominfo", "Night Jobs")
    for name in ("web", "Night Jobs", "odd"):
        assert "novacron.dev" not in old.virsh("dumpxml", name)
        assert "novacron.dev" not in old.virsh("dumpxml", "--inactive", name)
    old.virsh("destroy", "web")
    old.virsh("destroy", "odd")
