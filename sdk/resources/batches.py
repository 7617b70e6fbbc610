"""Defines the methods of ``client.batches``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions
from ..transport import Page
from ..views.batch import BatchItem


class BatchesResource(Resource):
    def create(
        self,
        *,
        action: Literal[
            "start",
            "shutdown",
            "stop",
            "reboot",
            "reset",
            "pause",
            "resume",
            "migrate",
            "delete",
            "label",
            "protect",
            "unprotect",
            "snapshot",
            "backup",
        ],
        vms: Sequence[str],
        dry_run: bool | UnsetType = UNSET,
        destination: str | UnsetType | None = UNSET,
        deadline_s: float | UnsetType | None = UNSET,
        labels: Mapping[str, str | None] | UnsetType | None = UNSET,
        purge: bool | UnsetType | None = UNSET,
        mib_per_s: int | UnsetType | None = UNSET,
        compress: bool | UnsetType | None = UNSET,
        auto_converge: bool | UnsetType | None = UNSET,
        max_downtime_ms: int | UnsetType | None = UNSET,
        name: str | UnsetType | None = UNSET,
        quiesced: bool | UnsetType | None = UNSET,
        memory: bool | UnsetType | None = UNSET,
        memory_pool: str | UnsetType | None = UNSET,
        target: str | UnsetType | None = UNSET,
        **options: Unpack[WriteOptions],
    ) -> tuple[BatchItem, ...]:
        """Apply an action to up to 100 VMs, with a result for each.

        ``vms``: ids or names. ``dry_run``: return the plan for each VM without changing
        anything. ``destination``, ``mib_per_s``, ``compress``, ``auto_converge`` and
        ``max_downtime_ms`` are for ``migrate``, ``deadline_s`` for ``shutdown``, ``labels`` for
        ``label``, ``purge`` for ``delete``, ``name`` (required), ``quiesced``, ``memory`` and
        ``memory_pool`` for ``snapshot``, ``target`` for ``backup``: as in the request for one
        VM.

        ``POST /api/v1/batches``
        """
        return (
            self._calls.send(
                "POST",
                "/api/v1/batches",
                None,
                {
                    "action": action,
                    "vms": vms,
                    "dry_run": dry_run,
                    "destination": destination,
                    "deadline_s": deadline_s,
                    "labels": labels,
                    "purge": purge,
                    "mib_per_s": mib_per_s,
                    "compress": compress,
                    "auto_converge": auto_converge,
                    "max_downtime_ms": max_downtime_ms,
                    "name": name,
                    "quiesced": quiesced,
                    "memory": memory,
                    "memory_pool": memory_pool,
                    "target": target,
                },
                **options,
            )
            .decode(Page[BatchItem])
            .items
        )
