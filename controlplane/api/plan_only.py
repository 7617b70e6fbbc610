"""Decides which requests a plan-only API key may send: reads, dry runs and pure computations.

Everything else is refused, so a new route is closed to such keys until it has a dry run. A dry run
must have no effect outside etcd either: see ``services/pools/changes.py`` for one that would.
"""

from __future__ import annotations

from controlplane.api.route import BASE, Route
from controlplane.services.schemas.batches import BatchOrder
from controlplane.services.schemas.requests import DryRunQuery
from shared.errors import Forbidden

# These use POST only because they need a body.
COMPUTATIONS = frozenset(
    ("POST", f"{BASE}{path}")
    for path in (
        "/placement-plans",
        "/capacity/fit",
        "/placement-rules/actions/check",
        "/admission-rules/actions/check",
    )
)


def check_route(route: Route) -> None:
    """Raise Forbidden for a route on which every request changes something."""
    has_dry_run = issubclass(route.query, DryRunQuery) or route.body is BatchOrder
    if route.method != "GET" and not has_dry_run and not _is_computation(route):
        raise Forbidden(
            f"this API key is plan-only, and {route.method} {route.path} has no dry run: use a key "
            "that may write"
        )


def check_write(route: Route, query: object, body: object) -> None:
    """Raise Forbidden unless a request other than GET is a dry run or a computation."""
    options = body if isinstance(body, BatchOrder) else query
    is_dry_run = isinstance(options, BatchOrder | DryRunQuery) and options.dry_run
    if not is_dry_run and not _is_computation(route):
        raise Forbidden(
            "this API key is plan-only: ask for a dry run (--dry-run; dry_run in the API), or use "
            "a key that may write"
        )


def _is_computation(route: Route) -> bool:
    return (route.method, route.path) in COMPUTATIONS
