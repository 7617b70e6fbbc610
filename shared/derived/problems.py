"""Converts errors to problems (RFC 9457), and problems back to errors.

``docs/problems.md`` lists every code that a client may meet, in a response or in a record.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from shared.errors import FieldError, FieldErrors, NovacronError, Unavailable
from shared.model import Problem

TYPE_PREFIX = "urn:novacron:problem:"
# The most object names in one message.
NAMED_MAX = 10


def named(kind: str, names: Collection[str]) -> str:
    """Return the number of objects and the names of the first, for an error message.

    ``kind`` is a plural that ends with an s.
    """
    shown = sorted(names)[:NAMED_MAX]
    kind = kind.removesuffix("s") if len(names) == 1 else kind
    return f"{len(names)} {kind} ({', '.join(shown)}{', …' if len(names) > len(shown) else ''})"


def problem(
    code: str,
    detail: str,
    errors: tuple[FieldError, ...] = (),
    *,
    status: int = 409,
    retryable: bool = False,
) -> Problem:
    """Return a problem; its title is made of its code."""
    return Problem(
        type=TYPE_PREFIX + code,
        title=code.replace("_", " ").capitalize(),
        status=status,
        code=code,
        detail=detail,
        retryable=retryable,
        errors=errors,
    )


def problem_of(error: NovacronError, request_id: str = "") -> Problem:
    """Return a NovacronError as a problem, with all its field errors."""
    return Problem(
        type=TYPE_PREFIX + error.code,
        title=error.code.replace("_", " ").capitalize(),
        status=error.http_status,
        code=error.code,
        detail=error.summary if isinstance(error, FieldErrors) else str(error),
        request_id=request_id,
        retryable=error.retryable,
        errors=error.errors if isinstance(error, FieldErrors) else (),
    )


def error_of(received: Problem) -> NovacronError:
    """Return the error that a problem was made of, to pass on another process's error.

    A code that this release does not know becomes an error with the same meaning for a client:
    Unavailable if it may be tried again.
    """
    kind = _BY_CODE.get(received.code) or (Unavailable if received.retryable else NovacronError)
    # Some constructors build their text from other arguments, so they are bypassed: the problem has
    # the text.
    error = kind.__new__(kind)
    if isinstance(error, FieldErrors):
        errors = received.errors or (FieldError("", received.code, received.detail),)
        FieldErrors.__init__(error, received.detail, errors)
    else:
        Exception.__init__(error, received.detail)
    return error


def _kinds(kind: type[NovacronError]) -> Iterator[type[NovacronError]]:
    yield kind
    for below in kind.__subclasses__():
        yield from _kinds(below)


# Subclasses come later; one that inherits its parent's code does not replace the parent here.
_BY_CODE: dict[str, type[NovacronError]] = {}
for _kind in _kinds(NovacronError):
    _BY_CODE.setdefault(_kind.code, _kind)
