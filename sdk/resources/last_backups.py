"""Defines the methods of ``client.last_backups``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.backup import LastBackups


class LastBackupsResource(Resource):
    def get(self) -> LastBackups:
        """Get the time of each VM's last good backup.

        ``GET /api/v1/last-backups``
        """
        return self._calls.send("GET", "/api/v1/last-backups").decode(LastBackups)
