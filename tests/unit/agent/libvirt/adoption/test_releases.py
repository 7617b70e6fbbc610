"""Tests what a release does with a VM's cloud-init disk."""

from __future__ import annotations

from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from agent.definition import definition_of
from agent.libvirt.adoption.releases import LibvirtReleases
from shared.errors import HypervisorError, HypervisorUnavailable
from tests.worlds.core.world import desired


def unable(error: Exception) -> tuple[LibvirtReleases, Mock]:
    """Return releases on a node that cannot delete the VM's cloud-init disk, and its link."""
    link, pools, settings = Mock(), Mock(), Mock(console_pool="console")
    # The domain was released already, and does not run.
    link.read = AsyncMock(side_effect=[True, False])
    link.act = AsyncMock()
    pools.call = AsyncMock(side_effect=error)
    parts = cast(Any, (link, pools, settings, Mock(), AsyncMock()))
    return LibvirtReleases(*parts), link


async def test_nothing_is_released_or_deleted_before_the_seed_is_flushed() -> None:
    link = Mock(read=AsyncMock(return_value=False), act=AsyncMock())
    pools = Mock(ceph={}, call=AsyncMock(), flush=AsyncMock(side_effect=HypervisorError("EIO")))
    node = LibvirtReleases(link, pools, Mock(pools=["default"]), Mock(), AsyncMock())
    with pytest.raises(HypervisorError, match="EIO"):
        await node.release(replace(definition_of(desired(), 1), seeded=True), autostart=True)
    assert (link.act.called, pools.call.call_count) == (False, 2)  # It was read and copied.


async def test_a_file_that_cannot_be_deleted_does_not_undo_a_release() -> None:
    """Else the VM would be managed again, although libvirt starts its domain with the node."""
    definition = replace(definition_of(desired(), 1), seeded=True)
    node, link = unable(HypervisorError("Read-only file system"))
    await node.release(definition, autostart=True)
    assert link.act.called
    node, _ = unable(HypervisorUnavailable("libvirtd is away"))
    with pytest.raises(HypervisorUnavailable):
        await node.release(definition, autostart=True)
