"""Defines the methods of ``client.backup_summary``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.backup import BackupSummary


class BackupSummaryResource(Resource):
    def get(self) -> BackupSummary:
        """List VMs with missing or overdue backups, worst first.

        ``GET /api/v1/backup-summary``
        """
        return self._calls.send("GET", "/api/v1/backup-summary").decode(BackupSummary)
