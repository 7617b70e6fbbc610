"""Polls the key servers for the keys that they wrap, and destroys keys that are due."""

from __future__ import annotations

import asyncio
import logging
import math

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.disk_keys import is_confirmed
from controlplane.features.encryption import transit
from controlplane.features.encryption.commands.keys import DestroyKey, NoteServerStatus
from controlplane.features.encryption.port import KeyServerRefused, KeyServers
from controlplane.features.encryption.services.keys import access_of
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import NovacronError, StateConflict
from shared.records.encryption.tenant_keys import ServerState, ServerStatus, TenantKey

log = logging.getLogger(__name__)

# A revocation takes effect within this time.
POLL_S = 60.0
# While a server fails, VMs may be waiting for it.
RETRY_S = 15.0
CACHE_S = 600.0
RENEWAL_S = 600.0
POLLS_AT_ONCE_MAX = 32


class _Polled(Struct, kw_only=True):
    """The times are on the loop's clock. ``expiry`` is set while the passphrase is cached."""

    version: int = 0
    next_s: float = -math.inf
    renewed_s: float = -math.inf
    expiry: asyncio.TimerHandle | None = None


class PollKeyServers:
    name = "key servers"
    period_s = 5.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._polled: dict[str, _Polled] = {}
        self._slots = asyncio.Semaphore(POLLS_AT_ONCE_MAX)

    async def reconcile(self) -> None:
        keys = {
            s.record.id: s.record for s in self._term.state.all_of(TenantKey) if s.record.server
        }
        for key_id in self._polled.keys() - keys.keys():
            self._drop(key_id)
            del self._polled[key_id]
        now_s, due = asyncio.get_running_loop().time(), []
        for key in keys.values():
            polled = self._polled.setdefault(key.id, _Polled())
            if polled.version != key.version or polled.next_s <= now_s:
                due.append(self._poll(key, polled))
        for result in await asyncio.gather(*due, return_exceptions=True):
            if result is not None:
                raise result

    async def _poll(self, key: TenantKey, polled: _Polled) -> None:
        async with self._slots:
            status = await self._ask(key, polled)
        wait_s = POLL_S if status.state is ServerState.OK else RETRY_S
        polled.version, polled.next_s = key.version, asyncio.get_running_loop().time() + wait_s
        # The reason for one state may differ with each answer.
        if replace(status, reason=key.status.reason, since=key.status.since) != key.status:
            note = NoteServerStatus(key_id=key.id, version=key.version, status=status)
            await self._term.applier.submit(note)

    async def _ask(self, key: TenantKey, polled: _Polled) -> ServerStatus:
        assert key.server is not None, "only wrapped keys are polled"
        loop, servers = asyncio.get_running_loop(), self._term.ports[KeyServers]
        try:
            access = access_of(self._term.encryptor, key)
            text = await transit.unwrap(servers, access, key.server.ciphertext, key.fingerprint)
        except KeyServerRefused as error:
            self._drop(key.id)
            return ServerStatus(state=ServerState.REFUSED, reason=str(error), is_cached=False)
        except NovacronError as error:
            if key.status.state is ServerState.REFUSED:
                return key.status  # Only the server can take its refusal back.
            is_cached = polled.expiry is not None
            return ServerStatus(
                state=ServerState.UNREACHABLE, reason=str(error), is_cached=is_cached
            )
        if polled.expiry is not None:
            polled.expiry.cancel()
        polled.expiry = loop.call_later(CACHE_S, self._drop, key.id)
        self._term.sessions.keys.cache(key.id, text)
        if loop.time() >= polled.renewed_s + RENEWAL_S:
            polled.renewed_s = loop.time()
            await transit.renew_token(servers, access)
        return ServerStatus()

    def _drop(self, key_id: str) -> None:
        polled = self._polled[key_id]
        if polled.expiry is not None:
            polled.expiry.cancel()
        polled.expiry, polled.next_s = None, -math.inf
        self._term.sessions.keys.cache(key_id, "")

    def close(self) -> None:
        """Drop all passphrases: only a leader has them."""
        for key_id in self._polled:
            self._drop(key_id)


class DestroyDueKeys:
    name = "key destruction"
    period_s = 60.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        state, now = self._term.state, self._term.clock.now()
        for key in [stored.record for stored in state.all_of(TenantKey)]:
            is_due = key.destruction is not None and key.destruction.at <= now
            if is_due and key.destroyed_at is None and is_confirmed(state.cluster(), key):
                try:
                    await self._term.applier.submit(DestroyKey(key_id=key.id))
                except StateConflict as conflict:
                    log.debug("%s", conflict)  # It is a finding.
