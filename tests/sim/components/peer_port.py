"""The port through which one replica's process calls the other replicas."""

from __future__ import annotations

import asyncio
from typing import Any

from controlplane.sessions.peer_messages import PEER_METHOD, PeerAnswer, PeerRequest
from shared.errors import Disconnected, OutcomeUnknown
from tests.sim.components.network import Network
from tests.sim.components.process import Process


class PeersOfProcess:
    """The port ``PeerCall``: a stream for each call, which ends with its answer.

    ``answers`` is what it takes those for, if not for what the present release does.
    """

    def __init__(self, network: Network, process: Process, answers: Any = None) -> None:
        self._network = network
        self._process = process
        self._answers = answers

    async def __call__(self, address: str, request: PeerRequest, limit_s: float) -> PeerAnswer:
        self._process.check()
        try:
            async with asyncio.timeout(limit_s):
                stream = await self._network.dial(address, PEER_METHOD, self._answers)
        except TimeoutError:
            raise Disconnected(f"{address} did not accept a connection in time") from None
        try:
            async with asyncio.timeout(limit_s):
                await stream.send(request)
                answer: PeerAnswer = await stream.receive()
                return answer
        except (Disconnected, TimeoutError) as error:
            raise OutcomeUnknown(f"{address} did not answer: {error}") from error
        finally:
            await stream.close()
