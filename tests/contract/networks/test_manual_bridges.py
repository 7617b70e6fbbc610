"""Follows the recipes of docs/networks.md with Debian's ifupdown, in namespaces of their own."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.commands import attempt, run
from tests.lab.layout import require_root
from tests.lab.outside_host import network_namespace
from tests.machine_cache import cached
from tests.source_tree import text

pytestmark = pytest.mark.lab

LIMIT_S = 300.0
PAGE = text("docs/networks.md")
# As Debian's installer writes it.
INSTALLED = """\
auto lo
iface lo inet loopback

allow-hotplug eno1
iface eno1 inet static
    address 10.0.0.11/24
    gateway 10.0.0.1
"""
# The packages are only unpacked: installed, they would take over this machine's network.
DOWNLOAD = """\
apt-get download ifupdown bridge-utils
mkdir -p files/usr
ln -s usr/sbin usr/lib files
mkdir files/usr/sbin files/usr/lib
for package in *.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C files
done
"""
SET_UP = """\
mount -t overlay overlay -o lowerdir={files}/usr:/usr /usr
mkdir -p /run/etc/network /run/network
mount -t overlay overlay -o lowerdir=/run/etc:{files}/etc:/etc /etc
cp -a {files}/etc/network /run/configuration
mount --bind /run/configuration /etc/network
ip link add eno1 type veth peer name switch netns {gateway}
nsenter --target {gateway} --net ip address add 10.0.0.1/24 dev switch
nsenter --target {gateway} --net ip link set switch up
printf %s '{installed}' >/etc/network/interfaces
ifup eno1
"""
# Stand-ins for the programs that need a mirror or a person.
PRELUDE = """\
apt() { test "$*" = "install bridge-utils"; }
editor() { printf 'auto lo\\niface lo inet loopback\\n\\n%s' "$STANZA" >"$1"; }
ping() { busybox ping "$@"; }
"""
REACHES_GATEWAY = "ping -c 1 -w 60 10.0.0.1 >/dev/null; ip route show default"


def blocks(heading: str) -> list[str]:
    section = PAGE.split(f"## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```\w*\n(.*?)```", section, re.DOTALL)


def download(entry: Path) -> None:
    script = ("sh", "-ec", f"cd {entry}; {DOWNLOAD}")
    if attempt(*script).returncode != 0:
        subprocess.run(("apt-get", "update"), check=False, capture_output=True, timeout=LIMIT_S)
        run(*script)


class Server:
    def __init__(self, pid: int) -> None:
        self._inside = ("nsenter", "--target", pid, "--net", "--mount")

    def run(self, script: str, stanza: str = "") -> str:
        return run(*self._inside, "env", f"STANZA={stanza}", "sh", "-ec", PRELUDE + script)


@pytest.fixture
def server() -> Iterator[Server]:
    require_root()
    files = cached("ifupdown", [DOWNLOAD, Path("/etc/debian_version")], download) / "files"
    with network_namespace() as pid, network_namespace() as gateway:
        server = Server(pid)
        server.run(SET_UP.format(files=files, gateway=gateway, installed=INSTALLED))
        yield server


def test_node_keeps_its_address_on_its_first_bridge(server: Server) -> None:
    commands, stanza, _ = blocks("Create a bridge")
    mac = server.run("cat /sys/class/net/eno1/address")

    server.run(commands, stanza)

    assert "via 10.0.0.1 dev br0" in server.run(REACHES_GATEWAY)
    assert server.run("ip -4 address show dev eno1") == ""
    assert server.run("cat /sys/class/net/br0/address") == mac

    # A bridge for a VLAN is added beside a guest. This kernel may lack VLAN devices.
    server.run("ip tuntap add vnet0 mode tap; ip link set vnet0 master br0 up")
    server.run("ip link add eno1.20 type veth peer name vlan")
    server.run('printf "\\n%s" "$STANZA" >>/etc/network/interfaces; ifup br20', blocks("VLANs")[0])
    assert server.run("ls /sys/class/net/br0/brif").split() == ["eno1", "vnet0"]
    assert server.run("ls /sys/class/net/br20/brif").split() == ["eno1.20"]


@pytest.mark.parametrize(
    "typo", [("ports eno1", "ports eno2"), ("gateway 10.0.0", "gateway 10.9.0")]
)
def test_rollback_restores_the_node_after_a_typo(server: Server, typo: tuple[str, str]) -> None:
    commands, stanza, rollback = blocks("Create a bridge")
    assert typo[0] in stanza
    # A person goes on after an error.
    server.run(
        f"set +e\n{commands.replace('ping -c 3', 'ping -c 1 -w 1')}true", stanza.replace(*typo)
    )

    server.run(rollback)

    assert "via 10.0.0.1 dev eno1" in server.run(REACHES_GATEWAY)
    assert "br0" not in server.run("ip link")
