"""Checks whether this node can receive a migrating guest, and names the paths it gets here."""

from __future__ import annotations

import functools

import libvirt

from agent.hypervisor.port import (
    HypervisorFacts,
)
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.definitions.layouts import LayOut
from agent.libvirt.migration import live
from agent.libvirt.storage import volumes as storage
from agent.libvirt.storage.pools import LibvirtPools
from shared.derived.vm_properties import written_files
from shared.errors import FieldError, PoolSilent
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import DestinationQuestion


async def find_blockers(
    link: LibvirtLink,
    pools: LibvirtPools,
    name: str,
    question: DestinationQuestion,
    facts: HypervisorFacts,
) -> tuple[FieldError, ...]:
    """Return the reasons why this node or its pools cannot receive the domain ``name``."""
    check = functools.partial(live.check_destination, name=name, question=question, facts=facts)
    blockers = await link.read(check)
    for pool in sorted({disk.pool for disk in question.spec.disks}):
        blockers += await _check_pool(pools, pool, question)
    return tuple(blockers)


def read_layout(connection: libvirt.virConnect, lay_out: LayOut) -> DestinationLayout:
    layout = lay_out(connection)
    return DestinationLayout(
        kernel_path=layout.kernel_path,
        initrd_path=layout.initrd_path,
        disk_paths=layout.disk_paths,
        bridges=layout.bridges,
        console_log_path=layout.console_log_path,
        seed_path=layout.seed_path,
        cdrom_paths=layout.cdrom_paths,
        direct_disks=layout.direct_disks,
    )


async def _check_pool(
    pools: LibvirtPools, pool: str, question: DestinationQuestion
) -> list[FieldError]:
    try:
        if (store := pools.ceph.get(pool)) is not None:
            await store.probe()
            return [
                FieldError("", "disk_not_shared", f"pool {pool!r} has no volume {file.name!r}")
                for file in written_files(question.vm_id, question.spec, question.disks)
                if file.pool == pool and not await store.has(file.name)
            ]
        return await pools.call(
            pool, functools.partial(storage.check_arrival, pool=pool, question=question)
        )
    except PoolSilent as error:
        return [FieldError("", "pool_silent", str(error))]
