"""A real Debian finds the devices and the names of NICs that it had on VMware or Proxmox VE."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab import layout
from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.debian_guest import BOOT_LIMIT_S, NAME, make_debian_vm
from tests.lab.novacron import Novacron

pytestmark = [pytest.mark.lab, pytest.mark.long]

DRIVERS = (
    "cd /sys/class/net; for n in e*; do echo $n $(basename $(realpath $n/device/driver)); done"
)
BACK = "10.99.0.0/24"
VOLUME = "/dev/disk/by-id/virtio-orders"


def test_nics_keep_their_names_with_old_devices_and_with_virtio(tmp_path: Path) -> None:
    with Lab(LabPlan(nodes=2)) as lab:
        novacron = Novacron(lab.state())
        hardware = ("--hardware", "virtio-scsi,vmxnet3")
        # In one subnet, answers would leave by either NIC, and the guard would block some.
        novacron("network", "create", "back", "--bridge", layout.GUEST_BRIDGE, "--subnet", BACK)
        nics = ("office@ens192", "back@ens18")
        shell = make_debian_vm(novacron, tmp_path / "key", *hardware, nics=nics)
        shell.wait_reachable(BOOT_LIMIT_S)
        assert shell.run(DRIVERS).splitlines() == ["ens18 vmxnet3", "ens192 vmxnet3"]
        assert shell.run("findmnt -no SOURCE /").strip() == "/dev/sda1"
        shell.run("cloud-init status --wait", BOOT_LIMIT_S)
        boot = shell.run("cat /proc/sys/kernel/random/boot_id")

        novacron("vm", "migrate", NAME)
        novacron("volume", "create", "orders", "--size", "1GiB")
        novacron("volume", "attach", "orders", NAME)
        shell.run(f"until [ -e {VOLUME} ]; do sleep 1; done")
        novacron("volume", "detach", "orders")
        assert shell.run("cat /proc/sys/kernel/random/boot_id") == boot

        novacron("vm", "shutdown", NAME)
        novacron("vm", "set", NAME, "--hardware", "virtio")
        novacron("vm", "start", NAME)
        shell.wait_reachable(BOOT_LIMIT_S)
        assert shell.run(DRIVERS).splitlines() == ["ens18 virtio_net", "ens192 virtio_net"]


def test_nic_of_a_guest_from_proxmox_keeps_its_name(tmp_path: Path) -> None:
    with Lab(LabPlan(nodes=1)) as lab:
        shell = make_debian_vm(Novacron(lab.state()), tmp_path / "key", nics=("office@ens18",))
        shell.wait_reachable(BOOT_LIMIT_S)
        assert shell.run(DRIVERS).splitlines() == ["ens18 virtio_net"]
