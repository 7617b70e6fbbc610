"""Hashes passwords and checks them, a bounded number at a time, and limits attempts to guess them.

A hash takes 40 ms of a core and 19 MiB, so it runs in threads of its own. Attempts beyond the
limits are refused before any hashing.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address, IPv6Network, ip_address
from typing import TypeVar

from argon2 import PasswordHasher
from argon2.exceptions import InvalidHashError, VerificationError

from shared.errors import FieldError, TooManyAttempts, ValidationFailed
from shared.records.identity import User
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload

# Argon2id as OWASP recommends it, in KiB.
MEMORY_KIB = 19 * 1024
PASSES = 2
PASSWORD_BYTES_MAX = 128
# As NIST SP 800-63B asks; more is up to people, and a second factor helps more.
PASSWORD_LENGTH_MIN = 8
# The last queued hash waits for 0.8 s. Each hash needs 19 MiB only while it runs.
HASHES_MAX = 20
# Attempts at once, and the time after which one more is allowed. A right password gives its
# attempts back.
PER_ACCOUNT, ACCOUNT_PERIOD_S = 10, 30.0
# Many people may share an address.
PER_ADDRESS, ADDRESS_PERIOD_S = 30, 2.0
# How often a terminal asks whether its person has signed on.
POLLS, POLL_PERIOD_S = 3, 1.0
# A network gives each of its machines addresses of one /64 at will.
IPV6_PREFIX = 64
# Accounts and addresses that are remembered at a time.
COUNTERS_MAX = 20_000
_ZEROS_16, _ZEROS_32 = "A" * 22, "A" * 43
# Belongs to no password: checked for unknown users, so that these take as long as known ones.
NO_PASSWORD = f"$argon2id$v=19$m={MEMORY_KIB},t={PASSES},p=1${_ZEROS_16}${_ZEROS_32}"

T = TypeVar("T")


class Passwords:
    """One replica's hashes and attempts; ``offload`` runs a hash, in production in threads."""

    def __init__(self, offload: Offload, clock: Clock) -> None:
        self._offload = offload
        self._hasher = PasswordHasher(time_cost=PASSES, memory_cost=MEMORY_KIB, parallelism=1)
        self._hashes = 0
        self._accounts = Attempts(clock, PER_ACCOUNT, ACCOUNT_PERIOD_S)
        self._addresses = Attempts(clock, PER_ADDRESS, ADDRESS_PERIOD_S)
        self._proven: dict[tuple[str, str], None] = {}
        self.polls = Attempts(clock, POLLS, POLL_PERIOD_S)

    def count_attempt(self, address: str) -> None:
        """Count something that a stranger makes an identity provider do. Raises TooManyAttempts."""
        self._addresses.take(network_of(address))

    @contextmanager
    def attempt(self, address: str, *, is_known: bool = False) -> Iterator[None]:
        """Count a login that others check, if it fails. Raises TooManyAttempts.

        ``is_known``: its person has logged in there, and others' guesses keep them not out.
        """
        if not is_known:
            self.count_attempt(address)
        yield
        if not is_known:
            self._addresses.give_back(network_of(address))

    async def hashed(self, password: str, pointer: str = "/password") -> str:
        """Return the hash of a new password; ``pointer`` is its field in the request.

        Raises ValidationFailed for a short or too long one, TooManyAttempts.
        """
        if len(password) < PASSWORD_LENGTH_MIN or _is_too_long(password):
            message = (
                f"must have at least {PASSWORD_LENGTH_MIN} characters, and at most "
                f"{PASSWORD_BYTES_MAX} bytes"
            )
            raise ValidationFailed((FieldError(pointer, "bad_length", message),))
        return await self._serialized(lambda: self._hasher.hash(password))

    async def check(self, user: User | None, name: str, address: str, password: str) -> bool:
        """Return whether a password is that of a user; ``name`` is the one that the client gave.

        An unknown user (None) takes as long as a known one. Raises TooManyAttempts.
        """
        account, place = name if user is None else user.id, network_of(address)
        is_proven = (account, place) in self._proven
        if is_proven:
            # Others' wrong guesses, there or elsewhere, keep no user out where they have logged in.
            account = f"{account} {place}"
        else:
            self._addresses.take(place)
        self._accounts.take(account)
        if _is_too_long(password):
            return False
        stored = (user.password if user is not None else "") or NO_PASSWORD
        if not await self._serialized(lambda: self._matches(stored, password)) or user is None:
            return False
        self._accounts.give_back(account)
        if not is_proven:
            self._addresses.give_back(place)
        if len(self._proven) >= COUNTERS_MAX:
            self._proven.clear()
        self._proven[user.id, place] = None
        return True

    def _matches(self, stored: str, password: str) -> bool:
        try:
            return self._hasher.verify(stored, password)
        except (VerificationError, InvalidHashError):
            return False

    async def _serialized(self, work: Callable[[], T]) -> T:
        if self._hashes >= HASHES_MAX:
            raise TooManyAttempts("too many logins are in progress: try again in a moment", 1)
        self._hashes += 1
        try:
            return await self._offload(work)
        finally:
            self._hashes -= 1


class Attempts:
    """Allows each name ``most`` attempts at once, and one more after every ``period_s``."""

    def __init__(self, clock: Clock, most: int, period_s: float) -> None:
        self._clock = clock
        self._most = most
        self._period_s = period_s
        # The moment at which a name has all its attempts again.
        self._whole_at: dict[str, float] = {}

    def take(self, name: str) -> None:
        """Count an attempt. Raises TooManyAttempts, which counts nothing."""
        now = self._clock.boottime_s()
        whole_at = max(now, self._whole_at.get(name, now)) + self._period_s
        over_s = whole_at - now - self._most * self._period_s
        if over_s > 0:
            raise TooManyAttempts(
                f"too many login attempts: try again in {math.ceil(over_s)} s", over_s
            )
        if len(self._whole_at) >= COUNTERS_MAX:
            self._forget(now)
        self._whole_at[name] = whole_at

    def give_back(self, name: str) -> None:
        """Take back one attempt."""
        if name in self._whole_at:
            self._whole_at[name] -= self._period_s

    def _forget(self, now: float) -> None:
        """Drop the names that have all their attempts, or else those that have the most."""
        retained = sorted(
            ((at, name) for name, at in self._whole_at.items() if at > now), reverse=True
        )
        self._whole_at = {name: at for at, name in retained[: COUNTERS_MAX // 2]}


def _is_too_long(password: str) -> bool:
    return len(password.encode("utf-8", "surrogatepass")) > PASSWORD_BYTES_MAX


def network_of(address: str) -> str:
    """Return what an address counts as: an IPv6 address stands for its whole network."""
    try:
        found = ip_address(address)
    except ValueError:
        return address
    if isinstance(found, IPv4Address) or found.ipv4_mapped is not None:
        return str(getattr(found, "ipv4_mapped", found))
    return str(IPv6Network((int(found), IPV6_PREFIX), strict=False))
