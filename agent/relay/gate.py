"""Lets the agent act after its libvirtd has called a relay, and before the destination hears of it.

The gate is a second socket of the source's relay. If the agent has connected to it first, the relay
sends one byte when libvirtd calls, and goes on only once it gets one back. Without that answer the
migration fails before it has begun. Standard library only, since relay processes use it.
"""

from __future__ import annotations

import socket
from pathlib import Path

from shared.runtime.timeouts import TIMEOUT_FACTOR

SIGNAL = b"\x01"
# Either side waits for milliseconds, unless libvirtd or QEMU hangs. The guest is paused meanwhile.
LIMIT_S = 5.0 * TIMEOUT_FACTOR


def gate_file(relay_socket: Path) -> Path:
    return relay_socket.with_suffix(".gate")


def pass_gate(gate: socket.socket) -> None:
    """Wait for the agent, if it has connected to the listening socket. Raises OSError."""
    gate.setblocking(False)
    try:
        agent, _ = gate.accept()
    except BlockingIOError:
        return
    with agent:
        agent.settimeout(LIMIT_S)
        agent.sendall(SIGNAL)
        if agent.recv(len(SIGNAL)) != SIGNAL:
            raise ConnectionAbortedError("the agent has not let the migration begin")
