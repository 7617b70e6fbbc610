"""Planted bugs of merges under a running guest."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import AsyncMock, patch

from msgspec.structs import replace

from agent.hypervisor.disk_plan import Merge, PoolVolumes, WantedDisk
from agent.storage.directory_merges import HelperMerges
from agent.vm.vm_reports import VmReports
from shared.messages.protocol import Desired


def header_changes_before_the_flush() -> AbstractContextManager[Any]:
    """The overlay's header names the lower file first, as QEMU's own commit has it."""
    commit = HelperMerges._commit

    async def early(
        merges: HelperMerges,
        desired: Desired,
        run: Any,
        disk: WantedDisk,
        merge: Merge,
        volumes: PoolVolumes,
    ) -> None:
        over = disk.files[disk.files.index(merge.upper) + 1]
        await merges._disks.set_backing_live(desired.domain_name, disk.pool, over, merge.lower)
        await commit(merges, desired, run, disk, merge, volumes)

    return patch.object(HelperMerges, "_commit", early)


@contextmanager
def restart_beside_a_living_helper() -> Iterator[None]:
    """The end of a guest is reported, whatever has become of its helper."""
    describe = VmReports.describe

    def regardless(reports: VmReports, vm_id: str, generation: int, domain: Any, *more: Any) -> Any:
        domain = domain and replace(domain, has_helper=False)
        return describe(reports, vm_id, generation, domain, *more)

    with (
        patch.object(HelperMerges, "end_with_guest", AsyncMock(return_value=False)),
        patch.object(VmReports, "describe", regardless),
    ):
        yield
