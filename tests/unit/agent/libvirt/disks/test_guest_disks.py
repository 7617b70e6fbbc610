"""Tests the background task that has a guest lock its RBD images again."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from agent.libvirt.disks.guest_disks import LibvirtDisks
from shared.errors import DomainNotFound, GenerationMismatch


@pytest.mark.virtual_clock
@pytest.mark.parametrize("error", [DomainNotFound("stopped"), GenerationMismatch("restarted")])
async def test_guest_may_stop_or_restart_before_its_locks_are_retaken(error):
    disks = LibvirtDisks(Mock(), Mock(), "images", Mock())
    disks.attached = AsyncMock(side_effect=error)
    earlier = asyncio.all_tasks()
    disks.retake_locks("vm-a", 1)
    (task,) = asyncio.all_tasks() - earlier
    await task
    disks.attached.assert_awaited_once_with("vm-a", 1)
