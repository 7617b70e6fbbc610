"""The providers that the cloud tests run against; each real one runs once for a module."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import nullcontext

import pytest

from shared.providers.port import CloudApi
from tests.worlds.contract.clouds.moto_site import MotoSite, moto_site
from tests.worlds.contract.clouds.nova_site import nova_site
from tests.worlds.contract.clouds.site import REAL_SITES, Site, processes

_SITES = {"simulated": nullcontext, "moto": moto_site, "nova": nova_site}


@pytest.fixture(scope="module", params=REAL_SITES)
def running(request: pytest.FixtureRequest) -> Iterator[Site | None]:
    with _SITES[request.param]() as site:
        yield site


@pytest.fixture
def site(running: Site) -> Site:
    running.proxy.reset()
    if isinstance(running, MotoSite):
        running.ebs.reset()
    return running


@pytest.fixture
async def api(site: Site) -> AsyncIterator[CloudApi]:
    async with processes(site.settings) as providers:
        yield providers.api(site.account)
