"""The identity provider and the directory of the simulation: away, slow or lying at times."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from controlplane.features.sign_on import ldapsearch, network
from controlplane.features.sign_on.port import HttpCall, HttpReply
from shared.errors import ProviderFailed
from shared.records.sign_on import Directory, Person
from tests.sign_on.own_provider import OwnProvider
from tests.sim.cluster import SimCluster
from tests.sim.components.process import current, never_mind, outside
from tests.sim.observers.sign_on_replay import Guessed

T = TypeVar("T")

# How long a request or an answer is under way.
QUICK_S, SLOW_S = (0.002, 0.05), (0.5, 6.0)
FOREIGN_KEY = "a key that is not published"
FORGED = "another key under the name of a published one"
# The claims of a false token. Its dates are further off than that of any replica.
FALSE_CLAIMS: dict[str, dict[str, Any]] = {
    "another audience": {"aud": "another client"},
    "another issuer": {"iss": "https://other.example.test"},
    "an expired token": {"exp": 1_000_000},
    "a token of the future": {"nbf": 4_000_000_000},
    FOREIGN_KEY: {},
    FORGED: {},
}
# Only the code flow has a nonce.
FALSE_NONCES: dict[str, dict[str, Any]] = {
    "another nonce": {"nonce": "of another sign-on"},
    "no nonce": {"nonce": None},
}


class SimProvider(OwnProvider):
    """Implements ``Wire`` for all replicas.

    ``lies_to`` has the lie in the ID token for a code, ``names`` what people call themselves. With
    ``die_in`` it dies after so many more arrivals of requests and departures of answers.
    """

    def __init__(self, cluster: SimCluster, rng: random.Random) -> None:
        super().__init__(cluster.clock)
        self._cluster = cluster
        self._rng = rng
        self.delay_s = QUICK_S
        self.lies_to: dict[str, str] = {}
        self.names: dict[str, str] = {}
        self.die_in: int | None = None
        self._lie = ""

    def die(self) -> None:
        """Forget all sign-ons under way, and stay away."""
        self._grants.clear()
        self.away, self.die_in = "it refuses the connection", None

    def confirm_if_known(self, user_code: str, person: str) -> None:
        if f"device-{user_code}" in self._grants:
            self.confirm(user_code, person)

    def change_key(self, *, withdraws: bool) -> None:
        if withdraws:
            self.published.clear()
        self.new_key()

    def false_token(self, lie: str, **claims: Any) -> str:
        """Return a token with a lie; an honest one for none."""
        key, key_id = self._key, self._key_id
        if lie in (FOREIGN_KEY, FORGED):
            self.new_key(publish=False, key_id=key_id if lie == FORGED else None)
        token = super().token(**claims | (FALSE_CLAIMS | FALSE_NONCES).get(lie, {}))
        self._key, self._key_id = key, key_id
        return token

    def token(self, **claims: Any) -> str:
        if name := self.names.get(claims.get("sub", "").removeprefix("sub-")):
            claims["preferred_username"] = name
        return self.false_token(self._lie, **claims)

    async def fetch(self, call: HttpCall) -> HttpReply:
        async def answer() -> HttpReply:
            form = call.form or {}
            self._lie = self.lies_to.get(form.get("code") or form.get("device_code", ""), "")
            try:
                return await OwnProvider.fetch(self, call)
            finally:
                self._lie = ""

        return await self._call(answer, network.TIME_LIMIT_S)

    async def reach(self, directory: Directory, ca: str) -> str:
        return await self._call(
            lambda: OwnProvider.reach(self, directory, ca), network.TIME_LIMIT_S
        )

    async def bind(
        self, directory: Directory, ca: str, url: str, name: str, password: str
    ) -> Person:
        async def answer() -> Person:
            try:
                return await OwnProvider.bind(self, directory, ca, url, name, password)
            finally:
                person = name.partition("@")[0]
                self._cluster.observe(Guessed(person, self.wrong[person]))

        return await self._call(answer, ldapsearch.BIND_LIMIT_S)

    async def _call(self, answer: Callable[[], Awaitable[T]], limit_s: float) -> T:
        """Send a request, which arrives even if its sender dies or stops waiting."""
        process = current()
        assert process is not None, "replicas ask providers"
        process.check()
        call = outside(self._there_and_back(answer), "provider")
        call.add_done_callback(never_mind)
        await asyncio.wait({call}, timeout=limit_s)
        process.check()
        if not call.done():
            raise ProviderFailed(f"it has not answered within {limit_s:g} s")
        return call.result()

    async def _there_and_back(self, answer: Callable[[], Awaitable[T]]) -> T:
        await self._travel()
        try:
            return await answer()
        finally:
            await self._travel()

    async def _travel(self) -> None:
        await asyncio.sleep(self._rng.uniform(*self.delay_s))
        if self.die_in is not None:
            self.die_in -= 1
            if self.die_in <= 0:
                self.die()
        if self.away:
            raise ProviderFailed(self.away)
