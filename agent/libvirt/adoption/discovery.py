"""Describes the node's domains for adoption, with the sizes and other users of their files."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from agent.hypervisor.disk_plan import PoolVolumes
from agent.libvirt.adoption import foreign
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.disks.guest_disks import LibvirtDisks
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage.file_users import FileUsers
from shared.errors import HypervisorError, HypervisorUnavailable, PoolSilent
from shared.messages.foreign_domains import ForeignDomain


async def discover_domains(
    link: LibvirtLink,
    settings: LibvirtSettings,
    pools: Iterable[str],
    disks: LibvirtDisks,
    file_users: FileUsers,
) -> tuple[ForeignDomain, ...]:
    contents: dict[str, PoolVolumes] = {}
    for pool in pools:
        try:
            contents[pool] = await disks.content(pool)
        except PoolSilent:
            continue  # its disks are reported as unknown files
        except HypervisorUnavailable:
            raise
        except HypervisorError:
            continue  # a missing pool has no disks
    domains, uses = await file_users.shared()
    read = functools.partial(
        foreign.read_foreign,
        settings=settings,
        contents=contents,
        domains=domains,
        uses=uses,
    )
    return await link.read(read)
