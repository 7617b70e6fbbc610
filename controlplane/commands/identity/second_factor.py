"""Records a user's second factor, and lets each of its codes work once."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.identity.held_roles import check_not_copy
from controlplane.commands.transaction import Author, Transaction
from shared.errors import (
    SecondFactorNeeded,
    StateConflict,
    TooManyAttempts,
    Unauthenticated,
)
from shared.records.identity import Totp, User
from shared.runtime.retry import backoff_delay

# Wrong codes in a row before the factor is locked; each further one doubles the time.
WRONG_CODES_MAX = 5
FIRST_LOCK = timedelta(minutes=1)
LONGEST_LOCK = timedelta(hours=1)


class Proof(Struct, frozen=True, kw_only=True):
    """What a right code was: a one-time password by its time step, or a recovery code's digest."""

    step: int = 0
    recovery: str = ""


class BeginSecondFactor(Struct, frozen=True, kw_only=True, tag="begin_second_factor"):
    """Stores a new secret that is not confirmed; returns the user's id. Raises StateConflict."""

    user_id: str
    totp: Totp
    by: Author

    def decide(self, transaction: Transaction) -> str:
        user = transaction.resource(User, self.user_id)
        check_not_copy(user)
        if user.second_factor is not None:
            raise StateConflict(
                f"{user.name} already has two-factor authentication: disable it before setting it "
                "up again"
            )
        transaction.put(replace(user, totp=self.totp))
        return user.id


class ConfirmSecondFactor(Struct, frozen=True, kw_only=True, tag="confirm_second_factor"):
    """Asks for the second factor from now on; returns the user's id. Raises StateConflict.

    ``secret`` is the one whose code was right.
    """

    user_id: str
    secret: bytes
    step: int
    recovery: tuple[str, ...]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        user = transaction.resource(User, self.user_id)
        if user.totp is None or user.totp.confirmed or user.totp.secret != self.secret:
            raise StateConflict("another request has changed the two-factor setup: start again")
        totp = replace(user.totp, confirmed=True, last_step=self.step, recovery=self.recovery)
        return _changed(transaction, user, totp, "begin", "begun", self.by)


class EndSecondFactor(Struct, frozen=True, kw_only=True, tag="end_second_factor"):
    """Lets a user log in with the password alone; returns the user's id. Raises NotFound."""

    user_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        user = transaction.resource(User, self.user_id)
        check_not_copy(user)
        if user.totp is None:
            return user.id
        return _changed(transaction, user, None, "end", "ended", self.by)


class NoteWrongCode(Struct, frozen=True, kw_only=True, tag="note_wrong_code"):
    """Counts a wrong code; too many in a row lock the factor. Returns the user's id."""

    user_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        user = transaction.resource(User, self.user_id)
        totp = user.second_factor
        if totp is None:
            return user.id
        failures = totp.failures + 1
        over = failures - WRONG_CODES_MAX
        locked_until = totp.locked_until
        if over >= 0:
            lock = backoff_delay(over + 1, FIRST_LOCK, LONGEST_LOCK)
            locked_until = transaction.now + lock
            transaction.audit("user.lock_second_factor", user.id, self.by)
        transaction.put(
            replace(user, totp=replace(totp, failures=failures, locked_until=locked_until))
        )
        return user.id


def with_code_used(transaction: Transaction, user: User, proof: Proof | None) -> User:
    """Return a user whose code can no longer be used; unchanged without a second factor.

    Raises SecondFactorNeeded without a code, Unauthenticated for a used one, TooManyAttempts.
    """
    totp = user.second_factor
    if totp is None:
        return user
    if proof is None:
        raise SecondFactorNeeded("a one-time password from your authenticator app is also required")
    check_unlocked(totp, transaction.now)
    if proof.recovery:
        if proof.recovery not in totp.recovery:
            raise Unauthenticated("the recovery code was already used: use another one")
        left = tuple(each for each in totp.recovery if each != proof.recovery)
        return replace(user, totp=replace(totp, recovery=left, failures=0, locked_until=None))
    if proof.step <= totp.last_step:
        raise Unauthenticated(
            "the one-time password was already used: wait for the next one (up to 30 seconds)"
        )
    return replace(user, totp=replace(totp, last_step=proof.step, failures=0, locked_until=None))


def check_unlocked(totp: Totp, now: datetime) -> None:
    """Raise TooManyAttempts while wrong codes lock a second factor."""
    if totp.locked_until is not None and totp.locked_until > now:
        left_s = (totp.locked_until - now).total_seconds()
        raise TooManyAttempts(
            f"too many wrong one-time passwords: try again in {left_s:.0f} s", left_s
        )


def _changed(
    transaction: Transaction, user: User, totp: Totp | None, verb: str, past: str, by: Author
) -> str:
    transaction.put(replace(user, totp=totp, updated_at=transaction.now))
    transaction.audit(f"user.{verb}_second_factor", user.id, by)
    transaction.event(f"user.second_factor_{past}", user.id, by, name=user.name)
    return user.id
