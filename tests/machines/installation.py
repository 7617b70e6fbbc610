"""Installs NovaCron on the disks of machines, by the playbook `site` or by the README's steps.

Both run on the disk's files without the emulator, which would make them ten times slower: the
playbook in containers, the README's steps in a chroot. The disks are cached until the roles, units
or dependencies change; `sources.py` copies changed Python modules to running machines.
"""

from __future__ import annotations

import shlex
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path

from shared.version import VERSION
from tests.contract import agent_guest
from tests.lab.commands import run
from tests.lab.containers.builder import build_archives, build_package
from tests.lab.containers.full_node import FullNode
from tests.lab.containers.site import Site
from tests.lab.guests import guest_image
from tests.lab.layout import GUEST_BRIDGE, REPOSITORY, UPLINK
from tests.lab.network import mac_of
from tests.lab.remote_shell import make_key
from tests.machine_cache import cached
from tests.machines.debian_root import ENTER_ROOT, run_confined, suite_of
from tests.machines.emulator import (
    CONTROL,
    GATEWAY,
    NODES,
    SINGLE,
    SPARE_DEVICE,
    SUBNET,
    TIMEOUT_FACTOR,
    Machine,
)
from tests.machines.slot import Slot
from tests.machines.sources import copy_sources
from tests.release.package import install_command

# No machine has an address in it, until `sites.py` makes a node another cluster's.
PEER_SUBNET = f"{SUBNET}.128/25"
# All else has the roles' defaults.
SETTINGS: dict[str, object] = {
    "agent_pools": ["default", "shared"],
    "agent_shared_pools": ["shared"],
    "agent_ceph": True,
    "agent_ovn": True,
    "agent_uplinks": {UPLINK: GUEST_BRIDGE},
    "agent_bridge_firewall": True,
    "agent_ksm": True,
    "agent_watchdog": True,
    "agent_peer_subnets": [PEER_SUBNET],
    "agent_settings": {
        "devices.disk": {"addresses": [SPARE_DEVICE]},
        # Samples at the default rate would take much of the one emulated CPU.
        "telemetry": {"sample_period_s": 30.0, "batch_period_s": 60.0},
    },
    "controlplane_settings": {"sessions": {"silence_limit_s": 45.0}},
}
# The nodes' certificates expire after seven days, and are renewed after half of that.
_LIFETIME_S = 3 * 86_400
_FACTOR = f"[Service]\nEnvironment=NOVACRON_TIMEOUT_FACTOR={TIMEOUT_FACTOR}\n"
_UNIT_LIMITS = "[Service]\nTimeoutStartSec=20min\nTimeoutStopSec=5min\n"
_NETWORK = (
    "[Match]\nPermanentMACAddress={mac}\n[Network]\nAddress={address}/24\nGateway={gateway}\n"
)
UPLINK_VLAN = 20
# A node's bridge for guests is VLAN-aware, has an address, and leads out through a bond.
_UPLINK_FILES = {
    "card.network": "[Match]\nPermanentMACAddress={mac}\nKind=!*\n[Network]\nBond=bond1\n",
    "bond.netdev": "[NetDev]\nName=bond1\nKind=bond\n[Bond]\nMode=active-backup\n",
    "bond.network": (
        "[Match]\nName=bond1\n[Network]\nBridge={bridge}\n[BridgeVLAN]\nVLAN={vlan}\n"
        "[BridgeVLAN]\nPVID=1\nEgressUntagged=1\n"
    ),
    "bridge.netdev": "[NetDev]\nName={bridge}\nKind=bridge\n[Bridge]\nVLANFiltering=yes\n",
    "bridge.network": "[Match]\nName={bridge}\n[Network]\nAddress={address}/24\n",
}

MOUNT = """\
mkdir root work
mount -t overlay overlay -o lowerdir={debian}/root,upperdir=upper,workdir=work root
"""
_README_STEPS = f"""\
inside sh -c {shlex.quote(f"cd /srv/package && {install_command().removeprefix('sudo ')} --yes")}
umount root/proc
"""
_PACK = """\
: >root/etc/resolv.conf
printf '127.0.0.1 localhost\\n{address} {name}\\n' >>root/etc/hosts
chroot root systemctl enable systemd-networkd
mke2fs -q -t ext4 -L root -E lazy_itable_init=0 -d root {name}.raw 40G
umount root
rm -r root work upper
"""


def ensure_cluster_disks(debian: Path) -> Path:
    """Return a directory with a raw disk of each node, the files of ``cp``, and the SSH key."""
    period = str(time.time() // _LIFETIME_S)
    recipe = (*_recipe(debian), *_files(REPOSITORY / "ansible"), period)
    return cached("machine-cluster", recipe, lambda entry: _install_cluster(debian, entry))


def ensure_single_disk(debian: Path) -> Path:
    """Return a directory with the raw disk of ``SINGLE``, and the SSH key."""
    recipe = (*_recipe(debian), *_files(REPOSITORY / "packaging"))
    return cached("machine-single", recipe, lambda entry: _install_single(debian, entry))


def ensure_archives(debian: Path) -> Path:
    """Return the archives for this Debian's Python; their modules may be older than the tree's."""
    recipe = (str(debian), *_packaging())
    return cached("machine-dist", recipe, lambda dist: build_archives(suite_of(debian), dist))


def container(machine: Machine) -> FullNode:
    return FullNode(name=machine.name, address=machine.address)


def site(archives: Path) -> Site:
    """Return the cluster's inventory, in the slot's lab."""
    control = container(CONTROL)
    described = Site(tuple(map(container, NODES)), (control,), archives, settings=SETTINGS)
    described.keep_backups_on(control)
    described.add_arbiter(control)
    return described


def _recipe(debian: Path) -> tuple[str | Path, ...]:
    sources = (__file__, agent_guest.__file__, guest_image.__file__)
    constants = map(str, (SETTINGS, TIMEOUT_FACTOR, GATEWAY, CONTROL, *NODES, SINGLE))
    return (str(debian), *map(Path, sources), *constants, *_packaging())


def _packaging() -> tuple[str | Path, ...]:
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    return (VERSION, str(project), *_files(REPOSITORY / "systemd"))


def _files(directory: Path) -> Iterator[Path]:
    paths = sorted(directory.rglob("*"))
    return (path for path in paths if path.is_file() and path.suffix not in (".pyc", ".md"))


def _install_cluster(debian: Path, entry: Path) -> None:
    archives = ensure_archives(debian)
    make_key(entry / "key")
    containers = [container(machine) for machine in (CONTROL, *NODES)]
    slot = Slot()
    slot.create(entry / "key")
    try:
        with slot.entered():
            for node in containers:
                node.prepare(debian / "root", containers)
                _write(node.directory / "upper/etc/systemd/system/service.d/factor.conf", _FACTOR)
                node.boot(slot.link)
            for node in containers:
                node.wait_running(slot.link)
            site(archives).play("site").checked()
            for machine in NODES:
                copy_sources(machine)
            for node in reversed(containers):
                node.power_off(slot.link)
        for node in containers:
            run("cp", "-a", str(node.directory / "upper"), str(entry / node.name))
    finally:
        slot.clear()
    for machine in NODES:
        (entry / machine.name).rename(entry / "upper")
        _pack(machine, debian, entry)


def _install_single(debian: Path, entry: Path) -> None:
    upper = entry / "upper"
    _write(upper / "root" / ".ssh" / "authorized_keys", make_key(entry / "key"))
    _write(upper / "etc/hostname", SINGLE.name)
    build_package(suite_of(debian), upper / "srv/package")
    _pack(SINGLE, debian, entry, ENTER_ROOT + _README_STEPS)


def _pack(machine: Machine, debian: Path, entry: Path, steps: str = "") -> None:
    """Make a disk of Debian's root and the files in ``entry/upper``, after running ``steps``."""
    upper = entry / "upper"
    network = _NETWORK.format(mac=mac_of(machine.address), address=machine.address, gateway=GATEWAY)
    _write(upper / "etc/systemd/network/lan.network", network)
    address = machine.uplink_address
    values = {"mac": mac_of(address), "address": address, "bridge": GUEST_BRIDGE}
    for name, text in _UPLINK_FILES.items() if machine in NODES else ():
        _write(upper / "etc/systemd/network" / name, text.format(vlan=UPLINK_VLAN, **values))
    # Its name sorts after the roles' drop-ins.
    _write(upper / "etc/systemd/system/service.d/slow.conf", _UNIT_LIMITS)
    artefacts = upper / "var/lib/novacron/artefacts"
    artefacts.mkdir(parents=True, exist_ok=True)
    agent_guest.ensure_agent_guest(artefacts)
    pack = _PACK.format(name=machine.name, address=machine.address)
    run_confined(MOUNT.format(debian=debian) + steps + pack, entry)


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
