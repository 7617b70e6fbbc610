"""Bugs planted in moves to clouds, and in imports from them."""

from __future__ import annotations

import contextlib
from unittest.mock import patch

from controlplane.features.cloud_moves import rules
from controlplane.features.clouds.reconcilers.artifacts import ArtifactCleaner
from controlplane.features.imports.sagas.source_jobs import SourceCalls
from shared.providers.port import IMAGE_TYPE, ResourceType
from shared.records.clouds import ArtifactKind


def lost_answer_restarts_the_original():
    """A creation without an answer counts as one that was never sent."""
    return patch.object(rules, "recorded_doubt", lambda *_: "")


@contextlib.contextmanager
def final_copy_is_from_before_the_stop():
    """The final copy reads snapshots that were taken while the guest was asked to shut down."""
    poll_guest = SourceCalls.poll_guest

    async def eager(calls):
        if calls._context.operation.phase == "stop":
            await calls.snapshots()
        return await poll_guest(calls)

    with patch.object(SourceCalls, "poll_guest", eager):
        yield


def snapshot_is_deleted_by_its_tag():
    """Whatever has the tag of an ended operation is deleted."""
    clean = ArtifactCleaner.clean

    async def thorough(cleaner, api, instances):
        await clean(cleaner, api, instances)
        for item in (await api.resources()).items:
            is_ours = item.kind is ResourceType.SNAPSHOT and "/op-" in item.tag
            is_over = item.tag.partition("/")[2] not in cleaner._term.state.operations
            if is_ours and is_over and item.type != IMAGE_TYPE:
                await api.delete_artifact(ArtifactKind.SNAPSHOT, item.id)

    return patch.object(ArtifactCleaner, "clean", thorough)
