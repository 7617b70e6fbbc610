"""A Debian VM in a lab, had as users have theirs: an image, a network, a key, one command."""

from __future__ import annotations

from pathlib import Path

from tests.lab import layout
from tests.lab.guests.debian_image import USER, ensure_debian_image
from tests.lab.novacron import Novacron
from tests.lab.remote_shell import RemoteShell, make_key

NAME = "debian"
ADDRESS = f"{layout.GUEST_SUBNET}.50"
# Debian boots in seconds under KVM, and in minutes where there is only emulation: it takes three
# minutes of a processor, which a busy machine spreads over many more.
BOOT_LIMIT_S = 1_100.0


def make_debian_vm(
    novacron: Novacron, key_file: Path, *options: str, nics: tuple[str, ...] = ("office",)
) -> RemoteShell:
    """Make the VM with a new key, and return how to log in to it once it has booted."""
    image = ensure_debian_image()
    make_key(key_file)
    novacron("image", "upload", "debian-12", str(image))
    novacron("ssh-key", "add", "operator", str(key_file.with_suffix(".pub")))
    novacron(
        *("network", "create", "office", "--bridge", layout.GUEST_BRIDGE),
        *("--subnet", f"{layout.GUEST_SUBNET}.0/24", "--first", ADDRESS),
        *("--gateway", layout.MACHINE_ON_GUEST_LAN),
    )
    novacron(
        *("vm", "create", NAME, "--image", "debian-12", "--disk", "root=3", "--vcpus", "1"),
        *("--memory", "512MiB"),
        *("--ssh-key", "operator", "--hostname", "debian-1"),
        *(f"--nic={nic}" for nic in nics),
        *options,
    )
    return RemoteShell(address=ADDRESS, user=USER, key_file=key_file)
