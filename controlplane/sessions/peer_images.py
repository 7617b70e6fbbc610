"""Reads contents of images from other replicas, a part at a time."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from controlplane.sessions.leader_link import PeerCall
from controlplane.sessions.peer_messages import (
    ImagePart,
    PeerRefused,
    PeerRequest,
    ReadImage,
    ReadImageDigests,
)
from shared.derived.problems import error_of
from shared.errors import Unavailable

# Reading 2 MiB takes milliseconds, on a busy disk longer.
READ_LIMIT_S = 15.0


class PeerImages:
    def __init__(self, peers: Callable[[], Mapping[str, str]], call: PeerCall) -> None:
        """``peers`` are the addresses of the replicas that are registered now, by name."""
        self._peers = peers
        self._call = call

    async def digests(self, replica: str, image_id: str) -> bytes:
        return await self._asked(replica, ReadImageDigests(image=image_id))

    async def read(self, replica: str, image_id: str, offset: int, length: int) -> bytes:
        return await self._asked(replica, ReadImage(image=image_id, offset=offset, length=length))

    async def _asked(self, replica: str, request: PeerRequest) -> bytes:
        """Raises Unavailable, Disconnected, OutcomeUnknown, or the peer's error."""
        address = self._peers().get(replica)
        if address is None:
            raise Unavailable(f"replica {replica} is not registered: check whether it is running")
        answer = await self._call(address, request, READ_LIMIT_S)
        if isinstance(answer, PeerRefused):
            raise error_of(answer.problem)
        if not isinstance(answer, ImagePart):
            raise Unavailable(f"replica {replica} sent an unexpected response")
        return answer.data
