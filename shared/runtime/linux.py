"""Makes the Linux system calls that some builds of Python lack.

Those of conda-forge are compiled against the headers of an old kernel. Standard library only, since
relay processes use it. All functions raise OSError.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping, Sequence

_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
# These numbers are the same on all architectures that Debian supports for KVM.
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434
_SETSID = "/usr/bin/setsid"


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file in memory, which may be sealed and is not inherited."""
    flags = _MFD_CLOEXEC | _MFD_ALLOW_SEALING
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, flags)
    return _call("memfd_create", name.encode(), flags)


def pidfd_open(pid: int) -> int:
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _call("syscall", _PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _call("syscall", _PIDFD_SEND_SIGNAL, pidfd, int(number), None, 0)


def spawn_apart(
    words: Sequence[str], environment: Mapping[str, str], actions: Sequence[tuple[int, ...]]
) -> int:
    """Start a program in a session of its own, which no signal to this group reaches.

    Returns its pid.
    """
    try:
        return os.posix_spawn(
            words[0], list(words), environment, file_actions=actions, setsigmask=(), setsid=True
        )
    except NotImplementedError:
        # It replaces itself with the program, since a new process leads no group.
        words = [_SETSID, *words]
        return os.posix_spawn(_SETSID, words, environment, file_actions=actions, setsigmask=())


def _call(function: str, *arguments: int | bytes | None) -> int:
    import ctypes  # It takes memory, and Debian's Python never gets here.

    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments)
    if result < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return result
