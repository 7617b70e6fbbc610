"""Defines the interface by which a replica reaches identity providers."""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from shared.errors import ProviderFailed, SignOnRefused
from shared.records.sign_on import Directory, Person


class HttpCall(Struct, frozen=True):
    """A GET, or the POST of a ``form``. ``ca`` is trusted instead of the system's CAs."""

    url: str
    ca: str = ""
    form: dict[str, str] | None = None
    authorization: str = ""

    def __repr__(self) -> str:
        return f"HttpCall({self.url!r}, …)"  # secrets stay out of logs


class HttpReply(Struct, frozen=True):
    status: int
    body: bytes


class PartialFailure(ProviderFailed):
    """A failure that need not affect other people, so the provider is not paused for it."""


class FailedAfterBind(PartialFailure):
    """A directory has accepted the password, and a search has failed afterwards."""


class RefusedAfterBind(SignOnRefused):
    """A directory has accepted the password, and the person cannot log in all the same."""


class AccountUnusable(SignOnRefused):
    """A directory refuses an account, such as an expired one, and counts no wrong password."""


class ProviderTransport(Protocol):
    """Each call ends within seconds. All raise ProviderFailed, whose text says what to do."""

    async def fetch(self, call: HttpCall) -> HttpReply:
        """Return an answer of any status; redirects are not followed."""
        ...

    async def reach(self, directory: Directory, ca: str) -> str:
        """Return the URL of the first server that answers. No password is sent."""
        ...

    async def bind(
        self, directory: Directory, ca: str, url: str, name: str, password: str
    ) -> Person:
        """Return whose password it is, with all their groups, as one server says.

        ``name`` is one that ``directory_names.plain_name`` has returned. A wrong password is sent
        once. Raises WrongPassword; SignOnRefused for an account that is disabled, expired or
        locked. The subclasses above say that the password was not a wrong one.
        """
        ...


class NoTransport:
    """Implements ``ProviderTransport`` for a simulated replica, which reaches nothing."""

    async def fetch(self, call: HttpCall) -> HttpReply:
        raise ProviderFailed("a simulated cluster cannot connect to a provider")

    async def reach(self, directory: Directory, ca: str) -> str:
        raise ProviderFailed("a simulated cluster cannot connect to a directory")

    async def bind(
        self, directory: Directory, ca: str, url: str, name: str, password: str
    ) -> Person:
        raise ProviderFailed("a simulated cluster cannot connect to a directory")
