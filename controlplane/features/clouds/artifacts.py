"""Decides which temporary snapshots and images a cloud still needs. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from controlplane.commands.object_names import Records
from shared.model import Operation, Vm
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import Instance, Resource, ResourceType
from shared.records.clouds import Artifact, ArtifactKind, Cloud, Orphan

_STARTED = (InstanceState.RUNNING, InstanceState.STOPPING, InstanceState.STOPPED)


def artifacts_of(cloud: Cloud, operation_id: str) -> list[Artifact]:
    return [artifact for artifact in cloud.artifacts if artifact.operation == operation_id]


def is_needed(
    records: Records, cloud: Cloud, artifact: Artifact, instances: Iterable[Instance]
) -> bool:
    """Return whether an artifact must stay; ``instances`` are those that the provider lists."""
    if artifact.kind is ArtifactKind.UNKNOWN or records.find(Operation, artifact.operation):
        return True
    if artifact.kind is ArtifactKind.SNAPSHOT:  # An AMI consists of its snapshots.
        siblings = artifacts_of(cloud, artifact.operation)
        return any(other.kind is not ArtifactKind.SNAPSHOT for other in siblings)
    if any(creation.holding.id == artifact.vm for creation in cloud.unconfirmed):
        return True
    states = [instance.state for instance in instances if instance.image == artifact.id]
    if (vm := records.find(Vm, artifact.vm)) is not None and vm.cloud is not None:
        states.append(vm.cloud.state)
    # An EC2 instance has its own volumes once it has started; a Nova server may never have.
    done = (InstanceState.GONE, *(_STARTED if cloud.provider == "aws" else ()))
    return any(state not in done for state in states)


def stray_artifacts(
    records: Records,
    cloud: Cloud,
    prefix: str,
    instances: Iterable[Instance],
    resources: Iterable[Resource],
) -> Iterator[Orphan]:
    """Yield the snapshots and images with the tag of an ended operation, but without a record."""
    known = {artifact.id for artifact in cloud.artifacts}
    if cloud.provider != "aws":
        known |= {instance.image for instance in instances}
    for item in resources:
        is_ours = item.kind is ResourceType.SNAPSHOT and item.tag.startswith(f"{prefix}op-")
        is_open = is_ours and records.find(Operation, item.tag.removeprefix(prefix)) is not None
        if is_ours and not is_open and item.id not in known:
            yield Orphan(kind=item.kind.value, id=item.id, type=item.type, size_gib=item.size_gib)
