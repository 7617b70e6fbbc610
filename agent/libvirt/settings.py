"""Holds the libvirt driver's settings for its node, from the agent's configuration."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from agent.config import OvnConfig
from agent.hugepages import HUGEPAGES_DIR
from agent.pci_devices import PCI_DIR
from shared.parts.virtualization import KvmFinding

_DEFAULT_POOL = "default"
_LIBVIRT_DIR = Path("/var/lib/libvirt")
BRIDGE_SYSCTL_DIR = Path("/proc/sys/net/bridge")
# Without the last one, frames from a VLAN trunk bypass every rule.
BRIDGE_SYSCTLS = (
    "bridge-nf-call-iptables",
    "bridge-nf-call-ip6tables",
    "bridge-nf-filter-vlan-tagged",
)


class LibvirtSettings(Struct, frozen=True, kw_only=True):
    """``node`` is the node's name; ``networks`` maps network names to its bridges.

    ``pool_dirs`` are the directories for pools that do not exist yet; an existing pool keeps its
    own. ``cpus`` and ``memory_mib`` override the machine's values. ``kvm`` is the result of an
    earlier probe in the same boot, or set by the configuration; without it, KVM is probed.
    ``devices`` are addresses of PCI devices by the name that VMs ask for, and ``usb_devices``
    the IDs or ports of USB devices, which are looked up below ``usb_root``. ``qemu_dir`` has a
    directory for each running domain. ``mounts_file`` remembers which pools are mounted, and
    ``definition_dir`` has copies of the definitions of adopted domains, and ``claim_dir`` the
    devices of domains that are being redefined. ``pools`` are only those of the configuration;
    ``pools_file`` stores those of the control plane.
    """

    uri: str = "qemu:///system"
    node: str = ""
    artefact_dir: Path = Path("/var/lib/novacron/artefacts")
    pools: tuple[str, ...] = (_DEFAULT_POOL,)
    shared_pools: tuple[str, ...] = ()
    pool_dirs: Mapping[str, Path] = {}
    pool_roots: tuple[Path, ...] = ()
    # Debian's own Python, which has python3-rados and python3-rbd.
    ceph_python: tuple[str, ...] = ("/usr/bin/python3",)
    disk_leases: bool = False
    pools_file: Path | None = None
    files_socket: Path | None = None
    console_pool: str = "novacron-console"
    console_dir: Path = Path("/var/lib/novacron/console")
    image_pool: str = "novacron-images"
    image_dir: Path = _LIBVIRT_DIR / "novacron-images"
    mounts_file: Path | None = None
    definition_dir: Path | None = None
    claim_dir: Path | None = None
    networks: Mapping[str, str] = {}
    network_dir: Path = Path("/sys/class/net")
    ovn: OvnConfig | None = None
    route_file: Path = Path("/proc/net/route")
    bridge_sysctl_dir: Path = BRIDGE_SYSCTL_DIR
    cpus: int | None = None
    memory_mib: int | None = None
    qemu_tls_dir: Path = Path("/etc/pki/qemu")
    qemu_dir: Path = _LIBVIRT_DIR / "qemu"
    qemu_log_dir: Path = Path("/var/log/libvirt/qemu")
    swtpm_dir: Path = _LIBVIRT_DIR / "swtpm"
    sockets_file: Path = Path("/proc/net/unix")
    machine: str = "pc-q35-7.2"
    kvm: KvmFinding | None = None
    devices: Mapping[str, tuple[str, ...]] = {}
    pci_dir: Path = PCI_DIR
    usb_devices: Mapping[str, tuple[str, ...]] = {}
    usb_root: Path = Path("/")
    hugepages_dir: Path = HUGEPAGES_DIR
    ksm_dir: Path = Path("/sys/kernel/mm/ksm")
    cgroup_dir: Path = Path("/sys/fs/cgroup")
    kernel_configs: tuple[Path, ...] = (
        Path(f"/boot/config-{os.uname().release}"),
        Path("/proc/config.gz"),
    )

    def pool_targets(self) -> dict[str, Path]:
        """Return the directory for each pool that may have to be created, including those for
        consoles and images.
        """
        targets = {name: self.pool_dirs.get(name, _default_dir(name)) for name in self.pools}
        targets[self.console_pool] = self.console_dir
        targets[self.image_pool] = self.image_dir
        return targets

    def internal_dirs(self) -> tuple[Path, ...]:
        """Return the directories with state of NovaCron and libvirt, where no pool may be."""
        state = () if self.pools_file is None else (self.pools_file.parent,)
        libvirts = (self.qemu_dir, self.swtpm_dir, self.qemu_tls_dir)
        return (Path("/etc"), Path("/var/lib/novacron"), self.artefact_dir, *state, *libvirts)

    def artefact(self, name: str) -> Path:
        return self.artefact_dir / name


def _default_dir(pool: str) -> Path:
    return _LIBVIRT_DIR / ("images" if pool == _DEFAULT_POOL else pool)
