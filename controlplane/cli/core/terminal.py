"""Reads and writes the standard streams, reads the clock and sleeps.

Data goes to stdout and everything else to stderr, so that output can be piped. Colour and cursor
movement are used only on a terminal, and never with ``NO_COLOR``. No other module of the CLI reads
a clock or sleeps; tests pass in a replacement.
"""

from __future__ import annotations

import contextlib
import os
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import TextIO

import click

from shared.runtime.streams import abandon, writable

CLEAR_SCREEN = "\x1b[2J\x1b[H"
CLEAR_LINE = "\r\x1b[K"
DEFAULT_COLUMNS = 80
TYPED_BYTES_MAX = 16 * 1024


class Terminal:
    """Standard streams and the machine's clocks.

    ``advise`` completes the commands that a message for the user suggests.
    """

    advise: Callable[[str], str] = staticmethod(str)

    def __init__(self, out: TextIO | None = None, err: TextIO | None = None) -> None:
        self._out = writable(out or sys.stdout)
        self._err = writable(err or sys.stderr)
        self._pending: list[str] | None = None
        self._prints_to_stderr = False
        self._shows_status = False

    @property
    def err(self) -> TextIO:
        return self._err

    @property
    def stdout_is_tty(self) -> bool:
        return self._out.isatty()

    @property
    def stderr_is_tty(self) -> bool:
        return self._err.isatty()

    @property
    def stdin_is_tty(self) -> bool:
        return sys.stdin is not None and sys.stdin.isatty()

    @property
    def stdin_fileno(self) -> int:
        return sys.stdin.fileno()

    @property
    def coloured(self) -> bool:
        return self.stdout_is_tty and not os.environ.get("NO_COLOR")

    @property
    def status_columns(self) -> int:
        """The length of the longest line of stderr that does not wrap."""
        try:
            columns = os.get_terminal_size(self._err.fileno()).columns
        except OSError:
            columns = 0
        return (columns or DEFAULT_COLUMNS) - 1  # A serial console reports 0.

    def print(self, text: str) -> None:
        if self._prints_to_stderr:
            self.tell(text)
            return
        if self._pending is not None:
            self._pending.append(text + "\n")
            return
        self._out.write(text + "\n")
        self._out.flush()

    def shows(self, text: str) -> bool:
        """Return whether stdout's encoding has every character of a text."""
        try:
            text.encode(self._out.encoding or "utf-8")
        except UnicodeEncodeError:
            return False
        return True

    def print_bytes(self, data: bytes) -> None:
        """Write bytes unchanged; a guest's console has no known encoding."""
        self._out.flush()
        self._out.buffer.write(data)
        self._out.flush()

    def abandon_stdout(self) -> None:
        """Let the interpreter exit without an error after the reader of stdout has closed it."""
        abandon(self._out)

    def tell(self, text: str) -> None:
        """Print a message for the user to stderr, apart from the data."""
        if self._shows_status:
            self.status("")
        self._err.write(self.advise(text) + "\n")
        self._err.flush()

    def ask(self, question: str, *, hidden: bool = False) -> str:
        """Return what the user types, without showing it if it is ``hidden``."""
        typed: str = click.prompt(question, hide_input=hidden, err=True)
        return typed

    def status(self, text: str) -> None:
        """Replace the current line of stderr; call it only on a terminal."""
        self._shows_status = bool(text)
        self._err.write(CLEAR_LINE + text[: self.status_columns])
        self._err.flush()

    @contextlib.contextmanager
    def printing_to_stderr(self) -> Iterator[None]:
        """Send the block's text to stderr, so that stdout is free for JSON."""
        self._prints_to_stderr = True
        try:
            yield
        finally:
            self._prints_to_stderr = False

    @contextlib.contextmanager
    def frame(self) -> Iterator[None]:
        """Collect the output of the block and write it in one piece; a terminal is cleared first.

        The screen is therefore never empty while the CLI waits for the API.
        """
        self._pending = []
        try:
            yield
        finally:
            text, self._pending = "".join(self._pending), None
            if text:
                self._out.write(CLEAR_SCREEN + text if self.stdout_is_tty else text)
                self._out.flush()

    @contextlib.contextmanager
    def typing(self) -> Iterator[Callable[[], bytes]]:
        """Yield a function that reads stdin; on a terminal key by key, Ctrl-C included."""
        keyboard = self.stdin_fileno
        before = termios.tcgetattr(keyboard) if self.stdin_is_tty else None
        if before is not None:
            tty.setraw(keyboard)
        try:
            yield lambda: os.read(keyboard, TYPED_BYTES_MAX)
        finally:
            if before is not None:
                termios.tcsetattr(keyboard, termios.TCSADRAIN, before)

    def now(self) -> datetime:
        return datetime.now(UTC)

    def monotonic_s(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)
