"""Defines the messages between a replica and the child process of an account."""

from __future__ import annotations

from msgspec import Raw, Struct, msgpack

from shared.errors import CloudNotAsked, CloudRefused, CloudThrottled, CloudUnreachable
from shared.parts.cloud_instance import Account

LENGTH_BYTES = 4
ERRORS = {e.code: e for e in (CloudRefused, CloudNotAsked, CloudThrottled, CloudUnreachable)}


class Setup(Struct, frozen=True):
    """The first message. It carries the credentials, which arguments would show to other users."""

    account: Account
    origins: frozenset[tuple[str, int]]
    ca: str
    allow_http: bool


class Call(Struct, frozen=True):
    """A method of ``CloudApi``, with its arguments as an array."""

    method: str
    arguments: Raw
    limit_s: float


class Answer(Struct, frozen=True):
    """``value`` is the result, or the message of the error whose code is ``error``."""

    value: Raw
    error: str = ""


def raw(value: object) -> Raw:
    return Raw(msgpack.encode(value))


def framed(message: Setup | Call | Answer) -> bytes:
    data = msgpack.encode(message)
    return len(data).to_bytes(LENGTH_BYTES) + data
