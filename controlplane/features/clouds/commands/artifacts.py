"""Records the snapshots and images that transfers have created at a cloud."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.records.clouds import Artifact, Cloud


class RecordArtifacts(Struct, frozen=True, kw_only=True):
    """Adds or replaces artifacts, also if their operation has ended. Raises NotFound."""

    cloud_id: str
    artifacts: tuple[Artifact, ...]

    def decide(self, transaction: Transaction) -> None:
        cloud = transaction.resource(Cloud, self.cloud_id)
        by_id = {artifact.id: artifact for artifact in (*cloud.artifacts, *self.artifacts)}
        transaction.put(replace(cloud, artifacts=tuple(by_id.values())))


class ForgetArtifact(Struct, frozen=True, kw_only=True):
    """Raises NotFound."""

    cloud_id: str
    artifact_id: str

    def decide(self, transaction: Transaction) -> None:
        cloud = transaction.resource(Cloud, self.cloud_id)
        others = (artifact for artifact in cloud.artifacts if artifact.id != self.artifact_id)
        transaction.put(replace(cloud, artifacts=tuple(others)))
