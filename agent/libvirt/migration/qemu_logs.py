"""Reads from libvirt's logs which guests a migration has ended. Blocks.

libvirt forgets why a domain has stopped when it restarts, or when the domain is undefined. The log
of the domain keeps the reason. Only root may open it, so libvirt transfers it, as a pool's volume.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path

import libvirt

from agent.libvirt.domains.lifecycle import find_domain
from agent.libvirt.storage import volumes
from agent.libvirt.storage.streams import OpenVolume
from agent.libvirt.storage.temporary_pools import LOGS_POOL, directory_as_pool

# Only QEMU's last words follow the reason.
_TAIL_BYTES = 4096
_START_OR_END = re.compile(rb"^[-0-9]+ [0-9:.+]+: (starting up|shutting down, reason=\w+)", re.M)
_REASON_LOST = (libvirt.VIR_DOMAIN_SHUTOFF, libvirt.VIR_DOMAIN_SHUTOFF_UNKNOWN)


def logged_migrations(
    connection: libvirt.virConnect, directory: Path, names: Collection[str]
) -> frozenset[str]:
    unexplained = [name for name in names if _has_lost_reason(connection, name)]
    if not unexplained:
        return frozenset()
    with directory_as_pool(connection, LOGS_POOL, directory) as pool:
        logs = ((name, volumes.known_volume(pool, f"{name}.log")) for name in unexplained)
        return frozenset(
            name
            for name, log in logs
            if log is not None and ends_with_migration(_tail(OpenVolume(connection, log)))
        )


def ends_with_migration(log: bytes) -> bool:
    return _START_OR_END.findall(log)[-1:] == [b"shutting down, reason=migrated"]


def _has_lost_reason(connection: libvirt.virConnect, name: str) -> bool:
    domain = find_domain(connection, name)
    return domain is None or tuple(domain.state()) == _REASON_LOST


def _tail(log: OpenVolume) -> bytes:
    size_bytes = log.volume.info()[1]
    return log.read(max(0, size_bytes - _TAIL_BYTES), min(size_bytes, _TAIL_BYTES))
