"""Serves gRPC with mTLS to agents and other replicas; decides nothing itself.

The client's certificate identifies it: ``novacron.Agents`` is for agents of this cluster,
``novacron.Replicas`` for replicas; other clients are refused.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import Any, cast

import grpc
from msgspec import Struct

from controlplane.crypto.pki import shown_serial
from controlplane.sessions.agent_sessions import GREETING_TIMEOUT_S, AgentSessions
from controlplane.sessions.console_streams import ConsoleStreams
from controlplane.sessions.image_streams import ImageStreams
from controlplane.sessions.peer_messages import UNKNOWN_REQUEST, PeerRefused, PeerRequest
from controlplane.sessions.peers import PeerAnswers
from controlplane.sessions.telemetry import TelemetryServer
from shared.derived.problems import problem_of
from shared.errors import (
    Disconnected,
    NovacronError,
    RecordUnreadable,
    Unauthenticated,
    Unavailable,
)
from shared.messages.consoles import ConsoleData, FromGuest
from shared.messages.protocol import AgentMessage, LeaderMessage, NotLeader
from shared.messages.telemetry import TelemetryAnswer, TelemetryMessage
from shared.records.admission import Issued, Renewal, RenewalAnswer, RenewalRefused
from shared.records.images import ImageRefused, ImageRequest
from shared.runtime.codec import pack, unpack
from shared.runtime.tracing import TRACE_METADATA, bound
from shared.transport.channel import Channel
from shared.transport.grpc_channel import CHANNEL_OPTIONS, GrpcChannel
from shared.transport.tls import Identity, ProcessRole, TlsMaterial, identity_among

log = logging.getLogger(__name__)

# Two streams for each of the 10,000 nodes a cluster is built for.
STREAMS_MAX = 20_000
SERVER_OPTIONS = (
    *CHANNEL_OPTIONS,
    # All agents open their streams at once when a replica comes back or a leader is elected. Of
    # more than a thousand that wait to be taken, gRPC would cancel some by chance.
    ("grpc.server.max_pending_requests", STREAMS_MAX),
    ("grpc.server.max_pending_requests_hard_limit", STREAMS_MAX),
)
# Time for open streams when the replica stops; agents find the next leader by themselves.
STOP_GRACE_S = 1.0


class Shown(Struct, frozen=True):
    """The identity and the ``shown_serial`` of a verified certificate."""

    identity: Identity
    serial: str


# Issues new certificates to a node, by its name and the serial number of its current certificate.
Renew = Callable[[str, str, Renewal], Awaitable[Issued]]


class AgentServer:
    def __init__(
        self,
        cell: str,
        sessions: Callable[[], AgentSessions | None],
        leader_address: Callable[[], str | None],
        telemetry: TelemetryServer,
        images: ImageStreams,
        consoles: ConsoleStreams,
        peers: PeerAnswers,
        renew: Renew,
    ) -> None:
        """``sessions`` returns the current term's sessions; None if this replica does not lead."""
        self._consoles = consoles
        self._renew = renew
        self._cell = cell
        self._sessions = sessions
        self._leader_address = leader_address
        self._telemetry = telemetry
        self._images = images
        self._peers = peers
        self._server: Any = None

    async def start(self, listen: str, tls: TlsMaterial, agents_ca: bytes) -> int:
        """Serve on ``host:port`` and return the port. Raises OSError when it cannot listen there.

        ``agents_ca`` signs agents' certificates; the CA of ``tls`` is trusted too.
        """
        self._server = grpc.aio.server(options=SERVER_OPTIONS, maximum_concurrent_rpcs=STREAMS_MAX)
        handlers = {
            "Session": grpc.stream_stream_rpc_method_handler(self._session),
            "Telemetry": grpc.stream_stream_rpc_method_handler(self._telemetry_stream),
            "Image": grpc.unary_stream_rpc_method_handler(self._image),
            "Console": grpc.stream_stream_rpc_method_handler(self._console),
            "Renew": grpc.unary_unary_rpc_method_handler(self._renewal),
        }
        calls = {"Call": grpc.unary_unary_rpc_method_handler(self._peer_call)}
        self._server.add_generic_rpc_handlers(
            (
                grpc.method_handlers_generic_handler("novacron.Agents", handlers),
                grpc.method_handlers_generic_handler("novacron.Replicas", calls),
            )
        )
        credentials = grpc.ssl_server_credentials(
            [(tls.key, tls.certificate)],
            root_certificates=tls.ca + agents_ca,
            require_client_auth=True,
        )
        try:
            port: int = self._server.add_secure_port(listen, credentials)
        except RuntimeError as error:
            raise OSError(
                f"cannot listen for agents at {listen}: check whether another process uses the port"
            ) from error
        await self._server.start()
        return port

    async def stop(self) -> None:
        await self._server.stop(STOP_GRACE_S)

    async def _session(self, _: Any, context: Any) -> None:
        channel: GrpcChannel[LeaderMessage, AgentMessage] = GrpcChannel(
            context, AgentMessage, _never_mind
        )
        await self._guard(context, lambda shown: self._lead_session(channel, shown))

    async def _lead_session(
        self, channel: GrpcChannel[LeaderMessage, AgentMessage], shown: Shown
    ) -> None:
        sessions = self._sessions()
        if sessions is None:
            # An agent that is answered before its hello sees only a closed stream, not the answer.
            # The hello is skipped undecoded: decoding costs most, and without a leader every agent
            # asks every replica.
            async with asyncio.timeout(GREETING_TIMEOUT_S):
                await channel.skip()
            await channel.send(NotLeader(agent_address=self._leader_address()))
        else:
            await sessions.serve(channel, shown.identity, shown.serial)

    async def _telemetry_stream(self, _: Any, context: Any) -> None:
        channel: Channel[TelemetryAnswer, TelemetryMessage] = GrpcChannel(
            context, TelemetryMessage, _never_mind
        )
        await self._guard(
            context, lambda shown: self._telemetry.serve(channel, shown.identity, shown.serial)
        )

    async def _image(self, data: bytes, context: Any) -> AsyncIterator[bytes]:
        """Send an image to an agent that needs it."""
        try:
            shown = self._identify(context)
            request = unpack(data, ImageRequest)
        except NovacronError as error:
            log.warning("refused an image to %s: %s", context.peer(), error)
            yield pack(ImageRefused(problem=problem_of(error)))
            return
        async with aclosing(self._images.send(request, shown.identity.name, shown.serial)) as sent:
            async for answer in sent:
                yield pack(answer)

    async def _console(self, _: Any, context: Any) -> None:
        channel: Channel[ConsoleData, FromGuest] = GrpcChannel(context, FromGuest, _never_mind)
        await self._guard(
            context, lambda shown: self._consoles.serve(channel, shown.identity, shown.serial)
        )

    async def _renewal(self, data: bytes, context: Any) -> bytes:
        """Answer an agent that asks for its next certificates."""
        try:
            shown = self._identify(context)
            renewal = unpack(data, Renewal)
            answer: RenewalAnswer = await self._renew(shown.identity.name, shown.serial, renewal)
        except NovacronError as error:
            log.warning("refused new certificates to %s: %s", context.peer(), error)
            answer = RenewalRefused(problem=problem_of(error))
        return pack(answer)

    async def _peer_call(self, data: bytes, context: Any) -> bytes:
        with bound(trace=_trace_of(context)):
            return await self._answer_peer(data, context)

    async def _answer_peer(self, data: bytes, context: Any) -> bytes:
        try:
            identity = identity_among(_names(context))
            request: PeerRequest = unpack(data, cast(Any, PeerRequest))
        except Unauthenticated as error:
            log.warning("%s is refused: %s", context.peer(), error)
            return pack(PeerRefused(problem=problem_of(error)))
        except RecordUnreadable:
            return pack(PeerRefused(problem=problem_of(Unavailable(UNKNOWN_REQUEST))))
        return pack(await self._peers.answer(request, identity))

    async def _guard(self, context: Any, serve: Callable[[Shown], Any]) -> None:
        """Serve a client with an agent certificate of this cluster; log each failure once."""
        try:
            shown = self._identify(context)
        except Unauthenticated as error:
            log.warning("%s is refused: %s", context.peer(), error)
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, str(error))
        try:
            await serve(shown)
        except (Disconnected, TimeoutError):
            pass
        except NovacronError as error:
            log.warning("the stream of %s ended: %s", shown.identity.name, error)
        except asyncio.CancelledError:
            raise
        except Exception:
            log.exception("the stream of %s failed", shown.identity.name)
            raise

    def _identify(self, context: Any) -> Shown:
        identity = identity_among(_names(context))
        if identity.role is not ProcessRole.AGENT or identity.cell != self._cell:
            raise Unauthenticated(f"{identity} is not an agent of cluster {self._cell}")
        (certificate,) = context.auth_context()["x509_pem_cert"]
        return Shown(identity, shown_serial(certificate))


def _trace_of(context: Any) -> str:
    """Return the trace id that a replica has sent with its call; those of 0.4 send none."""
    metadata = context.invocation_metadata() or ()
    return next((str(value) for name, value in metadata if name == TRACE_METADATA), "")


def _names(context: Any) -> list[bytes]:
    names: list[bytes] = context.auth_context().get("x509_subject_alternative_name", [])
    return names


async def _never_mind() -> None:
    """Do nothing on close: a server's stream ends when its handler returns."""
