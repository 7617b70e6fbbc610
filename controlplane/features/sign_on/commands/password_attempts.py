"""Counts the passwords that go to a directory, so that none of its accounts gets locked by them.

Each is counted before it is sent, and the next one waits for its answer. So the directory never
sees more wrong ones in a row than are counted here, whichever replica sends them or dies.
"""

from __future__ import annotations

import math
from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.identity.logins import sign_on_settings
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from shared.errors import NotFound, TooManyAttempts
from shared.parts.cluster.settings import SignOnSettings
from shared.records.sign_on import Guesses

# Of names without an account. None is dropped early: that would allow more guesses for it.
STRANGERS_MAX = 5000
# Longer than a replica waits for a directory.
ANSWER_WITHIN = timedelta(seconds=30)


class Guess(Struct, frozen=True, kw_only=True):
    """A password for one person; ``is_at_home``: from where they have logged in before.

    ``name`` is a digest of the name that it comes with. ``may_have_alias``: the account may have
    a second name, whose guesses count apart. Those of an Active Directory have two, such as ada and
    a.lovelace@example.com, and only a login shows that they belong together.
    """

    id: str
    name: str
    is_known: bool
    may_have_alias: bool
    is_at_home: bool

    def counted(self, known: Guesses | None, settings: SignOnSettings, now: datetime) -> Guesses:
        """Return the record with this guess. Raises TooManyAttempts if it must not be sent."""
        if known is None or known.expires_at <= now:
            known = Guesses(id=self.id, count=0, expires_at=now)
        if known.waits_until is not None and known.waits_until > now:
            raise TooManyAttempts("another login with this name is in progress: retry soon", 1)
        allowed = settings.wrong_passwords
        if self.may_have_alias:
            # Both names together get what a known person gets with the spare try.
            allowed = (allowed + 1) // 2
        is_spare = known.count >= allowed
        if is_spare and (known.spare_used or not self.is_at_home):
            left_s = (known.expires_at - now).total_seconds()
            raise TooManyAttempts(
                "too many wrong passwords in a row: to avoid an account lockout in the directory, "
                f"retry in {math.ceil(left_s / 60)} min, or ask an administrator (novacron "
                "identity-provider unlock)",
                left_s,
            )
        return replace(
            known,
            count=known.count + 1,
            names=(*known.names, self.name),
            spare_used=is_spare,
            waits_until=now + ANSWER_WITHIN,
            # The directory counts its time from the moment that the password arrives.
            expires_at=now + ANSWER_WITHIN + timedelta(minutes=settings.pause_minutes),
        )


class CountGuess(Struct, frozen=True, kw_only=True, tag="count_guess"):
    """Returns the guess's mark, once it may be sent. Raises TooManyAttempts."""

    guess: Guess

    def decide(self, transaction: Transaction) -> str:
        known = transaction.find(Guesses, self.guess.id)
        is_new_stranger = known is None and not self.guess.is_known
        if is_new_stranger and transaction.count(Guesses) >= STRANGERS_MAX:
            raise TooManyAttempts(
                "password guessing was detected for thousands of names: first-time users must "
                "retry later"
            )
        counted = self.guess.counted(known, sign_on_settings(transaction), transaction.now)
        transaction.put(counted)
        return _mark(counted)


class SettleGuess(Struct, frozen=True, kw_only=True, tag="settle_guess"):
    """Records the directory's answer, unless a later guess has been counted; returns nothing.

    After a right password, ``proven`` has the digests of its person's names. Only their guesses are
    forgotten: ada@example.com and ada@example.org count together, and may be two people.
    ``is_void``: the directory has refused the account without counting a wrong password, so only
    this guess is forgotten. A leader of release 0.6 ignores that, and counts it.
    """

    id: str
    mark: str
    proven: tuple[str, ...] = ()
    is_void: bool = False

    def decide(self, transaction: Transaction) -> str:
        known = transaction.find(Guesses, self.id)
        if known is None or known.waits_until is None or _mark(known) != self.mark:
            return ""
        counted = known.names[:-1] if self.is_void else known.names
        left = tuple(each for each in counted if each not in self.proven)
        if not left:
            transaction.delete(Guesses, known.id)
            return ""
        pause = known.expires_at - known.waits_until
        transaction.put(
            Guesses(
                id=known.id,
                count=len(left),
                names=left,
                spare_used=known.spare_used and not self.proven,
                expires_at=min(transaction.now, known.waits_until) + pause,
            )
        )
        return ""


class ResetGuesses(Struct, frozen=True, kw_only=True, tag="reset_guesses"):
    """Forgets a person's wrong passwords, which ends their pause; returns the provider's id.

    Raises NotFound if none are counted, UpgradeUnfinished.
    """

    id: str
    provider_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "unlocking a login after wrong passwords")
        known = transaction.find(Guesses, self.id)
        if known is None or known.expires_at <= transaction.now:
            raise NotFound(
                "no failed logins are recorded for this name: enter it exactly as the user does"
            )
        transaction.delete(Guesses, known.id)
        transaction.audit("identity_provider.unlock", self.provider_id, self.by)
        return self.provider_id


def _mark(guesses: Guesses) -> str:
    return f"{guesses.count} {guesses.expires_at.timestamp():.3f}"
