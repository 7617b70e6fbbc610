"""Says where a replica keeps its index, and how the rest of the feature finds the running one."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct

if TYPE_CHECKING:
    from controlplane.features.federation.index.global_index import GlobalIndex


class IndexSlot(Struct):
    """A replica without ``path`` keeps no index. ``index`` is set while the replica is a hub's."""

    path: Path | None = None
    index: GlobalIndex | None = None
