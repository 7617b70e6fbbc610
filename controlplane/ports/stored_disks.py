"""Asks a stopped VM's node for its disks, before the VM's standby copies are deleted.

Otherwise only a start notices that a disk is lost.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable

from msgspec import Struct

from shared.derived.standby_rules import copies_elsewhere
from shared.derived.states import vm_phase
from shared.derived.vm_properties import disks_change, files_of
from shared.errors import NovacronError
from shared.messages.pools import ListPool, PoolListing
from shared.messages.queries import Query, QueryKind
from shared.model import Vm, VmPhase
from shared.records.standbys import StandbySeries
from shared.runtime.codec import pack, unpack

log = logging.getLogger(__name__)


class PoolFiles(Struct, frozen=True):
    names: frozenset[str]
    is_whole: bool


def unseen_files(vm: Vm, series: Iterable[StandbySeries]) -> dict[str, set[str]]:
    """Return, by pool, the files of copied disks that no guest has open or is about to open."""
    copies = copies_elsewhere(series, vm)
    if not copies or vm_phase(vm) is not VmPhase.STOPPED or disks_change(vm):
        return {}
    copied = {(disk.name, disk.volume) for disk in copies[-1].copy.disks}
    files: dict[str, set[str]] = {}
    for disk, chain in zip(vm.spec.disks, files_of(vm.id, vm.spec, vm.disks), strict=True):
        if (disk.name, disk.volume) in copied:
            files.setdefault(disk.pool, set()).update(chain.files)
    return files


async def list_files(
    ask: Callable[[str, Query], Awaitable[bytes]], query_id: str, node_id: str, pool: str
) -> PoolFiles | None:
    """Return what a node finds in a pool; None if it does not answer."""
    payload = pack(ListPool(name=pool))
    query = Query(id=query_id, kind=QueryKind.POOL, vm_id="", domain_name="", payload=payload)
    try:
        listing = unpack(await ask(node_id, query), PoolListing)
    except NovacronError as error:
        log.info("%s cannot list pool %r: %s", node_id, pool, error)
        return None
    return PoolFiles(frozenset(volume.name for volume in listing.volumes), not listing.omitted)


def missing_file(names: set[str], pool: str, found: PoolFiles | None) -> str:
    """Return, in words, which of ``names`` a VM's node may lack; empty if it has all."""
    if found is None:
        return "its disks cannot be checked until its node answers"
    if not (missing := names - found.names):
        return ""
    if not found.is_whole:
        return f"its disks cannot be checked among the many files of pool {pool!r}"
    return f"its node does not find {min(missing)!r} in pool {pool!r}"
