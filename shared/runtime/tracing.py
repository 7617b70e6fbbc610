"""Ties log lines to the request that caused them: a trace, an operation, a VM.

All that follows from one command of a user has one trace id, as in W3C Trace Context. It is bound
where work changes hands: at a request, a saga, a message to an agent. From there on
``shared.runtime.log`` adds the bound fields to each log line; tasks inherit them, threads get a
copy.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from types import MappingProxyType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shared.model import Operation

# The header of W3C Trace Context, in requests and answers.
TRACEPARENT = b"traceparent"
# Metadata of calls between replicas, with the trace id alone.
TRACE_METADATA = "novacron-trace"

_NOTHING: Mapping[str, str] = MappingProxyType({})
_fields: ContextVar[Mapping[str, str]] = ContextVar("log_fields", default=_NOTHING)

_HEADER = re.compile(r"([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?")
_ID_DIGITS = 32
_PARENT_DIGITS = 16


def log_fields() -> Mapping[str, str]:
    """Return the fields that are bound here; nobody changes this mapping."""
    return _fields.get()


def trace() -> str:
    """Return the trace id of the present work; empty if nothing has one."""
    return _fields.get().get("trace", "")


def bind(**fields: str) -> None:
    """Add fields to each log line of the present task from now on; empty ones are left out."""
    _add(fields)


def bound(**fields: str) -> AbstractContextManager[None]:
    """Add fields to each log line of a block, and of what it starts; empty ones are left out."""
    return _Bound(fields)


def bind_request(trace_id: str, request_id: str) -> Mapping[str, str]:
    """Bind an API request's fields, faster than ``bound``; return the argument for ``restore``."""
    before = _fields.get()
    _fields.set({**before, "trace": trace_id, "request_id": request_id})
    return before


def restore(fields: Mapping[str, str]) -> None:
    """Replace the bound fields."""
    _fields.set(fields)


class _Bound:
    """The agent enters one for each VM, and a class is faster than ``contextmanager``."""

    __slots__ = ("_added", "_before")

    def __init__(self, added: dict[str, str]) -> None:
        self._added = added

    def __enter__(self) -> None:
        self._before = _fields.get()
        _add(self._added)

    def __exit__(self, *_: object) -> None:
        # Not by a token: a generator may end in another context than it began in.
        _fields.set(self._before)


def _add(added: dict[str, str]) -> None:
    if not all(added.values()):
        added = {name: value for name, value in added.items() if value}
    _fields.set({**_fields.get(), **added})


def fields_of(operation: Operation | None) -> dict[str, str]:
    """Return the log fields of an operation: its trace, itself, and the VM that it changes."""
    if operation is None:
        return {}
    return {"trace": operation.trace, **fields_about(operation.id, operation.target)}


def fields_about(operation_id: str, target: str) -> dict[str, str]:
    """Return the log fields of an operation by its id and its target's."""
    fields = {"operation": operation_id}
    if target.startswith("vm-"):
        fields["vm"] = target
    return fields


def derived_trace(cause: str) -> str:
    """Return the trace id of work that came without one, from the id of what began it."""
    return hashlib.sha256(cause.encode()).hexdigest()[:_ID_DIGITS]


def traceparent(headers: Sequence[tuple[bytes, bytes]], request_id: str) -> str:
    """Return a request's ``traceparent`` as it is answered: the client's, or else a new one.

    As the standard demands, one that is not valid counts as none, and so do several.
    """
    sent = [value for name, value in headers if name == TRACEPARENT] if headers else []
    if len(sent) == 1 and (known := _valid(sent[0].decode("latin-1"))):
        return known
    # Python's own BLAKE2 starts faster than OpenSSL's SHA-256.
    digest = hashlib.blake2s(request_id.encode()).hexdigest()
    return f"00-{digest[:_ID_DIGITS]}-{digest[-_PARENT_DIGITS:]}-00"


def trace_in(header: str) -> str:
    """Return the trace id in what ``traceparent`` has returned."""
    return header[3 : 3 + _ID_DIGITS]


def _valid(header: str) -> str:
    """Return a ``traceparent`` in version 00; empty if it is not valid."""
    match = _HEADER.fullmatch(header.strip(" \t"))
    if match is None:
        return ""
    version, trace_id, parent, flags, more = match.groups()
    # Later versions may have more fields, but begin in the same way.
    if version == "ff" or (version == "00" and more is not None):
        return ""
    if not trace_id.strip("0") or not parent.strip("0"):
        return ""
    # Version 00 knows one flag: the client records the trace.
    return f"00-{trace_id}-{parent}-0{int(flags, 16) & 1}"
