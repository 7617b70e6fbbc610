"""Simulates a vault's uploads of backups to clouds."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Protocol

from controlplane.features.backups.simulated_buckets import Archive
from shared.derived.problems import problem
from shared.errors import SourceFailed
from shared.messages.vault import Accepted, CheckCloud, Stage, UploadDisks, VaultJobState
from shared.text.units import GIB


class UploadTarget(Protocol):
    def fill(self, artifact_id: str, blocks: Mapping[int, int]) -> bool:
        """Complete a snapshot or an image; return False if it does not exist."""
        ...


class SimulatedUploads:
    """``clouds`` are the providers that the vault may call, by URL."""

    def __init__(self) -> None:
        self.clouds: dict[str, UploadTarget] = {}
        # By work: when its upload ends.
        self.due_s: dict[str, float] = {}

    def check(self, request: CheckCloud | UploadDisks) -> Accepted:
        """Raises SourceFailed."""
        if request.account.url not in self.clouds:
            raise SourceFailed(f"this vault may not call {request.account.url}")
        return Accepted()

    def poll(self, request: UploadDisks, archive: Archive, transfer_s: float) -> VaultJobState:
        """Raises SourceFailed."""
        self.check(request)
        size_bytes = archive.backup.size_gib * GIB
        now_s, cloud = asyncio.get_running_loop().time(), self.clouds[request.account.url]
        if now_s < self.due_s.setdefault(request.work, now_s + transfer_s):
            done = size_bytes * (1 - (self.due_s[request.work] - now_s) / transfer_s)
            return VaultJobState(stage=Stage.WORKING, bytes_done=int(done), bytes_total=size_bytes)
        for disk, artifact_id in request.artifacts.items():
            if not cloud.fill(artifact_id, archive.disks[disk]):
                fault = problem("source_failed", f"{artifact_id} does not exist")
                return VaultJobState(stage=Stage.FAILED, problem=fault)
        return VaultJobState(stage=Stage.DONE)
