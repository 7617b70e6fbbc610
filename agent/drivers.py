"""Opens the hypervisor driver that the agent's configuration names."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Protocol

from agent.config import AgentConfig
from agent.hypervisor.backups import GuestBackups
from agent.hypervisor.consoles import Consoles
from agent.hypervisor.direct_copies import DirectCopies
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.file_helpers import FileHelpers
from agent.hypervisor.guest_agents import GuestAgents
from agent.hypervisor.image_pool import ImagePool
from agent.hypervisor.port import Hypervisor
from agent.hypervisor.restores import DiskRestores
from agent.hypervisor.standbys import StandbyDisks
from agent.kvm.state import known_finding, probe_file
from agent.libvirt.settings import LibvirtSettings
from agent.relay.node import NodeRelays
from shared.parts.machines import MachineIdentity
from shared.parts.virtualization import KvmFinding
from shared.runtime.clock import Clock


class Driver(Hypervisor, Protocol):
    @property
    def images(self) -> ImagePool: ...

    @property
    def disks(self) -> GuestDisks: ...

    @property
    def backups(self) -> GuestBackups: ...

    @property
    def standbys(self) -> StandbyDisks: ...

    @property
    def restores(self) -> DiskRestores: ...

    @property
    def consoles(self) -> Consoles: ...

    @property
    def guest_agents(self) -> GuestAgents: ...

    def direct_copies(self, relays: NodeRelays) -> DirectCopies: ...

    def file_helpers(self) -> FileHelpers: ...

    async def run(self) -> None:
        """Maintain the driver's connections, until cancelled or closed."""
        ...

    async def wait_connected(self) -> None:
        """Return once the hypervisor answers."""
        ...

    async def identity(self) -> MachineIdentity:
        """Return the machine's hardware identity. Raises HypervisorError."""
        ...

    async def kvm(self) -> KvmFinding:
        """Return under what guests run here; the first call may take 10 s, to probe KVM."""
        ...

    async def probe_again(self) -> KvmFinding:
        """Probe KVM once more."""
        ...

    async def close(self) -> None: ...


def open_driver(config: AgentConfig, boot_id: str, clock: Clock, rng: random.Random) -> Driver:
    from agent.libvirt.driver import LibvirtDriver

    hypervisor = config.hypervisor
    leases = hypervisor.disk_leases  # only root may read qemu.conf
    settings = LibvirtSettings(
        uri=hypervisor.uri,
        node=config.node_name,
        artefact_dir=hypervisor.artefact_dir,
        pools=hypervisor.pools,
        shared_pools=hypervisor.shared_pools,
        pool_roots=tuple(map(Path, hypervisor.pool_roots)),
        disk_leases=bool(hypervisor.shared_pools) if leases is None else leases,
        pools_file=config.state_dir / "recorded-pools.json",
        files_socket=config.relay.files_socket,
        console_pool=hypervisor.console_pool,
        image_pool=hypervisor.image_pool,
        mounts_file=config.state_dir / "pools.json",
        definition_dir=config.state_dir / "definitions",
        claim_dir=config.state_dir / "device-claims",
        qemu_tls_dir=hypervisor.qemu_tls_dir,
        networks=config.networks,
        ovn=config.ovn,
        devices={name: each.addresses for name, each in config.devices.items()},
        usb_devices={name: kind.usb for name, kind in config.devices.items() if kind.usb},
        cpus=config.capacity.cpus,
        memory_mib=config.capacity.memory_mib,
        kvm=known_finding(hypervisor, probe_file(config.state_dir), boot_id),
    )
    return LibvirtDriver(settings, clock, rng)
