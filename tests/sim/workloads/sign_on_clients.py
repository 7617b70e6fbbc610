"""The ways in through identity providers, as clients take them: each request at any replica."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from controlplane.commands.transaction import Command
from controlplane.features.sign_on.schemas import LogOutToken, NewLogin, NewSignOn, SignOnView
from controlplane.features.sign_on.services.people import (
    add_login,
    begin_sign_on,
    log_out_by_provider,
)
from controlplane.services.authentication import Authenticator, Shown
from controlplane.services.context import Context, Permission, Principal, Scope
from controlplane.services.identity.login_methods import open_session
from controlplane.services.identity.logins import (
    create_login_link,
    create_terminal_code,
    renew_session,
)
from controlplane.services.identity.sessions import Login
from controlplane.services.schemas.login_views import NewSession, RefreshToken, SignOnAnswer
from shared.errors import SignOnPending, Unavailable
from tests.sim.client import Client, has_missed_something, write
from tests.sim.cluster import ADMIN, SimCluster
from tests.sim.components.provider import SimProvider
from tests.sim.components.replica import SimReplica
from tests.sim.observers.replay import Replay
from tests.sim.workloads.teams import KEY_LIMIT_S

UseCase = Callable[..., Awaitable[Any]]

HOME = "192.0.2.1"
POLLS_MAX = 4
# Lies of the client; those of the provider are in ``provider.py``.
OTHER_STATE, USED_CODE = "the state of another sign-on", "a code that was used"


class Visitor(Client):
    """Calls use cases as the API does. All methods raise what the last answer says.

    ``only``: the replica that gets all requests, as long as it runs.
    """

    def __init__(
        self, cluster: SimCluster, replay: Replay, rng: random.Random, provider: SimProvider
    ) -> None:
        super().__init__(cluster, replay, rng, "sign-on-")
        self._provider = provider
        self.only: SimReplica | None = None

    async def call(
        self, use_case: UseCase, *arguments: Any, token: str = "", address: str = HOME
    ) -> Any:
        """Ask with a token, or without a login."""

        async def ask(context: Context, _: Principal) -> Any:
            who = Principal("anonymous", frozenset(), Scope(""), address=address)
            if token:
                who = self.admitted(context, Shown(token, writes=True), Permission.ME_READ)
            return await write("", lambda tied_to, _: use_case(tied_to, who, *arguments))(
                context, who
            )

        return await self._patiently(ask)

    def ordering(self, use_case: UseCase, *arguments: Any) -> Callable[[], Awaitable[Any]]:
        """Return an administrator's request, which has one effect however often it is sent."""
        work = write(self._new_key(), lambda context, _: use_case(context, ADMIN, *arguments))
        return lambda: self._patiently(work, repeatable=True)

    async def apply(self, command: Command[None]) -> None:
        """Have the leader commit a command of the simulation's own, which may be repeated."""

        async def apply(context: Context, _: Principal) -> None:
            await self._cluster.control_plane(context.replica).leader.apply(command, KEY_LIMIT_S)

        await self._patiently(apply, repeatable=True)

    def admitted(self, context: Context, shown: Shown, permission: Permission) -> Principal:
        """Return the sender of a request, as the replica that serves it finds out."""
        authenticator = self._cluster.replicas[context.replica].authenticator
        if authenticator is None or has_missed_something():
            raise Unavailable("this replica cannot know of every change")
        return authenticator.authenticate(shown, HOME, "", permission)

    async def log_in(self, address: str = HOME, **fields: Any) -> Login:
        opening = partial(open_session, is_own_page=True)
        return await self.call(opening, NewSession(**fields), address=address)

    async def begin(self, provider: str, *, browser: bool) -> SignOnView:
        new = NewSignOn(provider=provider, browser=browser)
        return await self.call(partial(begin_sign_on, is_own_page=True), new)

    async def begin_joining(self, token: str, new: NewLogin) -> SignOnView:
        return await self.call(add_login, new, token=token)

    async def by_code(self, begun: SignOnView, person: str, sid: str, lie: str = "") -> Login:
        """Sign on in a browser, and bring the provider's code back."""
        back = self._provider.sign_on(begun.url, person, sid)
        self._provider.lies_to[back["code"]] = lie
        answer = SignOnAnswer(handle=begun.handle, **back)
        if lie == OTHER_STATE:
            answer = replace(answer, state="another")
        if lie == USED_CODE:
            await self.log_in(sign_on=answer, browser=True)
        return await self.log_in(sign_on=answer, browser=True)

    async def by_device(self, begun: SignOnView, person: str, lie: str = "") -> Login:
        """Ask until a person has confirmed the terminal's code."""
        self._provider.lies_to[f"device-{begun.user_code}"] = lie
        for polls_left in reversed(range(self._rng.randint(1, POLLS_MAX))):
            if not polls_left:
                self._provider.confirm_if_known(begun.user_code, person)
            try:
                return await self.log_in(sign_on=SignOnAnswer(handle=begun.handle))
            except SignOnPending:
                if not polls_left:
                    raise
            await asyncio.sleep(begun.interval_s or 0)
        raise AssertionError("the last poll returns or raises")

    async def passed_on(self, token: str, *, to_terminal: bool, twice: bool = False) -> Login:
        """Log a terminal in with a code, or a browser with a link."""
        if to_terminal:
            fields = {"terminal_code": (await self.call(create_terminal_code, token=token)).code}
        else:
            url = (await self.call(create_login_link, token=token)).url
            fields = {"link": url.partition("#link=")[2], "browser": True}
        if twice:
            await self.log_in(**fields)
        return await self.log_in(**fields)

    async def renewed(self, refresh_token: str) -> Login:
        return Login(await self.call(renew_session, RefreshToken(refresh_token=refresh_token)))

    async def log_out(self, provider: str, **claims: str) -> None:
        """Send the provider's back-channel log-out."""
        form = LogOutToken(logout_token=self._provider.log_out_token(**claims))
        await self.call(log_out_by_provider, provider, form)

    async def at(self, replica: SimReplica, work: Callable[[Context], None]) -> None:
        """Do something in one replica's process, once that runs."""

        async def there(context: Context, _: Principal) -> None:
            work(context)

        await self._once_at(replica, there)

    def _chosen(self) -> SimReplica:
        return self.only if self.only and self.only.process else super()._chosen()

    def _authenticated(self, authenticator: Authenticator | None) -> Principal:
        if authenticator is None:
            raise Unavailable("the previous release has no sign-on")
        return self._principal


def token_of(login: Login) -> str:
    return login.cookie or login.tokens.access_token or ""
