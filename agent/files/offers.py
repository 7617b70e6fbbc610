"""Lets another node read files on this one, so that it can copy them.

That node reaches this node's libvirtd through a relay. Each token is valid for one connection;
after a restart the agent discards the unused ones and issues new ones.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging

from agent.relay.port import Relays
from shared.errors import NovacronError, StateConflict
from shared.messages.protocol import FilesOffer

log = logging.getLogger(__name__)

# A connection may break, and an agent may die, once or twice in a long fetch.
CONNECTIONS_MAX = 4
# Longer than a change of leader takes; a node admits only a few offers at once.
OFFER_LIMIT_S = 600.0
EXPIRY_PERIOD_S = 60.0


class FileOffers:
    """``relay`` is the address of this node's relays.

    A ``job_id`` is an id of at most 60 characters, in lower case. It is offered once: each attempt
    needs a new one.
    """

    def __init__(self, relays: Relays, relay: str) -> None:
        self._relays = relays
        self._relay = relay
        self._offers: dict[str, FilesOffer] = {}
        self._repeated_s: dict[str, float] = {}

    async def run(self) -> None:
        """Withdraw the offers that were not repeated for OFFER_LIMIT_S, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(EXPIRY_PERIOD_S)
            for job_id, repeated_s in list(self._repeated_s.items()):
                if loop.time() - repeated_s < OFFER_LIMIT_S:
                    continue
                try:
                    await self.withdraw(job_id)
                except NovacronError as error:
                    log.warning("the file export %s cannot be closed now: %s", job_id, error)

    def known(self, job_id: str) -> FilesOffer | None:
        """Return the offer for a job; None if there is none."""
        return self._offers.get(job_id)

    async def offer(self, job_id: str, peer: str) -> FilesOffer:
        """Admit the node named ``peer``, unless it is admitted already. Raises Overloaded."""
        self._repeated_s[job_id] = asyncio.get_running_loop().time()
        if job_id not in self._offers:
            tokens = {}
            for name in _relay_names(job_id):
                with contextlib.suppress(StateConflict):  # an earlier agent's token was used
                    tokens[name] = await self._relays.admit(name, peer)
            self._offers[job_id] = FilesOffer(relay=self._relay, tokens=tokens)
        return self._offers[job_id]

    async def withdraw(self, job_id: str) -> None:
        """End an offer and its connections, also an earlier agent's. Raises OutcomeUnknown."""
        for name in _relay_names(job_id):
            await self._relays.revoke(name)
        self._offers.pop(job_id, None)
        self._repeated_s.pop(job_id, None)


def _relay_names(job_id: str) -> list[str]:
    return [f"{job_id}.{number}" for number in range(CONNECTIONS_MAX)]
