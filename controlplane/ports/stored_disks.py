"""Asks a stopped VM's node for its disks, before the VM's standby copies are deleted.

Otherwise only a start notices that a disk is lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from shared.derived.standby_rules import copies_elsewhere
from shared.derived.states import vm_phase
from shared.derived.vm_properties import disks_change, files_of
from shared.errors import NovacronError
from shared.messages.pools import ListPool, PoolListing
from shared.messages.queries import Query, QueryKind
from shared.model import Vm, VmPhase
from shared.records.standbys import StandbySeries
from shared.runtime.codec import pack, unpack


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


async def missing_file(
    ask: Callable[[str, Query], Awaitable[bytes]],
    new_id: Callable[[str], str],
    vm: Vm,
    files: dict[str, set[str]],
) -> str:
    """Return, in words, which of ``files`` the VM's node may lack; empty if it has all."""
    for pool, names in files.items():
        payload = pack(ListPool(name=pool))
        query = Query(
            id=new_id("query"), kind=QueryKind.POOL, vm_id="", domain_name="", payload=payload
        )
        try:
            listing = unpack(await ask(vm.status.node or "", query), PoolListing)
        except NovacronError as error:
            return f"its disks cannot be checked until its node answers ({error})"
        if missing := names - {volume.name for volume in listing.volumes}:
            if listing.omitted:
                return f"its disks cannot be checked among the many files of pool {pool!r}"
            return f"its node does not find {min(missing)!r} in pool {pool!r}"
    return ""
