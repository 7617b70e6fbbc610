"""Asks libvirt about domains from several sides at the same time."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any, cast

from agent.libvirt.connection import LibvirtLink
from agent.libvirt.storage.domain_scan import LibvirtDomainTexts
from shared.errors import DomainNotFound

PATIENCE_S = 10


class SlowLink:
    """A libvirt with one domain, which it tells nothing of until ``answers`` is set."""

    def __init__(self) -> None:
        self.asked, self.answers = threading.Event(), threading.Event()

    def add_connection_pool(self, name: str, width: int) -> None: ...

    async def read(self, _: object) -> list[tuple[str, str, str]]:
        return [("web", "uuid", "vm-1")]

    async def call(self, _pool: None, work: Callable[[Any], object], _limit_s: float) -> object:
        return await asyncio.to_thread(work, self)

    def lookupByUUIDString(self, _: str) -> None:
        self.asked.set()
        self.answers.wait()
        raise DomainNotFound("it has vanished")


async def test_a_domain_that_another_caller_asks_about_is_not_silent() -> None:
    link = SlowLink()
    texts = LibvirtDomainTexts(cast(LibvirtLink, link))
    first = asyncio.create_task(texts.read())
    assert await asyncio.to_thread(link.asked.wait, PATIENCE_S)
    second = asyncio.create_task(texts.read())
    for _ in range(10):
        await asyncio.sleep(0)
    link.answers.set()
    assert await asyncio.gather(first, second) == [(), ()]
