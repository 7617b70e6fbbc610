"""Writes structured logs: fields in systemd's journal, or JSON lines on stderr.

In the journal every field is called ``NOVACRON_…``, so that ``journalctl NOVACRON_VM=vm-…`` finds
all entries about one VM. Each line also has the fields that ``shared.runtime.tracing`` has bound.
Secrets never reach a log call; control characters never reach a terminal, since JSON and journalctl
escape them.
"""

from __future__ import annotations

import functools
import logging
import os
import socket
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from shared.runtime import journal, tracing
from shared.runtime.logger_names import EARLIER_LOGGERS

_STANDARD = frozenset(logging.makeLogRecord({}).__dict__) | {"message", "asctime", "taskName"}


class JsonFormatter(logging.Formatter):
    """Formats a record as a JSON line, with its ``extra`` values and the whole chain of causes."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "at": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        line.update(_fields(record))
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return msgspec.json.encode(line, enc_hook=str).decode()


class JournalHandler(logging.Handler):
    """Sends a record to journald, with each ``extra`` value in a field of its own."""

    def __init__(self) -> None:
        super().__init__()
        self._sender: socket.socket | None = None

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self.send(journal_entry(record))
        except Exception:
            self.handleError(record)

    def send(self, entry: Mapping[str, str | tuple[str, ...]]) -> None:
        """Send the fields of one entry. Raises OSError."""
        self._sender = self._sender or journal.open_sender()
        journal.send(entry, sender=self._sender)

    def close(self) -> None:
        if self._sender is not None:
            self._sender.close()
            self._sender = None
        super().close()


class LineHandler(logging.Handler):
    """Writes messages that are whole lines already, each at once, with one system call."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor

    def handle(self, record: logging.LogRecord) -> bool:
        try:
            self.write(str(record.msg).encode())
        except OSError:
            self.handleError(record)
        return True

    def write(self, line: bytes) -> None:
        """Write a line that lacks its line break. Raises OSError."""
        line += b"\n"
        while line:
            line = line[os.write(self._descriptor, line) :]


def log_line(logger: logging.Logger, line: bytes) -> None:
    """Log a formatted line at level INFO; the caller has checked that the level is enabled.

    A record costs more than writing the line, so this module's handlers get none, unless they fail.
    """
    only = logger.handlers[0] if len(logger.handlers) == 1 and not logger.propagate else None
    try:
        if type(only) is LineHandler:
            return only.write(line)
        if type(only) is JournalHandler:
            fields = tracing.log_fields()
            return only.send(_entry(line.decode(), logging.INFO, logger.name, fields))
    except OSError:
        pass
    return logger.info(line.decode())


def add_context(record: logging.LogRecord) -> bool:
    """Add the bound fields to a record; the line's own values count more."""
    for name, value in tracing.log_fields().items():
        record.__dict__.setdefault(name, value)
    return True


def _is_wanted_from_asyncio(record: logging.LogRecord) -> bool:
    """Drop the traceback that Python 3.11.2 logs when a child process has ended before a write.

    It comes from a private future of the child's input, whenever the garbage collector frees that.
    """
    is_broken_pipe = record.exc_info and record.exc_info[0] is BrokenPipeError
    return not (is_broken_pipe and str(record.msg).startswith("Future exception was never"))


def journal_entry(record: logging.LogRecord) -> dict[str, str | tuple[str, ...]]:
    """Return a record as journald's fields: systemd.journal-fields(7).

    A tuple of texts gives a field several values; the journal finds the entry by each of them.
    """
    message = record.getMessage()
    if record.exc_info:
        message += "\n" + JsonFormatter().formatException(record.exc_info)
    return _entry(message, record.levelno, record.name, _fields(record))


def _entry(
    message: str, level: int, logger: str, fields: Mapping[str, object]
) -> dict[str, str | tuple[str, ...]]:
    entry: dict[str, str | tuple[str, ...]] = {
        "MESSAGE": message,
        "PRIORITY": str(_priority(level)),
        # By default the journal shows the interpreter's name.
        "SYSLOG_IDENTIFIER": _program(),
        "NOVACRON_LOGGER": logger,
    }
    if earlier := EARLIER_LOGGERS.get(logger):
        entry["NOVACRON_LOGGER"] = (logger, *earlier)
    for key, value in fields.items():
        entry[f"NOVACRON_{key.upper()}"] = _journal_value(value)
    return entry


def _journal_value(value: object) -> str | tuple[str, ...]:
    if isinstance(value, tuple):
        return tuple(map(str, value))
    if isinstance(value, dict | list):
        return msgspec.json.encode(value, enc_hook=str).decode()
    return str(value)


@functools.cache
def _program() -> str:
    return Path(sys.argv[0]).name


# Its messages are JSON lines already, formatted quickly, since each request writes one. In the
# journal they have fields as well, by which they are found with all that followed.
ACCESS_LOGGER = "access"


def set_up_logging(level: str, environ: Mapping[str, str]) -> None:
    """Log from ``level`` on; to the journal if stderr leads there according to ``environ``."""
    in_journal = journal.is_stderr(environ)
    root = logging.getLogger()
    root.handlers[:] = [JournalHandler() if in_journal else _stderr(JsonFormatter())]
    set_log_level(level)
    access = logging.getLogger(ACCESS_LOGGER)
    access.handlers[:] = [JournalHandler() if in_journal else LineHandler(journal.STDERR_FD)]
    access.propagate = False
    for handler in (*root.handlers, *access.handlers):
        handler.addFilter(add_context)
    logging.getLogger("asyncio").addFilter(_is_wanted_from_asyncio)
    # Their information is about themselves; warnings and errors still appear.
    for name in ("asyncio", "uvicorn.error"):
        logging.getLogger(name).setLevel(logging.WARNING)


def set_log_level(level: str) -> None:
    """Log from ``level`` on."""
    logging.getLogger().setLevel(level.upper())


def _fields(record: logging.LogRecord) -> dict[str, object]:
    """Return the ``extra`` values of a record."""
    return {key: value for key, value in record.__dict__.items() if key not in _STANDARD}


def _priority(level: int) -> int:
    """Return syslog's number for a level of Python's logging."""
    for least, priority in ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4)):
        if level >= least:
            return priority
    return 6 if level >= logging.INFO else 7


def _stderr(formatter: logging.Formatter) -> logging.Handler:
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(formatter)
    return handler
