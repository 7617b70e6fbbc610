"""Lays out the definitions of domains: this node's paths, bridges, machine type and CPU model."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

import libvirt
from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.node.networks import NodeNetworks
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import volumes
from agent.libvirt.storage.images import file_of_copy
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.domain import DomainLayout
from shared.errors import ArtefactMissing
from shared.parts.cpu_models import QEMU64

# Blocks; it also makes the networks that the domain needs. Raises HypervisorError.
LayOut = Callable[[libvirt.virConnect], DomainLayout]


class DomainLayouts:
    def __init__(
        self, settings: LibvirtSettings, pools: LibvirtPools, networks: NodeNetworks
    ) -> None:
        self._settings = settings
        self._pools = pools
        self._networks = networks

    async def plan(self, definition: DomainDefinition, virtualization: str) -> LayOut:
        """Return what lays out a domain's definition, once the pools of its files have answered."""
        pools = {self._settings.console_pool, *(file.pool for file in definition.volumes())}
        pools |= {self._settings.image_pool} if definition.spec.cdroms else set()
        targets = {pool: await self._pools.target(pool) for pool in sorted(pools)}
        has_chains = pools & self._pools.ceph.keys() or definition.disks.keys
        files = definition.volumes() if has_chains else ()
        sources = tuple(
            [await store_of(self._pools, file.pool).source(file.name) for file in files]
        )
        return lambda connection: replace(
            self._layout(connection, definition, virtualization, targets), disk_sources=sources
        )

    def _layout(
        self,
        connection: libvirt.virConnect,
        definition: DomainDefinition,
        virtualization: str,
        targets: Mapping[str, Path],
    ) -> DomainLayout:
        spec, settings = definition.spec, self._settings
        console_dir = targets[settings.console_pool]
        disks = tuple(str(targets[file.pool] / file.name) for file in definition.volumes())
        return DomainLayout(
            domain_type=virtualization,
            machine=settings.machine,
            cpu_model=definition.cpu or QEMU64,
            kernel_path=self._artefact(spec.boot.kernel) if spec.boot.kernel else None,
            initrd_path=self._artefact(spec.boot.initrd) if spec.boot.initrd else None,
            disk_paths=disks,
            direct_disks=tuple(
                self._pools.takes_direct_io(file.pool, settings.image_pool)
                for file in definition.volumes()
            ),
            shared_pools=self._pools.shared,
            bridges=tuple(self._networks.bridge_of(connection, port) for port in definition.ports),
            console_log_path=str(console_dir / volumes.console_log_name(definition.name)),
            seed_path=str(console_dir / volumes.seed_name(definition.name))
            if definition.seeded
            else None,
            cdrom_paths=tuple(
                None
                if drive.pinned is None
                else str(targets[settings.image_pool] / file_of_copy(drive.pinned))
                for drive in spec.cdroms
            ),
        )

    def _artefact(self, name: str) -> str:
        path = self._settings.artefact(name)
        if not path.is_file():
            raise ArtefactMissing(f"this node has no artefact {name!r}")
        return str(path)
