"""Defines the methods of ``client.audit_records``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ..calls import Resource
from ..views.audit import AuditVerification, AuditView


class AuditRecordsResource(Resource):
    def list(
        self,
        *,
        limit: int | None = None,
        since: str | None = None,
        last: int | None = None,
        object: Sequence[str] | None = None,
        action: Sequence[str] | None = None,
    ) -> tuple[AuditView, ...]:
        """List audit records: who made which change, oldest first.

        ``last``: return only this many of the newest records, in one page.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/audit-records``
        """
        return self._calls.collect(
            AuditView,
            "/api/v1/audit-records",
            {"since": since, "last": last, "object": object, "action": action},
            limit,
        )

    def verify(self) -> AuditVerification:
        """Verify that no audit record is missing or modified.

        ``GET /api/v1/audit-records/verification``
        """
        return self._calls.send("GET", "/api/v1/audit-records/verification").decode(
            AuditVerification
        )

    def export(
        self,
        *,
        since: str | None = None,
        object: Sequence[str] | None = None,
        action: Sequence[str] | None = None,
    ) -> Iterator[bytes]:
        """Download audit records, one JSON object per line, oldest first.

        The filters of an export, which has no pages.

        ``GET /api/v1/audit-records/export``
        """
        return self._calls.download(
            "/api/v1/audit-records/export",
            {"since": since, "object": object, "action": action},
            "application/x-ndjson",
        )
