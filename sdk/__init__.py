"""Calls NovaCron's API from Python; ``Client.from_environment()`` is the place to start."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

from .errors import (
    ApiError,
    ClientError,
    InvalidArgument,
    OperationFailed,
    OutcomeUnknown,
    RateLimited,
    UnexpectedResponse,
    Unreachable,
    UnsupportedServer,
    Untrusted,
    WaitTimeout,
)

__all__ = [
    "ApiError",
    "Client",
    "ClientError",
    "InvalidArgument",
    "OperationFailed",
    "OutcomeUnknown",
    "RateLimited",
    "Resync",
    "UnexpectedResponse",
    "Unreachable",
    "UnsupportedServer",
    "Untrusted",
    "WaitTimeout",
]

# Loaded when they are first used: the command line needs only the transport, and starts faster.
_MODULES = {"Client": ".client", "Resync": ".watching"}

if TYPE_CHECKING:
    from .client import Client
    from .watching import Resync
else:

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(importlib.import_module(_MODULES[name], __name__), name)
