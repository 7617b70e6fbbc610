"""Adds the Linux calls that conda-forge's Python lacks, for releases that take them for granted.

The present one does not (`shared/runtime/linux.py`). The text of this module is appended to the
package `shared` of an unpacked release, so it imports nothing of NovaCron.
"""

import fcntl
import os
import signal


def _libc(function, *arguments):
    import ctypes

    if (result := getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments)) < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return result


def _posix_spawn(*arguments, setsid=False, _real=os.posix_spawn, **options):
    return _real(*arguments, **options, **({"setpgroup": 0} if setsid else {}))


if not hasattr(os, "memfd_create"):
    os.MFD_CLOEXEC, os.MFD_ALLOW_SEALING = 1, 2
    os.memfd_create = lambda name, flags=1: _libc("memfd_create", name.encode(), flags)
    os.pidfd_open = lambda pid, flags=0: _libc("syscall", 434, pid, flags)
    os.posix_spawn = _posix_spawn
    signal.pidfd_send_signal = lambda fd, number: _libc("syscall", 424, fd, int(number), None, 0)
    fcntl.F_ADD_SEALS = 1033
    fcntl.F_SEAL_SEAL, fcntl.F_SEAL_SHRINK, fcntl.F_SEAL_GROW, fcntl.F_SEAL_WRITE = 1, 2, 4, 8
