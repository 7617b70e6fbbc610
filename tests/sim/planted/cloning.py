"""Planted bugs of clones."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.sagas import clone
from controlplane.sagas.file_jobs import copy_files
from shared.messages.file_orders import FileJobState
from shared.messages.vault import Stage


def begun_copies_are_whole() -> AbstractContextManager[Any]:
    """A clone is released once its node has begun to copy."""

    async def begun(*arguments: Any) -> FileJobState:
        return replace(await copy_files(*arguments), stage=Stage.DONE)

    return patch.object(clone, "copy_files", begun)
