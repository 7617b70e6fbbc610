"""Finds replicas that lose spans. Each one's registration has its state, so any replica knows."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from controlplane.services.context import Context
from controlplane.services.issue import Issue
from controlplane.services.schemas.finding_views import FindingCode


def check_traces(context: Context, now: datetime) -> Iterator[Issue]:
    replicas = context.replicas()
    if all(replica.span_export is None for replica in replicas):
        return
    for replica in replicas:
        name, export = f"traces of replica {replica.name}", replica.span_export
        if export is None:
            yield Issue(
                code=FindingCode.TRACES_INCOMPLETE,
                name=name,
                detail="other replicas export spans, but this one does not",
                remedy="give all replicas the same [traces], and restart them",
            )
        elif export.fault:
            yield Issue(
                code=FindingCode.SPANS_DROPPED, name=name, detail=export.fault, remedy=export.remedy
            )
