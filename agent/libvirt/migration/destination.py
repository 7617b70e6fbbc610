"""Checks whether this node can receive a migrating guest, and names the paths it gets here."""

from __future__ import annotations

import functools
import logging
import re
from pathlib import Path

import libvirt
from msgspec.structs import replace

from agent.hypervisor.port import (
    HypervisorFacts,
    MigrationParameters,
)
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.definitions.layouts import LayOut
from agent.libvirt.migration import live
from agent.libvirt.storage import volumes as storage
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.disk_source import DiskSource
from agent.libvirt.xml.tls_policy import POLICY_NAME
from shared.derived.vm_properties import written_files
from shared.errors import FieldError, PoolSilent
from shared.messages.protocol import DestinationLayout
from shared.messages.queries import DestinationQuestion
from shared.model import VmSpec
from shared.parts.encryption.disk_keys import ChainFile
from shared.runtime import durable_files

log = logging.getLogger(__name__)

# The key renewals of TLS 1.3 crash the source's QEMU after 64 GiB of memory (QEMU issue 1937). TLS
# 1.2 has none, and keeps AES, which is much faster than ChaCha20. Smaller guests reach that amount
# only if they hardly converge.
TLS_12_FROM_MIB = 8192
SYSTEM_POLICY = Path("/etc/gnutls/config")
_ONLY_TLS_12 = b"""
[overrides]
disabled-version = tls1.0
disabled-version = tls1.1
disabled-version = tls1.3
"""
# With these settings, GnuTLS would ignore the lines above, or might be left without a version.
_CONFLICT = rb"(?im)^[^#;\n]*(allowlist|default-priority-string|disabled-version\s*=\s*tls1\.2)"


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


def read_layout(
    connection: libvirt.virConnect, lay_out: LayOut, spec: VmSpec, tls_dir: Path
) -> DestinationLayout:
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
        tls_policy=write_tls_policy(tls_dir) if spec.memory_mib >= TLS_12_FROM_MIB else None,
        disk_chains={
            disk.name: chain
            for disk, source in zip(spec.disks, layout.disk_sources, strict=False)
            if (chain := _files_in(source))
        },
    )


async def with_shared_chains(
    pools: LibvirtPools, outgoing: MigrationParameters
) -> MigrationParameters:
    """Read the backing chains of encrypted disks in shared directories again, at the source.

    A merge may have shortened one since the destination has read it.
    """
    definition, chains = outgoing.definition, dict(outgoing.layout.disk_chains)
    for disk, file in zip(definition.spec.disks, definition.volumes(), strict=True):
        if disk.name in chains and disk.name not in outgoing.copied:
            here = DiskSource("", await store_of(pools, file.pool).chain(file.name))
            chains[disk.name] = (chains[disk.name][0], *_files_in(here)[1:])
    return replace(outgoing, layout=replace(outgoing.layout, disk_chains=chains))


def _files_in(source: DiskSource) -> tuple[ChainFile, ...]:
    return tuple(layer for layer in source.chain if isinstance(layer, ChainFile))


def write_tls_policy(directory: Path) -> str | None:
    """Write the node's GnuTLS configuration, limited to TLS 1.2; return its path, if possible."""
    path = directory / POLICY_NAME
    try:
        system = SYSTEM_POLICY.read_bytes() if SYSTEM_POLICY.exists() else b""
        if re.search(_CONFLICT, system):
            log.warning("large migrations may be cancelled: %s sets TLS versions", SYSTEM_POLICY)
            return None
        durable_files.replace(path, system + _ONLY_TLS_12, 0o644)
    except OSError as error:
        log.warning("large encrypted migrations may be cancelled: cannot write %s: %s", path, error)
        return None
    return str(path)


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
