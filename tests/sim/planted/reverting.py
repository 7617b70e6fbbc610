"""Planted bugs of reverts with a restart."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from controlplane.commands.snapshot import restarts
from controlplane.commands.vm import snapshots
from controlplane.sagas import revert


@contextmanager
def revert_under_a_running_guest() -> Iterator[None]:
    """The order to power off is taken for the guest's end."""
    with (
        patch.object(revert, "has_ended", lambda _: True),
        patch.object(restarts, "has_ended", lambda _: True),
        patch.object(snapshots, "has_ended", lambda _: True),
    ):
        yield
