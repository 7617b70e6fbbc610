"""Implements ``--watch``, which refreshes a command's output until Ctrl-C."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from controlplane.cli.core.errors import ApiProblem, Exit, Unreachable
from controlplane.cli.core.terminal import Terminal


def show(terminal: Terminal, view: Callable[[], None], *, watch: bool, interval_s: float) -> None:
    """Call ``view`` once, or until Ctrl-C; on a terminal each output replaces the last.

    Watching continues after a temporary failure, such as an election.
    """
    if not watch:
        view()
        return
    with contextlib.suppress(KeyboardInterrupt):
        while True:
            _show_once(terminal, view)
            terminal.sleep(interval_s)


def _show_once(terminal: Terminal, view: Callable[[], None]) -> None:
    try:
        with terminal.frame():
            view()
    except (Unreachable, ApiProblem) as error:
        if error.exit_with() is not Exit.UNREACHABLE:
            raise
        terminal.tell(f"{error}; retrying")
