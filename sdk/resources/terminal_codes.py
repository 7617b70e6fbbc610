"""Defines the methods of ``client.terminal_codes``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from ..calls import Resource
from ..views.login import TerminalCodeView


class TerminalCodesResource(Resource):
    def create(self) -> TerminalCodeView:
        """Get a single-use command that logs a terminal in as the caller.

        ``POST /api/v1/terminal-codes``
        """
        return self._calls.send("POST", "/api/v1/terminal-codes", None, {}).decode(TerminalCodeView)
