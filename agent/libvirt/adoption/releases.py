"""Makes domains that NovaCron has defined libvirt's own.

Such a domain goes on without the agent, also once the agent and its directories are gone. Functions
block, and run in the driver's threads.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial

import libvirt
from lxml import etree
from msgspec.structs import replace

from agent.hypervisor.network_names import NAT_NAME
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.definitions.layouts import LayOut
from agent.libvirt.disks.backups import end_helper
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.lifecycle import (
    end_reboot,
    find_domain,
    metadata_of,
    put_definition,
    write_metadata,
)
from agent.libvirt.node.devices import NodeDevices
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import volumes
from agent.libvirt.storage.checkpoints import KINDS, delete_all_but, read_disks
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.xml.domain import DomainLayout, build_domain_xml, parse_xml
from shared.errors import HypervisorError, HypervisorUnavailable

log = logging.getLogger("agent.libvirt.releases")


class LibvirtReleases:
    """``lay_out`` is how the driver lays out any domain of a VM."""

    def __init__(
        self,
        link: LibvirtLink,
        pools: LibvirtPools,
        settings: LibvirtSettings,
        devices: NodeDevices,
        lay_out: Callable[[DomainDefinition], Awaitable[LayOut]],
    ) -> None:
        self._link = link
        self._pools = pools
        self._settings = settings
        self._devices = devices
        self._lay_out = lay_out

    async def release(self, definition: DomainDefinition, *, autostart: bool) -> None:
        """Do as ``agent.hypervisor.port.Hypervisor.release`` says."""
        if any(file.pool in self._pools.ceph for file in definition.volumes()):
            raise HypervisorError(
                "libvirt cannot open a disk in a Ceph pool without NovaCron's key: move the disk "
                "to a directory pool first (novacron vm move-disk)"
            )
        if not await self._link.read(partial(_is_free, definition=definition)):
            await self._define(definition)
        await self._link.act(partial(_let_go, definition=definition, autostart=autostart))
        await self._delete_old_seed(definition)

    async def _define(self, definition: DomainDefinition) -> None:
        """Define a domain so that it starts without the agent."""
        lay_out, seed_path = await self._lay_out(definition), await self._keep_seed(definition)

        def define(connection: libvirt.virConnect) -> None:
            end_helper(connection, definition.name)
            layout = replace(lay_out(connection), seed_path=seed_path, console_log_path="")
            with self._devices.given(connection, definition) as (pci, usb):
                _define(connection, definition, replace(layout, devices=pci, usb_devices=usb))

        try:
            await self._link.act(define)
        finally:
            self._devices.started(definition.name)

    async def _keep_seed(self, definition: DomainDefinition) -> str | None:
        """Copy a domain's cloud-init disk to the pool of its other disks; return the copy's path.

        cloud-init reads the disk at every boot, and treats a machine without it as a new instance.
        Returns None for a domain without such a disk.
        """
        if not definition.seeded:
            return None
        name = volumes.seed_name(definition.name)
        content = await self._pools.call(
            self._settings.console_pool,
            lambda connection: volumes.read_volume(connection, self._settings.console_pool, name),
        )
        pool = next((file.pool for file in definition.volumes()), self._settings.pools[0])
        if content is not None:
            await self._pools.call(
                pool,
                lambda connection: volumes.put_volume(
                    connection, volumes.find_pool(connection, pool), name, content
                ),
            )
        elif name not in await self._pools.call(
            pool, lambda connection: volumes.list_volumes(connection, pool)
        ):
            raise HypervisorError(
                f"its cloud-init disk {name!r} is missing: stop the VM and start it again, which "
                "writes that disk"
            )
        await self._pools.flush(pool, name)  # before the original is deleted
        return str(await self._pools.target(pool) / name)

    async def _delete_old_seed(self, definition: DomainDefinition) -> None:
        """Delete the original of a copied disk, unless the guest still runs with it.

        The domain is released by then: an error that is no reason to repeat that leaves the file.
        """

        def runs(connection: libvirt.virConnect) -> bool:
            domain = find_domain(connection, definition.name)
            return domain is not None and bool(domain.isActive())

        pool = self._settings.console_pool
        if definition.seeded and not await self._link.read(runs):
            name = volumes.seed_name(definition.name)
            try:
                await self._pools.call(
                    pool, lambda connection: volumes.delete_volume(connection, pool, name)
                )
            except HypervisorUnavailable:
                raise
            except HypervisorError as error:
                log.warning("%s: %s stays in pool %s: %s", definition.name, name, pool, error)


def _is_free(connection: libvirt.virConnect, definition: DomainDefinition) -> bool:
    """Return whether a domain exists and was released already."""
    domain = find_domain(connection, definition.name)
    return domain is not None and metadata_of(domain) is None


def _define(
    connection: libvirt.virConnect, definition: DomainDefinition, layout: DomainLayout
) -> None:
    """Give a domain the definition with which it starts from then on; it is still NovaCron's."""
    domain = find_domain(connection, definition.name)
    metadata = None if domain is None else metadata_of(domain)
    if domain is not None:
        if metadata is None or metadata.vm_id != definition.vm_id:
            raise HypervisorError(f"domain {definition.name!r} does not belong to this VM")
        definition = replace(definition, generation=metadata.generation)
    root = parse_xml(build_domain_xml(definition, layout))
    assert root is not None, "it was just built"
    for source in root.iterfind("./devices/disk[@device='cdrom']/source"):
        # A CD that is gone must not keep the guest from starting.
        source.set("startupPolicy", "optional")
    if layout.usb_devices:
        from agent.libvirt.xml.usb import drop_usb_addresses

        drop_usb_addresses(root)
    xml = etree.tostring(root, encoding="unicode")
    put_definition(connection, xml)
    for mac in definition.leaving_nics:
        from agent.libvirt.live.nics import undefine

        undefine(connection.lookupByName(definition.name), mac)
    for port in definition.ports:
        if port.nat is not None:
            connection.networkLookupByName(f"{NAT_NAME}{port.network}").setAutostart(1)


def _let_go(
    connection: libvirt.virConnect, definition: DomainDefinition, *, autostart: bool
) -> None:
    """Remove what is NovaCron's from a domain. Raises HypervisorUnavailable if that fails."""
    domain = connection.lookupByName(definition.name)
    try:
        if domain.isActive():
            end_reboot(domain)
            _delete_checkpoints(domain)
        write_metadata(domain, None)
        if bool(domain.autostart()) is not autostart:
            domain.setAutostart(int(autostart))
        flush_definitions()
    except (libvirt.libvirtError, HypervisorError) as error:
        raise HypervisorUnavailable(f"its release has to be repeated: {error}") from error


def _delete_checkpoints(domain: libvirt.virDomain) -> None:
    """Delete the dirty bitmaps of backups and standbys, which slow down each guest write."""
    try:
        for kind in KINDS:
            delete_all_but(domain, read_disks(domain), (), kind)
    except (libvirt.libvirtError, HypervisorError) as error:
        log.info("%s: backup dirty bitmaps remain on its disks: %s", domain.name(), error)
