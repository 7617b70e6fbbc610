"""Tries to reach another node's relay port, which shows whether its machine is alive.

A refusal is an answer, too: the machine's kernel has sent it. Where this node itself has no way to
the other one, it cannot judge.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections.abc import Awaitable, Callable

from shared.errors import NodeUnreachable
from shared.journals.fencing import Reached, RelayProbe, RelayProbed
from shared.messages.queries import Query
from shared.runtime.codec import pack, unpack
from shared.text.addresses import host_and_port

# The kernel repeats a lost connection request after 1 s and 3 s.
REACH_LIMIT_S = 3.5

Reach = Callable[[str], Awaitable[Reached]]


async def reach(address: str) -> Reached:
    """Return how a ``host:port`` answers. Raises NodeUnreachable if this node cannot judge."""
    try:
        host, port = host_and_port(address)
        async with asyncio.timeout(REACH_LIMIT_S):
            _, writer = await asyncio.open_connection(host, port)
    except (ConnectionRefusedError, ConnectionResetError):
        return Reached.REFUSES
    except TimeoutError:
        return Reached.NOTHING
    except (OSError, ValueError) as error:
        if isinstance(error, OSError) and error.errno == errno.EHOSTUNREACH:
            return Reached.NOTHING
        raise NodeUnreachable(f"{address} cannot be probed from here: {error}") from error
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
    return Reached.ACCEPTS


async def cannot_reach(address: str) -> Reached:
    """Refuse to judge, for an agent without a network of its own. Raises NodeUnreachable."""
    raise NodeUnreachable(f"this agent does not probe {address}")


async def answer_probe(reach: Reach, query: Query) -> bytes:
    """Answer a query of the kind ``RELAY_PORT``. Raises NodeUnreachable."""
    address = unpack(query.payload, RelayProbe).address
    return pack(RelayProbed(reached=await reach(address)))
