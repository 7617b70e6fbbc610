"""Describes a provider that a test has started, and what can be created there."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Any, TypeVar

import pytest

from controlplane.features.clouds.providers.process import ProviderProcesses
from shared.parts.cloud_instance import Account, CloudNic
from shared.providers.port import NewInstance
from shared.providers.settings import CloudSettings
from tests.worlds.contract.clouds.proxy import FaultProxy, Response

T = TypeVar("T")
_numbers = itertools.count(1)
REAL_SITES = (
    pytest.param("moto", marks=pytest.mark.lab),
    pytest.param("nova", marks=(pytest.mark.lab, pytest.mark.long)),
)


@dataclass(kw_only=True)
class Offer:
    type: str
    image: str
    nic: CloudNic
    unknown_instance: str

    def new(self, **changes: Any) -> NewInstance:
        number = next(_numbers)
        fields = {
            "name": f"web-{number}",
            "tag": f"cluster/vm-{number}",
            "token": f"token-{number}",
            "type": self.type,
            "image": self.image,
            "disks_gib": (20,),
            "nics": (self.nic,),
            "user_data": b"#cloud-config\n",
            "send_by_s": math.inf,
        }
        return NewInstance(**fields | changes)


@dataclass(kw_only=True)
class Site:
    """A provider behind a proxy. ``creating``, ``listing`` and ``fetching`` are proxy actions."""

    account: Account
    wrong_key: str
    offer: Offer
    proxy: FaultProxy
    creating: str
    listing: str
    fetching: str
    throttled: Response
    failed: Response

    @property
    def settings(self) -> CloudSettings:
        return CloudSettings(hosts=(self.proxy.host,), allow_http=True)


@contextlib.asynccontextmanager
async def processes(settings: CloudSettings, **options: float) -> AsyncIterator[ProviderProcesses]:
    providers = ProviderProcesses(settings, **options)
    try:
        yield providers
    finally:
        await providers.close()


async def eventually(read: Callable[[], Awaitable[T]], holds: Callable[[T], object]) -> T:
    # A deletion whose answer was lost is confirmed only after a minute.
    async with asyncio.timeout(150):
        while not holds(value := await read()):  # noqa: ASYNC110 - a provider sends no events
            await asyncio.sleep(0.05)
    return value
