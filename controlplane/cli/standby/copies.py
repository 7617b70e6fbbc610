"""Describes the copies that other nodes keep of a VM, for the commands about that VM."""

from __future__ import annotations

from controlplane.cli.answers.standby import StandbyVmView


def state_words(seen: StandbyVmView) -> str:
    words = seen.state.replace("_", " ")
    return f"{words}, overdue" if seen.overdue and seen.state != "overdue" else words
