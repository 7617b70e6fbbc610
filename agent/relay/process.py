"""Provides what both kinds of relay process share: their start, their answer and their log.

A relay outlives the agent that started it, so nothing that it holds may break when the agent dies:
it keeps none of the agent's descriptors but standard error, and drops a log line that cannot be
written at once. In the journal its lines have the fields of the operation that it is for. Standard
library only; no asyncio either, which would double the start-up time.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import socket
import sys
import time
from collections.abc import Mapping
from types import TracebackType

from shared.runtime import journal

LOGGER = "agent.relay"
# A relay answers the agent with this once its socket listens, otherwise with the reason.
READY = "ready"
# The destination's end inherits its connection as the first descriptor after the standard ones.
CONNECTION_FD = 3
# A writable pipe accepts this many bytes at once.
LINE_BYTES_MAX = 4096
PROGRAM = "novacron-agent"
_PRIORITIES = {"error": 3, "warning": 4, "info": 6}


class _LogSettings:
    """``fields`` of every line: the trace, operation and VM that this relay is for.

    ``in_journal``: standard error leads to the journal, as the agent has found out.
    """

    def __init__(self) -> None:
        self.fields: dict[str, str] = {}
        self.in_journal = False


_settings = _LogSettings()


def begin(handed_over: int) -> bytes:
    """Close every descriptor except ``handed_over`` ones; return the order."""
    _detach(handed_over)
    parts = []
    while part := os.read(0, 65536):
        parts.append(part)
    _redirect_to_null(0)
    return b"".join(parts)


def receive_descriptors() -> bool:
    """Wait for an order and a connection, as ``begin`` expects them; False if none will come."""
    _detach(handed_over=0)
    channel = socket.socket(fileno=0)
    descriptors = socket.recv_fds(channel, 1, 2)[1]
    channel.detach()
    if not descriptors:
        return False
    order, connection = descriptors
    os.dup2(order, 0)
    os.dup2(connection, CONNECTION_FD)
    return True


def answer(line: str) -> None:
    """Report the result of the start to the agent, if it still runs; this works once."""
    with contextlib.suppress(OSError):
        os.write(1, line.encode() + b"\n")
    _redirect_to_null(1)


def set_up_log(fields: Mapping[str, str], *, in_journal: bool) -> None:
    """Give each log line these fields from now on."""
    _settings.fields = dict(fields)
    _settings.in_journal = in_journal


def log(level: str, message: str, **extra: object) -> None:
    """Write a log line as ``shared.runtime.log`` does, if that takes no waiting."""
    extra = {**_settings.fields, **extra}
    if not _settings.in_journal:
        _write_line(level, message, extra)
        return
    entry = {
        "MESSAGE": message,
        "PRIORITY": str(_PRIORITIES[level]),
        "SYSLOG_IDENTIFIER": PROGRAM,
        "NOVACRON_LOGGER": LOGGER,
        **{f"NOVACRON_{name}": str(value) for name, value in extra.items()},
    }
    with contextlib.suppress(OSError):
        journal.send(entry, wait=False)


def _detach(handed_over: int) -> None:
    sys.excepthook = _log_crash
    _fill_standard_descriptors()
    os.closerange(CONNECTION_FD + handed_over, os.sysconf("SC_OPEN_MAX"))


def _write_line(level: str, message: str, extra: Mapping[str, object]) -> None:
    now_s = time.time()
    line = {
        "at": f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(now_s))}"
        f".{int(now_s % 1 * 1000):03d}+00:00",
        "level": level,
        "logger": LOGGER,
        "message": message,
        **extra,
    }
    data = json.dumps(line, default=str).encode() + b"\n"
    stderr = select.poll()
    stderr.register(2, select.POLLOUT)
    # An agent that hangs reads no logs: a full pipe would delay a migration.
    is_writable = any(events & select.POLLOUT for _, events in stderr.poll(0))
    if is_writable and len(data) <= LINE_BYTES_MAX:
        with contextlib.suppress(OSError):
            os.write(2, data)


def _log_crash(
    kind: type[BaseException], error: BaseException, trace: TracebackType | None
) -> None:
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    place = "" if trace is None else f"{trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}"
    log("error", "a relay crashed", exception=f"{kind.__name__}: {error}"[:1000], at_line=place)


def _fill_standard_descriptors() -> None:
    """Fill missing standard descriptors, so that no socket becomes the standard error."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) < CONNECTION_FD:
        pass
    os.close(descriptor)


def _redirect_to_null(descriptor: int) -> None:
    null = os.open(os.devnull, os.O_RDWR)
    os.dup2(null, descriptor)
    os.close(null)
