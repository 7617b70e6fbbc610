"""Defines the port that runs helper guests, which read the files on a backup's disks.

Both drivers pass ``tests/contract/files/test_file_helpers.py``.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from agent.hypervisor.consoles import ConsoleEnd
from agent.hypervisor.restores import Export


class FileHelpers(Protocol):
    def running(
        self, slot: int, disks: Sequence[Export]
    ) -> AbstractAsyncContextManager[Sequence[ConsoleEnd]]:
        """Run a helper for the length of the block, and return its ports.

        These speak ``shared/backup_files/frames.py``, and each begins with an END once the helper
        is ready. No two helpers have one ``slot`` at a time. A helper ends with the agent. Raises
        ArtefactMissing, HypervisorUnavailable, HypervisorError.
        """
        ...
