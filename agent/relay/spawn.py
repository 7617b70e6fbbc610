"""Starts relay processes so that they outlive this one, and ends them by their identity.

They are started through ``posix_spawn``: the child objects of Python's libraries end children that
live on, or warn about them. A process is ended only after its start time and boot were compared
while a pidfd held it, so that a reused pid is never hit.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from agent.relay.files import ProcessKey, lives
from agent.relay.process import CONNECTION_FD, READY
from shared.errors import OutcomeUnknown, Unavailable
from shared.runtime import journal, linux
from shared.runtime.timeouts import TIMEOUT_FACTOR

# A relay listens within a tenth of a second; a machine that swaps takes longer.
START_LIMIT_S = 10.0 * TIMEOUT_FACTOR
# One line: READY, or the reason of the failure.
ANSWER_BYTES_MAX = 4096
# The kernel ends a killed process within milliseconds; one that waits for a slow disk takes longer.
KILL_LIMIT_S = 10.0
# The exit status of a process that other code has waited for, or the kernel where SIGCHLD is
# ignored.
UNKNOWN_STATUS = 255
SPARE_MODULE = "agent.relay.spare"
# A source connects within a second after the admission. A later connection starts its own process.
SPARE_LIMIT_S = 2.0

# The agent's own interpreter and path, but without ``site``, which takes longer than TLS to load.
# The name argument is for people who look at processes.
_INTERPRETER_OPTIONS = ("-P", "-s", "-S")
_PROGRAM = "import sys; sys.path.append(sys.argv[1]); from {module} import main; main()"
_ROOT = Path(__file__).parents[2]

Ended = Callable[[int], None]


class RelaySpawner:
    """Tracks the running relay processes that this agent has started."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        """``environment`` is this agent's own, so that the processes find the same code and
        libraries.
        """
        self._environment = environment
        # The processes have the same standard error.
        self.in_journal = journal.is_stderr(environment)
        self._children: dict[int, int] = {}  # pid to pidfd

    def spawn(
        self,
        module: str,
        name: str,
        order: bytes,
        *,
        stdout: int | None = None,
        connection: int | None = None,
        ended: Ended = lambda _status: None,
    ) -> int:
        """Start a relay process and return its pid; ``ended`` receives its exit status.

        Raises OSError if the machine cannot start another process.
        """
        with _order_file(order) as given:
            return self.spawn_with_stdin(
                module, name, given, stdout=stdout, connection=connection, ended=ended
            )

    def spawn_with_stdin(
        self,
        module: str,
        name: str,
        stdin: int,
        *,
        stdout: int | None = None,
        connection: int | None = None,
        ended: Ended,
    ) -> int:
        """Do the same as ``spawn`` with any descriptor as the standard input."""
        program = (sys.executable, *_INTERPRETER_OPTIONS, "-c", _PROGRAM.format(module=module))
        actions: list[tuple[int, ...]] = [(os.POSIX_SPAWN_DUP2, stdin, 0)]
        with Path(os.devnull).open("wb") as null:
            actions.append((os.POSIX_SPAWN_DUP2, null.fileno() if stdout is None else stdout, 1))
            if connection is not None:
                actions.append((os.POSIX_SPAWN_DUP2, connection, CONNECTION_FD))
            pid = linux.spawn_apart((*program, str(_ROOT), name), self._environment, actions)
        self._watch(pid, ended)
        return pid

    async def start(self, module: str, name: str, order: bytes) -> None:
        """Start a relay process that listens, and return once it does. Raises Unavailable."""
        answer_end, given_end = os.pipe()
        try:
            pid = self.spawn(module, name, order, stdout=given_end)
        except OSError as error:
            os.close(answer_end)
            raise Unavailable(f"relay {name} could not be started: {error}") from error
        finally:
            os.close(given_end)
        try:
            answer = await _read_to_end(answer_end)
            if answer != READY:
                raise Unavailable(f"relay {name} did not start: {answer or 'it ended'}")
        except BaseException:
            self.kill(pid)  # no file would record it
            raise
        finally:
            os.close(answer_end)

    def kill(self, pid: int) -> None:
        """End a process that this agent started; do nothing if it has ended."""
        pidfd = self._children.get(pid)
        if pidfd is not None:
            linux.pidfd_send_signal(pidfd, signal.SIGKILL)

    def forget(self) -> None:
        """Stop tracking the processes; they run on."""
        for pidfd in self._children.values():
            asyncio.get_running_loop().remove_reader(pidfd)
            os.close(pidfd)
        self._children.clear()

    def _watch(self, pid: int, ended: Ended) -> None:
        # No other code waits for the process, so its pid cannot be reused before this does.
        pidfd = self._children[pid] = linux.pidfd_open(pid)
        loop = asyncio.get_running_loop()

        def reap() -> None:
            loop.remove_reader(pidfd)
            os.close(self._children.pop(pid))
            ended(_exit_status(pid))

        loop.add_reader(pidfd, reap)


class SpareProcess:
    """A relay process that waits for one connection (``agent.relay.spare``). Raises OSError."""

    def __init__(self, spawner: RelaySpawner, name: str) -> None:
        self._ended: Ended | None = None
        self._channel, theirs = socket.socketpair()
        try:
            spawner.spawn_with_stdin(SPARE_MODULE, name, theirs.fileno(), ended=self._on_exit)
        except OSError:
            self.close()
            raise
        finally:
            theirs.close()
        asyncio.get_running_loop().call_later(SPARE_LIMIT_S, self.close)

    @property
    def is_waiting(self) -> bool:
        return self._channel.fileno() >= 0

    def hand_over(self, order: bytes, connection: int, ended: Ended) -> bool:
        """Pass a connection on, as ``RelaySpawner.spawn`` does; False if the process is gone."""
        try:
            with _order_file(order) as given:
                socket.send_fds(self._channel, [b"\0"], [given, connection])
        except OSError:
            return False
        finally:
            self.close()
        self._ended = ended
        return True

    def close(self) -> None:
        """Let the process exit, unless it has a connection."""
        self._channel.close()

    def _on_exit(self, status: int) -> None:
        self.close()
        if self._ended is not None:
            self._ended(status)


def _exit_status(pid: int) -> int:
    try:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    except ChildProcessError:
        return UNKNOWN_STATUS


async def kill(key: ProcessKey) -> None:
    """End the process with this key and wait until it is gone; do nothing if it is.

    Raises OutcomeUnknown if it does not end in time.
    """
    if not lives(key):
        return
    try:
        pidfd = linux.pidfd_open(key.pid)
    except ProcessLookupError:
        return
    try:
        # Check again: the pidfd may hold another process than the one checked first.
        if not lives(key):
            return
        with contextlib.suppress(ProcessLookupError):
            linux.pidfd_send_signal(pidfd, signal.SIGKILL)
        await _until_readable(pidfd)
    except TimeoutError:
        raise OutcomeUnknown(f"relay process {key.pid} did not exit after SIGKILL") from None
    finally:
        os.close(pidfd)


async def _read_to_end(descriptor: int) -> str:
    """Return the line that a relay process writes before it closes its standard output."""
    os.set_blocking(descriptor, False)
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    answer = b""
    loop.add_reader(descriptor, readable.set)
    try:
        async with asyncio.timeout(START_LIMIT_S):
            while len(answer) < ANSWER_BYTES_MAX:
                await readable.wait()
                readable.clear()
                try:
                    part = os.read(descriptor, ANSWER_BYTES_MAX)
                except BlockingIOError:
                    continue
                if not part:
                    break
                answer += part
    except TimeoutError:
        raise Unavailable(f"a relay did not respond in {START_LIMIT_S:.0f} s") from None
    finally:
        loop.remove_reader(descriptor)
    return answer.decode(errors="replace").strip()


async def _until_readable(descriptor: int) -> None:
    readable = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_reader(descriptor, readable.set)
    try:
        async with asyncio.timeout(KILL_LIMIT_S):
            await readable.wait()
    finally:
        loop.remove_reader(descriptor)


@contextlib.contextmanager
def _order_file(order: bytes) -> Iterator[int]:
    """Open a file in memory with the order: unlike a pipe, it never breaks or fills up."""
    descriptor = linux.memfd_create("relay-order")
    try:
        os.write(descriptor, order)
        os.lseek(descriptor, 0, os.SEEK_SET)
        yield descriptor
    finally:
        os.close(descriptor)
