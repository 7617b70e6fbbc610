"""Renews the key that signs access tokens, and deletes what nobody can log in with any more."""

from __future__ import annotations

from controlplane.commands.identity.logins import ForgetLogins
from controlplane.commands.identity.signing_keys import RotateSigningKey, is_due
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.identity.signing import PRIVATE_BYTES, new_signing_key
from shared.records.identity import LoginLink, Preferences, Session, SigningKey
from shared.records.sign_on import Guesses, IdentityProvider, LogOut


class RotateSigningKeys:
    name = "keys of access tokens"
    # Until there is a first key, users cannot log in.
    period_s = 5.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        now = self._term.clock.now()
        known = [each.record for each in self._term.state.all_of(SigningKey)]
        may = self._term.encryptor is not None and has_level(self._term.state, HARDWARE_LEVEL)
        if self._term.encryptor is None or not may or not is_due(known, now):
            return
        private = self._term.rng.randbytes(PRIVATE_BYTES)
        key = new_signing_key(self._term.ids.new("signing-key"), private, self._term.encryptor, now)
        await self._term.applier.submit(RotateSigningKey(key=key))


class ForgetOldLogins:
    name = "expired sessions"
    period_s = 60.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        state = self._term.state
        kinds = (Session, LoginLink, Preferences, Guesses, LogOut, IdentityProvider)
        counts = [state.count(kind) for kind in kinds]
        more = any(counts) or any(key.record.owner for key in state.api_keys.values())
        while more:
            more = await self._term.applier.submit(ForgetLogins())
