"""Lists the routes that can be asked of all cells at once, with ``X-Novacron-Cell: *``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from controlplane.api.answer import Response
from controlplane.api.other_cells import ForeignRequest

# Authorizes the request, and returns its response, or None after sending it.
Handler = Callable[[ForeignRequest], Awaitable[Response | None]]

# By method and the path's template. This module is imported with the first request for other cells.
HANDLERS: dict[tuple[str, str], Handler] = {}
