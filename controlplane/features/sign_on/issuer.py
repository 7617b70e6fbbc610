"""Reads and keeps what an issuer publishes: its endpoints and its keys."""

from __future__ import annotations

import asyncio
import math
from http import HTTPStatus
from typing import TypeVar

import jwt
import msgspec
from msgspec import Struct
from msgspec.structs import asdict

from controlplane.features.sign_on.breaker import Breaker
from controlplane.features.sign_on.id_tokens import (
    Claims,
    UnknownKey,
    printable,
    read_keys,
    verified,
)
from controlplane.features.sign_on.port import HttpCall, HttpReply, ProviderTransport
from controlplane.features.sign_on.urls import LOOPBACK, parse_url
from shared.errors import ProviderFailed
from shared.records.sign_on import IdentityProvider
from shared.runtime.clock import Clock

T = TypeVar("T")

DISCOVERY = "/.well-known/openid-configuration"
# A key that the provider has withdrawn counts no longer than this.
CACHE_TTL_S = 3600.0
# Strangers can send tokens of unknown keys.
NEW_KEYS_PERIOD_S = 60.0


class Endpoints(Struct, frozen=True):
    """Of the discovery document. Issuers for programs have only the first two.

    Only Entra ID names an ``entra_cloud``.
    """

    issuer: str
    jwks_uri: str
    authorization_endpoint: str | None = None
    token_endpoint: str | None = None
    userinfo_endpoint: str | None = None
    device_authorization_endpoint: str | None = None
    end_session_endpoint: str | None = None
    token_endpoint_auth_methods_supported: tuple[str, ...] | None = None
    authorization_response_iss_parameter_supported: bool | None = None
    entra_cloud: str | None = msgspec.field(default=None, name="cloud_instance_name")


class Issuer:
    """All methods raise ProviderFailed."""

    def __init__(
        self,
        provider: IdentityProvider,
        transport: ProviderTransport,
        breaker: Breaker,
        clock: Clock,
    ) -> None:
        self._provider = provider
        self._transport = transport
        self._breaker = breaker
        self._clock = clock
        self._endpoints: Endpoints | None = None
        self._keys = read_keys(provider.keys) if provider.keys else ()
        self._endpoints_at_s = self._keys_at_s = self._missed_at_s = -math.inf
        self._reading: asyncio.Task[Endpoints] | None = None
        self._renewing = asyncio.Lock()

    async def endpoints(self, newer_than_s: float = CACHE_TTL_S) -> Endpoints:
        """Return the endpoints; all who ask at one time share one request."""
        if self._endpoints is not None and self._age_s(self._endpoints_at_s) < newer_than_s:
            return self._endpoints
        if self._reading is None or self._reading.done():
            self._reading = asyncio.create_task(self._read_endpoints())
            # Its error is that of whoever still waits.
            self._reading.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(self._reading)

    async def keys(self, newer_than_s: float = CACHE_TTL_S) -> tuple[jwt.PyJWK, ...]:
        if self._provider.keys or self._age_s(self._keys_at_s) < newer_than_s:
            return self._keys
        url = (await self.endpoints()).jwks_uri
        with self._breaker.step("keys"):
            try:
                self._keys = read_keys(await self._get(url))
            except ValueError as error:
                raise ProviderFailed(f"{url} {error}") from error
        self._keys_at_s = self._clock.boottime_s()
        return self._keys

    async def claims(self, token: str, audience: str) -> Claims:
        """Return the claims of a token of this issuer; the caller checks its time.

        Raises BadToken, too.
        """
        issuer = self._provider.issuer
        try:
            return verified(token, await self.keys(), issuer, audience)
        except UnknownKey:
            async with self._renewing:
                if self._age_s(self._missed_at_s) >= NEW_KEYS_PERIOD_S:
                    self._missed_at_s = self._clock.boottime_s()
                    await self.keys(newer_than_s=0)
        return verified(token, self._keys, issuer, audience)

    async def _read_endpoints(self) -> Endpoints:
        issuer = self._provider.issuer
        url = issuer.rstrip("/") + DISCOVERY
        with self._breaker.step("discovery"):
            found = decoded(await self._get(url), Endpoints, url)
            if found.issuer != issuer:
                raise ProviderFailed(
                    f"it reports the issuer {printable(found.issuer)}, not {issuer}: if that is "
                    f"correct, run novacron identity-provider set {self._provider.name} --issuer "
                    "URL"
                )
            if not self._provider.client_id:
                # Kubernetes names endpoints that are no URLs; programs need none of them.
                found = Endpoints(found.issuer, found.jwks_uri)
            _check_urls(found)
        self._endpoints, self._endpoints_at_s = found, self._clock.boottime_s()
        return found

    async def _get(self, url: str) -> bytes:
        reply = await self._transport.fetch(HttpCall(url, self._provider.ca))
        if reply.status != HTTPStatus.OK:
            raise unexpected(reply, url)
        return reply.body

    def _age_s(self, at_s: float) -> float:
        return self._clock.boottime_s() - at_s


def decoded(body: bytes, kind: type[T], url: str) -> T:
    """Return what a provider has answered. Raises ProviderFailed."""
    try:
        return msgspec.json.decode(body, type=kind, strict=False)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise ProviderFailed(
            f"{url} sent an invalid OpenID Connect response: {printable(error)}"
        ) from error


def unexpected(reply: HttpReply, url: str) -> ProviderFailed:
    """Return the failure of an answer with another status than it should have."""
    is_away = reply.status >= HTTPStatus.INTERNAL_SERVER_ERROR
    advice = "try again later" if is_away else "check the issuer and any proxy in front of it"
    return ProviderFailed(f"{url} responded with status {reply.status}: {advice}")


def _check_urls(found: Endpoints) -> None:
    """Raise ProviderFailed for an endpoint to which neither a secret nor a browser may be sent."""
    is_near = parse_url(found.issuer).host in LOOPBACK
    for name, url in asdict(found).items():
        if name.endswith(("_endpoint", "_uri")) and url is not None:
            try:
                host = parse_url(url).host
            except ValueError as error:
                raise ProviderFailed(f"its {name} {printable(url)} {error}") from error
            if host in LOOPBACK and not is_near:
                raise ProviderFailed(
                    f"its {name} is {url}: configure the provider's public address"
                )
