"""Calls a provider from a saga's step, and records the snapshots and images that it creates."""

from __future__ import annotations

from datetime import timedelta

from msgspec.structs import replace

from controlplane.features.clouds.artifacts import artifacts_of
from controlplane.features.clouds.billing import instance_of
from controlplane.features.clouds.commands.artifacts import RecordArtifacts
from controlplane.features.clouds.commands.clouds import check_transferable
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.secret import account_of
from controlplane.features.clouds.tags import tag_prefix
from controlplane.features.clouds.unanswered_starts import UnansweredStarts
from controlplane.sagas.context import StepContext, StepFailed
from shared.derived.problems import problem, problem_of
from shared.errors import RecordUnreadable, StateConflict
from shared.parts.cloud_instance import Account
from shared.providers.port import CloudApi, Providers
from shared.records.clouds import Artifact, Cloud


class CloudCalls:
    """The calls to a cloud during one poll of a step. Raises StepFailed."""

    def __init__(self, context: StepContext, cloud: Cloud | None) -> None:
        if cloud is None:
            raise StepFailed(problem("not_found", "the cloud was removed"))
        self._context = context
        self.cloud = cloud
        self.tag = tag_prefix(context.state.cluster()) + context.operation.id
        self.artifacts = artifacts_of(cloud, context.operation.id)

    @property
    def account(self) -> Account:
        try:
            return account_of(self._context.parts.encryptor, self.cloud)
        except RecordUnreadable as error:
            raise StepFailed(problem_of(error)) from error

    @property
    def api(self) -> CloudApi:
        return self._context.parts.ports[Providers].api(self.account)

    def check_transferable(self) -> None:
        try:
            check_transferable(self.cloud)
        except StateConflict as refusal:
            raise StepFailed(problem_of(refusal)) from refusal

    async def record(self, *artifacts: Artifact, vm: str = "") -> None:
        """Commit new artifacts; none is used before that."""
        owned = tuple(replace(artifact, tag=self.tag, vm=vm) for artifact in artifacts)
        await self._context.parts.submit(RecordArtifacts(cloud_id=self.cloud.id, artifacts=owned))
        self.artifacts += owned

    def why_start_may_arrive(self, instance_id: str) -> str:
        """Return why "stopped" is no proof yet: a start that was sent may still take effect."""
        parts = self._context.parts
        if parts.ports[UnansweredStarts].may_arrive(self.cloud.id, instance_id):
            return "the provider has not answered a start, and may still carry it out"
        is_managed = any(
            instance_of(vm).id == instance_id for vm in parts.state.vms_at(self.cloud.id)
        )
        settle = timedelta(seconds=parts.ports[Pace].settle_s)
        if is_managed and abs(parts.clock.now() - parts.since) < settle:
            return "the leader has just changed, and a request of the last one may still arrive"
        return ""
