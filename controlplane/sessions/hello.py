"""Checks the hello with which an agent begins its session, and rejects sessions."""

from __future__ import annotations

from controlplane.sessions.session import AgentChannel
from shared.derived.problems import problem_of
from shared.errors import Disconnected, Forbidden, NovacronError
from shared.messages.protocol import PROTOCOL_LEVEL, AgentMessage, Hello, Rejected
from shared.transport.tls import Identity


def checked_hello(message: AgentMessage, identity: Identity) -> Hello:
    """Return an agent's first message. Raises Forbidden unless it is a hello that fits."""
    if not isinstance(message, Hello):
        raise Forbidden("a session must begin with a hello message")
    if message.node_name != identity.name:
        raise Forbidden(
            f"the agent's certificate is for {identity.name!r}, not for {message.node_name!r}: "
            "check node_name in its configuration"
        )
    if message.protocol != PROTOCOL_LEVEL:
        raise Forbidden(f"the agent has protocol level {message.protocol}, not {PROTOCOL_LEVEL}")
    return message


async def reject(channel: AgentChannel, error: NovacronError) -> None:
    try:
        await channel.send(Rejected(problem=problem_of(error)))
    except Disconnected:
        pass
    finally:
        await channel.close()
