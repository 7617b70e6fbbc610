"""Marks nodes as being updated, without a run."""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import Node
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage


def marked(node: Node, stage: UpdateStage = UpdateStage.UPDATING) -> Node:
    is_evacuated = stage is UpdateStage.UPDATING
    mark = NodeMaintenance(
        run="run-1", stage=stage, since=node.updated_at, is_evacuated=is_evacuated
    )
    return replace(node, maintenance=mark)
