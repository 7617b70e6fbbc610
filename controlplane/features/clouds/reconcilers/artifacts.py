"""Deletes the recorded snapshots and images that nothing needs any more."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.features.clouds.artifacts import is_needed
from controlplane.features.clouds.commands.artifacts import ForgetArtifact, RecordArtifacts
from controlplane.features.clouds.reconcilers.inventory import now_s
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import CloudRefused, CloudThrottled, CloudUnreachable
from shared.providers.port import CloudApi, Instance
from shared.records.clouds import Artifact, ArtifactKind, Cloud

# Bounds how long one poll keeps requests for VMs waiting.
DELETIONS_AT_ONCE = 32


class ArtifactCleaner:
    """A provider may deny a new artifact, so a denial counts only if it lasts ``gone_after_s``."""

    def __init__(self, term: TermParts, cloud_id: str, gone_after_s: float) -> None:
        self._term = term
        self._cloud_id = cloud_id
        self._gone_after_s = gone_after_s
        self._denied_since_s: dict[str, float] = {}

    async def clean(self, api: CloudApi, instances: tuple[Instance, ...]) -> None:
        """Raises CloudThrottled."""
        state, count = self._term.state, 0
        cloud = state.find(Cloud, self._cloud_id)
        recorded = list(() if cloud is None else cloud.artifacts)
        self._term.rng.shuffle(recorded)  # Those that are stuck must not starve the others.
        for artifact in sorted(recorded, key=lambda one: one.kind is ArtifactKind.SNAPSHOT):
            cloud = state.find(Cloud, self._cloud_id)
            if cloud is None or cloud.read_only or count == DELETIONS_AT_ONCE:
                return
            if not is_needed(state, cloud, artifact, instances):
                count += 1
                await self._delete(api, artifact)

    async def _delete(self, api: CloudApi, artifact: Artifact) -> None:
        cloud_id, submit = self._cloud_id, self._term.applier.submit
        try:
            found = await api.artifact(artifact.kind, artifact.id)
            # Whoever has changed its tag has taken it over.
            if found is not None and found.tag == artifact.tag:
                await api.delete_artifact(artifact.kind, artifact.id)
        except CloudThrottled:
            raise
        except (CloudRefused, CloudUnreachable) as error:
            if not artifact.problem:  # Messages may differ each time, by a request id.
                stuck = (replace(artifact, problem=str(error)),)
                await submit(RecordArtifacts(cloud_id=cloud_id, artifacts=stuck))
            return
        since_s = self._denied_since_s.setdefault(artifact.id, now_s())
        if found is not None or now_s() - since_s >= self._gone_after_s:
            del self._denied_since_s[artifact.id]
            await submit(ForgetArtifact(cloud_id=cloud_id, artifact_id=artifact.id))
