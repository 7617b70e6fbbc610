"""Defines the methods of ``client.join_tokens``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.node import JoinTokenView, NewJoinTokenView
from ..views.plan import PlanView


class JoinTokensResource(Resource):
    def create(
        self,
        *,
        nodes: Sequence[str] | UnsetType = UNSET,
        vault: str | UnsetType | None = UNSET,
        needs_approval: bool | UnsetType = UNSET,
        lifetime_s: float | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NewJoinTokenView:
        """Create a single-use join token for a node.

        A token with which one machine can join. ``nodes``: the names or patterns of nodes that
        may use it; by default any node. ``vault``: the token is for the vault of this name
        instead.

        ``POST /api/v1/join-tokens``
        """
        return self._calls.send(
            "POST",
            "/api/v1/join-tokens",
            None,
            {
                "nodes": nodes,
                "vault": vault,
                "needs_approval": needs_approval,
                "lifetime_s": lifetime_s,
            },
            **options,
        ).decode(NewJoinTokenView)

    def plan_create(
        self,
        *,
        nodes: Sequence[str] | UnsetType = UNSET,
        vault: str | UnsetType | None = UNSET,
        needs_approval: bool | UnsetType = UNSET,
        lifetime_s: float | UnsetType = UNSET,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A token with which one machine can join. ``nodes``: the names or patterns of nodes that
        may use it; by default any node. ``vault``: the token is for the vault of this name
        instead.

        ``POST /api/v1/join-tokens``
        """
        return self._calls.send(
            "POST",
            "/api/v1/join-tokens",
            {"dry_run": True},
            {
                "nodes": nodes,
                "vault": vault,
                "needs_approval": needs_approval,
                "lifetime_s": lifetime_s,
            },
        ).decode(PlanView)

    def list(self, *, limit: int | None = None) -> tuple[JoinTokenView, ...]:
        """List join tokens.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/join-tokens``
        """
        return self._calls.collect(JoinTokenView, "/api/v1/join-tokens", {}, limit)

    def delete(self, token: str, **options: Unpack[WriteOptions]) -> JoinTokenView:
        """Withdraw a join token.

        ``DELETE /api/v1/join-tokens/{token}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/join-tokens/{segment(token)}", **options
        ).decode(JoinTokenView)
