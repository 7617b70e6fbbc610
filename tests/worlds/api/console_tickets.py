"""Shares the fixtures of ``tests/unit/core/services/test_console_tickets.py``."""

from __future__ import annotations

from shared.messages.consoles import ConsoleKind, ConsolePass

ALLOWED = ConsolePass(
    kind=ConsoleKind.SERIAL,
    vm_id="vm-1",
    tenant="default",
    node_id="node-1",
    generation=3,
    principal="admin",
    credential="key-1",
)
