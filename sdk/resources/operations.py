"""Defines the methods of ``client.operations``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Unpack

from ..calls import WriteOptions, segment
from ..views.operation import OperationView
from ..watching import OperationWaiting


class OperationsResource(OperationWaiting):
    def list(
        self,
        *,
        limit: int | None = None,
        state: Sequence[
            Literal["pending", "running", "succeeded", "failed", "cancelling", "cancelled"]
        ]
        | None = None,
        target: str | None = None,
        kind: Sequence[str] | None = None,
        parent: str | None = None,
    ) -> tuple[OperationView, ...]:
        """List operations, newest first.

        ``parent``: list only the operations that this one has started, as a drain does.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/operations``
        """
        return self._calls.collect(
            OperationView,
            "/api/v1/operations",
            {"state": state, "target": target, "kind": kind, "parent": parent},
            limit,
        )

    def get(self, operation: str, *, wait: int | None = None) -> OperationView:
        """Get an operation, optionally waiting for it to finish.

        ``wait``: the longest time in seconds to wait for the operation's end before answering.

        ``GET /api/v1/operations/{operation}``
        """
        return self._calls.send(
            "GET", f"/api/v1/operations/{segment(operation)}", {"wait": wait}, None, wait or 0
        ).decode(OperationView)

    def cancel(self, operation: str, **options: Unpack[WriteOptions]) -> OperationView:
        """Cancel a running migration, drain or rebalancing.

        ``POST /api/v1/operations/{operation}/actions/cancel``
        """
        return self._calls.send(
            "POST", f"/api/v1/operations/{segment(operation)}/actions/cancel", None, {}, **options
        ).decode(OperationView)
