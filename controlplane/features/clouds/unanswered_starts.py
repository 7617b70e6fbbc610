"""Remembers the starts that a provider has not answered, and may still carry out."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterator

from shared.errors import CloudNotAsked, CloudRefused, Overloaded


class UnansweredStarts:
    """Is only in memory, since a new leader waits for the starts of earlier ones anyway."""

    def __init__(self) -> None:
        # By cloud and instance: the loop's time from which no start can take effect any more.
        self._settles_s: dict[tuple[str, str], float] = {}

    def may_arrive(self, cloud_id: str, instance_id: str) -> bool:
        return _now_s() < self._settles_s.get((cloud_id, instance_id), -math.inf)

    @contextlib.contextmanager
    def sending(self, cloud_id: str, instance_id: str, settle_s: float) -> Iterator[None]:
        """Count a start during its call, and for ``settle_s`` more if the outcome is unknown."""
        self._settles_s = {key: at_s for key, at_s in self._settles_s.items() if at_s > _now_s()}
        key = cloud_id, instance_id
        # The answer to a repeated start says nothing about an earlier one.
        settles_s, self._settles_s[key] = self._settles_s.get(key, -math.inf), math.inf
        try:
            yield
        except BaseException as error:
            if not isinstance(error, CloudNotAsked | CloudRefused | Overloaded):
                settles_s = _now_s() + settle_s
            raise
        finally:
            self._settles_s[key] = settles_s


def _now_s() -> float:
    return asyncio.get_running_loop().time()
