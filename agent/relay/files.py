"""Records in files which process holds a relay's name, so that a later agent finds it.

A process is identified by pid, start time and boot, since another process may have got its pid
meanwhile. A file appears complete or not at all, and never replaces another: the process that made
it holds the name. The files need not be durable: no process outlives a crash of the machine.
Standard library only, since relay processes use it.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import NamedTuple

BOOT_ID_FILE = Path("/proc/sys/kernel/random/boot_id")
# Far longer than any process that has a list with the token may run.
USED_TTL_S = 3600.0

_KINDS = ("dial", "used", "draft", "export")
# The files that belong to a process's own.
_BESIDE = {".dial": (".sock", ".gate"), ".export": (".place", ".fault")}


class ProcessKey(NamedTuple):
    """A unique identity of a process; ``started`` is in clock ticks since boot."""

    pid: int
    started: int
    boot: str


# Holds a name without a process.
NOBODY = ProcessKey(0, 0, "")


def used_file(directory: Path, name: str) -> Path:
    """Return the file that marks a token as used, by the process in it, or revoked (``NOBODY``)."""
    return directory / f"{name}.used"


def dial_file(directory: Path, name: str) -> Path:
    return directory / f"{name}.dial"


def export_file(directory: Path, name: str) -> Path:
    """Return the file that names the process of a relay to a vault's export."""
    return directory / f"{name}.export"


def place_file(directory: Path, name: str) -> Path:
    """Return the file with the vault's address and the token, for such a relay."""
    return directory / f"{name}.place"


def fault_file(directory: Path, name: str) -> Path:
    """Return the file in which such a relay writes why QEMU's last connection failed."""
    return directory / f"{name}.fault"


def socket_file(directory: Path, name: str) -> Path:
    return directory / f"{name}.sock"


def key_of(pid: int) -> ProcessKey | None:
    """Return the key of a living process; None for one that has ended or is a zombie."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The process name in parentheses may contain anything.
    fields = text.rpartition(")")[2].split()
    # Other threads outlive the first one while they wait for a disk.
    if fields[0] in "ZX" and int(fields[17]) <= 1:
        return None
    return ProcessKey(pid, int(fields[19]), BOOT_ID_FILE.read_text(encoding="ascii").strip())


def own_key() -> ProcessKey:
    key = key_of(os.getpid())
    assert key is not None, "this process is alive"
    return key


def lives(key: ProcessKey) -> bool:
    return key != NOBODY and key_of(key.pid) == key


def claim(path: Path, key: ProcessKey) -> bool:
    """Record ``key`` as the holder of ``path``; return False if it has a holder already."""
    draft = path.with_suffix(f".{os.getpid()}.draft")
    draft.write_text(f"{key.pid} {key.started} {key.boot}\n", encoding="ascii")
    try:
        os.link(draft, path)  # unlike a rename, a link never replaces
    except FileExistsError:
        return False
    finally:
        draft.unlink()
    return True


def holder(path: Path) -> ProcessKey | None:
    """Return the holder that a file records; None if there is no file."""
    try:
        words = path.read_text(encoding="ascii").split()
    except FileNotFoundError:
        return None
    except UnicodeDecodeError:
        return NOBODY
    if len(words) != 3 or not (words[0].isdecimal() and words[1].isdecimal()):
        return NOBODY  # revoked, or written just before a crash of the machine
    return ProcessKey(int(words[0]), int(words[1]), words[2])


def sweep(directory: Path) -> None:
    """Remove the files of processes that ended long ago."""
    for path in (each for kind in _KINDS for each in directory.glob(f"*.{kind}")):
        with contextlib.suppress(FileNotFoundError):
            old = time.time() - path.stat().st_mtime > USED_TTL_S
            if not old or lives(holder(path) or NOBODY):
                continue
            for suffix in _BESIDE.get(path.suffix, ()):
                path.with_suffix(suffix).unlink(missing_ok=True)
            path.unlink()
