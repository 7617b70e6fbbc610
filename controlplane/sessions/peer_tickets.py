"""Uses up tickets of consoles at the replicas that have issued them."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from controlplane.sessions.leader_link import PeerCall
from controlplane.sessions.peer_messages import PeerRefused, RedeemTicket, TicketRedeemed
from shared.derived.problems import error_of
from shared.errors import Disconnected, OutcomeUnknown, Unauthenticated, Unavailable
from shared.messages.consoles import ConsolePass

# The peer only does an in-memory lookup.
REDEEM_LIMIT_S = 3.0


class PeerTickets:
    def __init__(self, peers: Callable[[], Mapping[str, str]], call: PeerCall) -> None:
        """``peers`` are the addresses of the replicas that are registered now, by name."""
        self._peers = peers
        self._call = call

    async def redeem(self, replica: str, ticket: str) -> ConsolePass:
        """Return the console that a replica's ticket opens; the ticket cannot be used again.

        Raises Unauthenticated, also if that replica has ended, and its tickets with it; Unavailable
        if its release is older.
        """
        address = self._peers().get(replica)
        # A client can write any name into its ticket, so the texts do not repeat it.
        if address is None:
            raise Unauthenticated(
                "the ticket was issued by a replica that is not running: request a new one"
            )
        try:
            answer = await self._call(address, RedeemTicket(ticket=ticket), REDEEM_LIMIT_S)
        except (Disconnected, OutcomeUnknown) as error:
            raise Unauthenticated(
                "the replica that issued the ticket does not respond: request a new one"
            ) from error
        if isinstance(answer, PeerRefused):
            raise error_of(answer.problem)
        if not isinstance(answer, TicketRedeemed):
            raise Unavailable("the replica that issued the ticket sent an unexpected response")
        return answer.allowed
