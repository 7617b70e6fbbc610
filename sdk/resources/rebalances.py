"""Defines the methods of ``client.rebalances``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import OperationOptions, Resource, segment
from ..views.operation import OperationView
from ..views.rebalance import RebalancePlanView, RebalanceView


class RebalancesResource(Resource):
    def list(
        self,
        *,
        limit: int | None = None,
        state: Sequence[
            Literal["pending", "running", "succeeded", "failed", "cancelling", "cancelled"]
        ]
        | None = None,
    ) -> tuple[RebalanceView, ...]:
        """List rebalancings, newest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/rebalances``
        """
        return self._calls.collect(RebalanceView, "/api/v1/rebalances", {"state": state}, limit)

    def get(self, rebalance: str) -> RebalanceView:
        """Get a rebalancing with its moves.

        ``GET /api/v1/rebalances/{rebalance}``
        """
        return self._calls.send("GET", f"/api/v1/rebalances/{segment(rebalance)}").decode(
            RebalanceView
        )

    def create(
        self,
        *,
        rules_only: bool | UnsetType = UNSET,
        copy_disks: bool | UnsetType = UNSET,
        for_vm: str | UnsetType | None = UNSET,
        use_spare_capacity: bool | UnsetType = UNSET,
        **options: Unpack[OperationOptions],
    ) -> OperationView:
        """Migrate VMs to fix rule violations and balance load, or to free capacity for one VM.

        By default a run fixes rule violations, then balances the load. ``rules_only``: it only
        fixes violations. ``for_vm``: it only frees capacity for this VM, by name or id.
        ``copy_disks``: VMs with local disks may move. ``use_spare_capacity``: moves may use the
        capacity that the VMs of a failed node would need.

        ``POST /api/v1/rebalances``
        """
        return self._calls.operate(
            "POST",
            "/api/v1/rebalances",
            None,
            {
                "rules_only": rules_only,
                "copy_disks": copy_disks,
                "for_vm": for_vm,
                "use_spare_capacity": use_spare_capacity,
            },
            **options,
        )

    def plan_create(
        self,
        *,
        rules_only: bool | UnsetType = UNSET,
        copy_disks: bool | UnsetType = UNSET,
        for_vm: str | UnsetType | None = UNSET,
        use_spare_capacity: bool | UnsetType = UNSET,
    ) -> RebalancePlanView:
        """Return what ``create`` would do, and change nothing.

        By default a run fixes rule violations, then balances the load. ``rules_only``: it only
        fixes violations. ``for_vm``: it only frees capacity for this VM, by name or id.
        ``copy_disks``: VMs with local disks may move. ``use_spare_capacity``: moves may use the
        capacity that the VMs of a failed node would need.

        ``POST /api/v1/rebalances``
        """
        return self._calls.send(
            "POST",
            "/api/v1/rebalances",
            {"dry_run": True},
            {
                "rules_only": rules_only,
                "copy_disks": copy_disks,
                "for_vm": for_vm,
                "use_spare_capacity": use_spare_capacity,
            },
        ).decode(RebalancePlanView)
