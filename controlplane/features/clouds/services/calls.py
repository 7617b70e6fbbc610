"""Calls a provider while a client waits, from the replica that serves the request."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from controlplane.features.clouds.billing import Billing
from controlplane.services.context import Context
from shared.errors import CloudUnreachable
from shared.parts.cloud_instance import Account
from shared.providers.port import CloudApi, Providers
from shared.records.price_lists import PriceList

# Clients give up after 30 s.
WAIT_MAX_S = 20.0


@asynccontextmanager
async def calling(context: Context, account: Account) -> AsyncIterator[CloudApi]:
    """Yield an account's calls, with one time limit for all. Raises CloudUnreachable."""
    try:
        async with asyncio.timeout(WAIT_MAX_S):
            yield context.ports[Providers].api(account)
    except TimeoutError:
        raise CloudUnreachable(f"the provider did not answer within {WAIT_MAX_S:g} s") from None


def billing_now(context: Context) -> Billing:
    lists = (stored.record for stored in context.state.all_of(PriceList))
    return Billing(lists, context.clock.now())
