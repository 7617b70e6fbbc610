"""The cloud image under UEFI, started and moved by libvirt alone.

What other tests take for granted: it boots by itself with Secure Boot, lets the seed's key in and
fills a disk that is larger than itself. Its address and the firmware's variables move along.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.commands import run
from tests.lab.guests.debian_image import USER, ensure_debian_image
from tests.lab.layout import GUEST_BRIDGE, GUEST_SUBNET, PREFIX_LENGTH
from tests.lab.nodes import POOLS, LightNode
from tests.lab.observers.audit import virsh
from tests.lab.remote_shell import RemoteShell, make_key
from tests.lab.scenarios.byte_relay import ByteRelay
from tests.lab.scenarios.virsh_migration import VirshMigration

pytestmark = [pytest.mark.lab, pytest.mark.long]

NAME = "debian"
ADDRESS = f"{GUEST_SUBNET}.60"
MAC = "52:54:00:00:00:60"
SIZE_GIB = 3
# Emulated on a busy machine, Debian takes minutes.
BOOT_LIMIT_S = 900.0
DOMAIN = f"""\
<domain type='qemu'><name>{NAME}</name><memory unit='MiB'>512</memory><vcpu>1</vcpu>
<os firmware='efi'><type arch='x86_64' machine='q35'>hvm</type></os>
<features><acpi/><apic/></features>
<devices>
<disk type='file' device='disk'><driver name='qemu' type='qcow2'/>
<source file='{POOLS["default"]}/{NAME}.qcow2'/><target dev='vda' bus='virtio'/></disk>
<disk type='file' device='disk'><driver name='qemu' type='raw'/>
<source file='{POOLS["default"]}/seed'/><target dev='vdb' bus='virtio'/><readonly/></disk>
<interface type='bridge'><mac address='{MAC}'/><source bridge='{GUEST_BRIDGE}'/>
<model type='virtio'/></interface>
<rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>
</devices></domain>
"""
NETWORK = f"""\
version: 2
ethernets:
  lan: {{match: {{macaddress: "{MAC}"}}, addresses: [{ADDRESS}/{PREFIX_LENGTH}]}}
"""
VARIABLES = "/sys/firmware/efi/efivars"
OWN_VARIABLE = f"{VARIABLES}/Lab-6e6f7661-0000-4000-8000-000000000003"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(LabPlan(nodes=2, replicas=0)) as built:
        yield built


def test_debian_boots_under_uefi_and_moves_with_address_and_variables(
    lab: Lab, tmp_path: Path
) -> None:
    first, second = lab.nodes
    seed = _make_seed(tmp_path, make_key(tmp_path / "key"))
    for node in lab.nodes:
        shutil.copy(seed, node.inside(POOLS["default"]) / "seed")
    _start(first)
    guest = RemoteShell(address=ADDRESS, user=USER, key_file=tmp_path / "key")
    guest.wait_reachable(BOOT_LIMIT_S)

    guest.run("cloud-init status --wait", BOOT_LIMIT_S)
    assert guest.run("hostname").strip() == "from-seed"
    assert int(guest.run("df --output=size --block-size=M / | tail -1").strip(" M\n")) > 2_500
    # An attribute of four bytes comes first.
    assert guest.run(f"od -An -tu1 {VARIABLES}/SecureBoot-*").split()[4:] == ["1"]
    guest.run(f"printf '\\007\\000\\000\\000kept' | sudo tee {OWN_VARIABLE} >/dev/null")
    boot = guest.run("cat /proc/sys/kernel/random/boot_id")

    _migrate(lab, first, second)

    assert NAME in virsh(second, "list", "--name", "--state-running").split()
    assert guest.run("cat /proc/sys/kernel/random/boot_id") == boot
    virsh(second, "destroy", NAME)
    virsh(second, "start", NAME)
    guest.wait_reachable(BOOT_LIMIT_S)
    assert guest.run(f"cat {OWN_VARIABLE}").endswith("kept")


def _make_seed(directory: Path, public_key: str) -> Path:
    """Make a seed with the tools that the image itself is made with."""
    seed = directory / "seed"
    run("mformat", "-C", "-i", str(seed), "-v", "CIDATA", "-f", "1440", "::")
    for name, text in (
        ("meta-data", "instance-id: lab\nlocal-hostname: from-seed\n"),
        ("user-data", f"#cloud-config\nssh_authorized_keys: ['{public_key}']\n"),
        ("network-config", NETWORK),
    ):
        (directory / name).write_text(text)
        run("mcopy", "-i", str(seed), str(directory / name), "::")
    return seed


def _start(node: LightNode) -> None:
    disk = node.inside(POOLS["default"]) / f"{NAME}.qcow2"
    # Unpacked, since a compressed disk takes long to be copied to another node.
    run("qemu-img", "convert", "-O", "qcow2", str(ensure_debian_image()), str(disk))
    run("qemu-img", "resize", str(disk), f"{SIZE_GIB}G")
    definition = node.directory / f"{NAME}.xml"
    definition.write_text(DOMAIN)
    virsh(node, "define", str(definition))
    virsh(node, "start", NAME)


def _migrate(lab: Lab, source: LightNode, destination: LightNode) -> None:
    # libvirt makes the volume at the destination itself, in the pool whose directory it is in.
    with ByteRelay(lab, source, destination) as relay:
        asked = VirshMigration(
            domain=NAME,
            source=source,
            destination=destination,
            relay_uri=relay.uri,
            copied=("vda",),
        )
        run(*asked.command())
