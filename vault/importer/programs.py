"""Runs a host's programs without a shell, and ends those that remain at the importer's exit."""

import contextlib
import subprocess
import threading
import time
from typing import Any, Callable, Dict, Iterable, Optional, Sequence, Set, TypeVar, Union

from vault.importer.frames import SourceRequestFailed

T = TypeVar("T")
Word = Union[str, bytes]

CHECK_LIMIT_S = 20.0
STDERR_CHARACTERS_MAX = 600
# The number of VMs inspected concurrently. A VM that takes longer than ``PATIENCE_S`` no longer
# counts, so that the VMs of a storage that hangs do not hold up the others.
AT_ONCE = 6
PATIENCE_S = 1.5

_running: Set["subprocess.Popen[bytes]"] = set()
# Held while a program changes a VM. The importer does not end meanwhile: with it would go the VM's
# mutex, and a later request could find a guest off that is about to start.
_changing = threading.Lock()


class ProgramFailed(SourceRequestFailed):
    """``output`` is what the program had printed until then."""

    def __init__(self, message: str, output: str = "") -> None:
        super().__init__(message)
        self.output = output


def start(argv: Sequence[Word], **options: Any) -> "subprocess.Popen[bytes]":
    """Start a program that ``end_all`` ends. Raises ProgramFailed."""
    process = start_detached(argv, **options)
    _running.add(process)
    return process


def start_detached(argv: Sequence[Word], **options: Any) -> "subprocess.Popen[bytes]":
    """Start a program that may outlive the importer. Raises ProgramFailed."""
    options.setdefault("stdin", subprocess.DEVNULL)
    try:
        return subprocess.Popen(argv, start_new_session=True, **options)
    except OSError as error:
        remedy = "check the kind of source and the user in its URL"
        raise ProgramFailed(f"{argv[0]!s} cannot be run ({error.strerror}): {remedy}") from error


def run(*argv: str, limit_s: Optional[float] = CHECK_LIMIT_S) -> str:
    """Return what a program prints. Raises ProgramFailed with its own words."""
    process = start(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    title = " ".join(word for word in argv if "\n" not in word)[:200]
    try:
        output, stderr = process.communicate(timeout=limit_s)
    except subprocess.TimeoutExpired as late:
        process.kill()
        message = f"`{title}` did not respond within {limit_s:g} s"
        raise ProgramFailed(message, _text(late.output or b"")) from None
    finally:
        _running.discard(process)
    if process.returncode != 0:
        reason = stderr_tail(stderr) or f"status {process.returncode}"
        raise ProgramFailed(f"`{title}` failed: {reason}", _text(output))
    return _text(output)


def change(*argv: str) -> None:
    """Run a program that changes a VM, to its end. Raises ProgramFailed.

    It has no time limit: its daemon would go on with the change after the program was killed.
    """
    with _changing:
        run(*argv, limit_s=None)


def changing() -> threading.Lock:
    """Return the lock to hold for a change that takes more than one program."""
    return _changing


def end_all() -> None:
    """Wait for a change in progress, allow no other, and kill the programs that only read."""
    _changing.acquire()
    for process in tuple(_running):
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            process.kill()
            process.wait(1.0)


def stderr_tail(stderr: bytes) -> str:
    return " ".join(_text(stderr).split())[-STDERR_CHARACTERS_MAX:]


def for_each(
    keys: Iterable[str], function: Callable[[str], T], limit_s: float = CHECK_LIMIT_S + 5
) -> Dict[str, Union[T, Exception]]:
    """Return the result or the error of some work for each key, also if some of it hangs."""
    results: Dict[str, Union[T, Exception]] = {}
    started_s: Dict[str, float] = {}
    ended = threading.Condition()

    def execute(key: str) -> None:
        result: Union[T, Exception]
        try:
            result = function(key)
        except Exception as error:
            result = error
        with ended:
            results[key] = result
            ended.notify()

    def count_open(younger_s: float) -> int:
        since_s = time.monotonic() - younger_s
        return sum(key not in results and at_s > since_s for key, at_s in started_s.items())

    with ended:
        for key in keys:
            while count_open(PATIENCE_S) >= AT_ONCE:
                ended.wait(0.1)
            started_s[key] = time.monotonic()
            threading.Thread(target=execute, args=(key,), daemon=True).start()
        while count_open(limit_s):
            ended.wait(0.1)
        late = SourceRequestFailed(
            f"no response within {limit_s:g} s: its storage may be unresponsive"
        )
        return {key: results.get(key, late) for key in started_s}


def _text(data: bytes) -> str:
    return data.decode("utf-8", "replace")
