"""Tests a real Debian guest through the command alone: made from an image, reached over SSH.

Its disks change under it, it moves, and it goes back to what it was; nothing that was written is
lost, and whoever is logged in stays.
"""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from tests.lab.cluster import Lab, LabPlan
from tests.lab.guests.debian_guest import ADDRESS, BOOT_LIMIT_S, NAME, make_debian_vm
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron
from tests.lab.remote_shell import CONNECT_LIMIT_S, RemoteShell

pytestmark = pytest.mark.lab

# By its name among the VM's disks, whatever the kernel calls it.
DATA = "/dev/disk/by-id/virtio-data"
PING_PERIOD_MS = 100
# Random data, so that nothing of it can be mistaken for something else.
FILL = "sudo sh -c 'head -c 40000000 /dev/urandom > /srv/data; sync; sha256sum < /srv/data'"


class Pings:
    """The numbers of pings sent and answered; known once they have ended."""

    sent = answered = 0


@contextmanager
def _pinged(address: str) -> Iterator[Pings]:
    """Ask whether an address answers, many times a second, for the length of the block."""
    pings = Pings()
    words = ("busybox", "ping", "-q", "-i", str(PING_PERIOD_MS / 1000), address)
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as asking:
        try:
            yield pings
        finally:
            asking.send_signal(signal.SIGINT)
            output, _ = asking.communicate()
    counts = re.search(r"(\d+) packets transmitted, (\d+) packets received", output)
    assert counts is not None, output
    pings.sent, pings.answered = int(counts[1]), int(counts[2])


class Guest:
    def __init__(self, novacron: Novacron, shell: RemoteShell) -> None:
        self.novacron = novacron
        self.shell = shell

    def where(self) -> str:
        vm = msgspec.json.decode(self.novacron("vm", "show", NAME, "-o", "json"))
        return str(vm["status"]["node_name"])


@pytest.fixture(scope="module")
def guest(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guest]:
    with Lab(LabPlan(nodes=2)) as lab:
        novacron = Novacron(lab.state())
        shell = make_debian_vm(novacron, tmp_path_factory.mktemp("keys") / "key")
        assert ADDRESS in novacron("vm", "ls")
        shell.wait_reachable(BOOT_LIMIT_S)
        yield Guest(novacron, shell)


def test_cloud_init_has_done_what_it_was_told(guest: Guest) -> None:
    assert guest.shell.run("hostname").strip() == "debian-1"
    guest.shell.run("cloud-init status --wait", BOOT_LIMIT_S)
    # The root file system fills the disk, of which the image is a third.
    assert int(guest.shell.run("df --output=size -BM / | tail -1").strip(" M\n")) > 2500
    assert "inet " + guest.shell.address in guest.shell.run("ip -4 addr")


def test_a_volume_comes_and_goes_under_a_guest_that_writes(guest: Guest) -> None:
    novacron, shell = guest.novacron, guest.shell
    novacron("volume", "create", "data", "--size", "1")
    novacron("volume", "attach", "data", NAME)
    shell.run(f"sudo sh -c 'udevadm settle; mkfs.ext4 -q {DATA} && mount {DATA} /srv'")
    checksum = shell.run(FILL)
    novacron("vm", "grow-disk", NAME, "data", "2")
    shell.run(f"sudo resize2fs {DATA}")
    shell.run("sudo umount /srv")
    novacron("volume", "detach", "data")
    assert shell.attempt(f"test -e {DATA}").returncode == 1
    novacron("volume", "attach", "data", NAME)
    shell.run(f"sudo sh -c 'udevadm settle; mount {DATA} /srv'")
    assert shell.run("sudo sha256sum < /srv/data") == checksum
    shell.run("sudo umount /srv")
    novacron("volume", "detach", "data")


def test_a_guest_keeps_what_it_has_written_where_it_moves_to(guest: Guest) -> None:
    shell = guest.shell
    checksum, boot = shell.run(FILL), shell.run("cat /proc/sys/kernel/random/boot_id")
    before = guest.where()
    with _pinged(shell.address) as pings, shell.begin("cat") as logged_in:
        assert logged_in.stdin is not None
        assert logged_in.stdout is not None
        logged_in.stdin.write("before\n")
        logged_in.stdin.flush()
        assert logged_in.stdout.readline() == "before\n"
        guest.novacron("vm", "migrate", NAME)
        said, _ = logged_in.communicate("after\n", timeout=CONNECT_LIMIT_S)
    assert said == "after\n", "the connection of before is alive"
    assert guest.where() != before
    (moved,) = msgspec.json.decode(guest.novacron("migration", "ls", "-o", "json"))["items"]
    lost_ms = PING_PERIOD_MS * (pings.sent - pings.answered)
    # One is under way at either edge of the downtime, and one when it all ends.
    assert lost_ms <= moved["figures"]["downtime_ms"] + 3 * PING_PERIOD_MS
    shell.run("sudo sh -c 'echo 3 > /proc/sys/vm/drop_caches'")
    assert shell.run("sudo sha256sum < /srv/data") == checksum
    assert shell.run("cat /proc/sys/kernel/random/boot_id") == boot


def test_a_guest_is_seen_in_both_consoles(guest: Guest, tmp_path: Path) -> None:
    assert "debian-1 login:" in guest.novacron("vm", "logs", NAME)
    picture = tmp_path / "screen.png"
    guest.novacron("vm", "screenshot", NAME, str(picture))
    assert picture.read_bytes().startswith(b"\x89PNG")


def test_a_guest_goes_back_to_a_snapshot_on_another_node(guest: Guest) -> None:
    novacron, shell, home = guest.novacron, guest.shell, guest.where()
    shell.run("echo before | sudo tee /srv/state; sync")
    novacron("vm", "snapshot", "take", NAME, "safe", "--quiesced")
    shell.run("echo after | sudo tee /srv/state; sync")
    novacron("vm", "snapshot", "take", NAME, "later")
    novacron("vm", "snapshot", "rm", NAME, "later")
    checksum = shell.run(FILL)
    novacron("vm", "migrate", NAME)
    assert guest.where() != home
    shell.run("sudo sh -c 'echo 3 > /proc/sys/vm/drop_caches'")
    assert shell.run("sudo sha256sum < /srv/data") == checksum
    assert shell.run("cat /srv/state").strip() == "after"
    novacron("vm", "stop", NAME)
    novacron("vm", "snapshot", "revert", NAME, "safe", "--yes")
    novacron("vm", "start", NAME)
    shell.wait_reachable(BOOT_LIMIT_S)
    assert shell.run("cat /srv/state").strip() == "before"


def test_a_guest_that_hangs_is_ended_by_its_watchdog_and_started_again(guest: Guest) -> None:
    novacron = guest.novacron
    novacron("flavor", "create", "tiny", "--vcpus", "1", "--memory", "192MiB")
    novacron(
        *("template", "create", "hanging", "--flavor", "tiny", "--watchdog", "poweroff"),
        *("--kernel", "tiny-kernel", "--initrd", "tiny-initrd"),
        *("--cmdline", "console=ttyS0 quiet nova.watchdog=2"),
    )
    assert "192 MiB" in novacron("vm", "create", "hangs", "--template", "hanging", "--dry-run")
    novacron("vm", "create", "hangs", "--template", "hanging")

    def runs_again() -> bool:
        vm = msgspec.json.decode(novacron("vm", "show", "hangs", "-o", "json"))
        return bool(vm["status"]["generation"] > 1 and vm["status"]["phase"] == "Running")

    wait_until(runs_again, "a guest that was started again", limit_s=BOOT_LIMIT_S)
    assert "vm.crashed" in novacron("vm", "events", "hangs")
    novacron("vm", "rm", "hangs", "--yes")
