"""Defines the port to qemu-guest-agent, which runs in guests.

``name`` is a domain name, and every call takes the expected generation. A guest's answers are
untrusted, and may come late or never, so each call ends within seconds. No command is ever run in a
guest. Both drivers pass ``tests/contract/test_guest_agents.py``.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Protocol

from shared.errors import DomainNotFound, GenerationMismatch, GuestSilent, HypervisorError
from shared.parts.guests import GuestFacts
from shared.runtime.retry import backoff_delays
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# Long enough for a snapshot on a storage system; programs in the guest that write wait for it.
FROZEN_LIMIT_S = 30.0 * TIMEOUT_FACTOR
# A guest that stays frozen is useless, so thawing is retried for as long as it runs: every second
# at first, later less often. The caller waits only for the first attempts.
THAW_PERIOD_S = 1.0
THAW_PERIOD_MAX_S = 30.0
THAW_WAIT_S = 10.0 * TIMEOUT_FACTOR

# The event loop holds only weak references to tasks.
_thawing: set[asyncio.Task[None]] = set()


class GuestAgents(Protocol):
    """All raise GuestSilent when no agent answers in the guest, DomainNotFound also for a domain
    that does not run, GenerationMismatch, HypervisorUnavailable, and HypervisorError when the guest
    refuses. ``active_freezes`` are the domains inside a ``frozen`` block.
    """

    active_freezes: set[str]

    async def ping(self, name: str, generation: int) -> None:
        """Return if the agent answers."""
        ...

    async def facts(self, name: str, generation: int) -> GuestFacts: ...

    async def addresses(self, name: str, generation: int) -> tuple[str, ...]:
        """Return the guest's addresses that others can reach, as the guest reports them."""
        ...

    async def set_clock(self, name: str, generation: int) -> bool:
        """Set a guest's clock to the node's time if it is off; return whether it was."""
        ...

    async def freeze(self, name: str, generation: int) -> int:
        """Flush and freeze a guest's file systems; return their number.

        Records in the domain that NovaCron froze it. After GuestSilent nothing is frozen. Raises
        HypervisorError also when another tool has frozen the guest. Prefer ``frozen``, which thaws
        automatically.
        """
        ...

    async def thaw(self, name: str, generation: int) -> int:
        """Thaw a guest that ``freeze`` froze, in this agent's process or an earlier one.

        Returns the number of thawed file systems. A guest that another tool froze stays frozen:
        thawing it would spoil a backup in progress.
        """
        ...


@asynccontextmanager
async def frozen(agents: GuestAgents, name: str, generation: int) -> AsyncIterator[int]:
    """Freeze a guest's file systems for the length of the block, and always thaw them after.

    Yields the number of frozen file systems. Raises what ``freeze`` raises, and TimeoutError when
    the block takes too long. If the agent dies inside the block, its next process thaws the guest.
    """
    if name in agents.active_freezes:
        raise HypervisorError(
            "the guest is still frozen from an earlier snapshot: try again once it is thawed"
        )
    agents.active_freezes.add(name)
    try:
        try:
            count = await agents.freeze(name, generation)
        except GuestSilent:
            agents.active_freezes.discard(name)
            raise
        async with asyncio.timeout(FROZEN_LIMIT_S):
            yield count
    finally:
        if name in agents.active_freezes:
            thawing = asyncio.create_task(_thaw(agents, name, generation))
            _thawing.add(thawing)
            thawing.add_done_callback(_thawing.discard)
            await asyncio.wait({thawing}, timeout=THAW_WAIT_S)


async def _thaw(agents: GuestAgents, name: str, generation: int) -> None:
    try:
        for period_s in backoff_delays(THAW_PERIOD_S, THAW_PERIOD_MAX_S):
            try:
                await agents.thaw(name, generation)
                return
            except (DomainNotFound, GenerationMismatch):
                return  # it has stopped, or moved to another node
            except HypervisorError as error:
                log.warning("%s is not thawed yet: %s", name, error)
            await asyncio.sleep(period_s)
    finally:
        agents.active_freezes.discard(name)
