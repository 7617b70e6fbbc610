"""Faults of the replicas that run OVN's databases.

A fault strikes at once, and lasts until its ``undo`` stack is closed.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from msgspec import Struct

from tests.lab.cluster import Lab
from tests.lab.configs import Replica
from tests.lab.link import wait_until
from tests.lab.processes import ProcessKey, is_alive, key_of, send

# Of guests, if no copy of the south database is left.
PAUSE_MAX_S = 2.0


class Fault(Struct, frozen=True):
    """``strike`` gets the lab, the leader's name and the stack. Guests may pause for so long."""

    name: str
    strike: Callable[[Lab, str, ExitStack], None]
    pause_max_s: float = 0.0


def kill(lab: Lab, program: str, undo: ExitStack) -> None:
    """Kill any program of the lab, which is not started again meanwhile."""
    key = _key(lab, program)
    lab.link.set_restart(program, False)
    undo.callback(lab.link.set_restart, program, True)
    send(key, signal.SIGKILL)


def freeze(lab: Lab, program: str, undo: ExitStack) -> None:
    """Let any program of the lab stand still; its children go on."""
    undo.enter_context(lab.link.stopped(program))


def restart(lab: Lab, leader: str, undo: ExitStack) -> None:
    """End a replica in order, as an upgrade does; the supervisor starts it again."""
    key = _key(lab, leader)
    send(key, signal.SIGTERM)
    undo.callback(wait_until, lambda: not is_alive(key), f"{leader} to end")


def kill_databases(lab: Lab, leader: str, undo: ExitStack) -> None:
    """Kill what the leader has started, and not the leader."""
    for key in databases_of(lab, leader):
        send(key, signal.SIGKILL)


def freeze_databases(lab: Lab, leader: str, undo: ExitStack) -> None:
    """Let all stand still that the leader has started, and not the leader."""
    for key in databases_of(lab, leader):
        send(key, signal.SIGSTOP)
        undo.callback(send, key, signal.SIGCONT)


def delete_databases(lab: Lab, leader: str, undo: ExitStack) -> None:
    """Kill the leader, and delete OVN's files on all replicas: the next one has no copy."""
    kill(lab, leader, undo)
    for replica in lab.replicas:
        shutil.rmtree(files_of(replica))


def block_databases(lab: Lab, leader: str, undo: ExitStack) -> None:
    """Kill the leader's databases, and keep it from their files, as a broken disk would."""
    files = files_of(next(each for each in lab.replicas if each.name == leader))
    before = files.stat()
    undo.callback(shutil.chown, files, before.st_uid)
    undo.callback(files.chmod, before.st_mode)
    shutil.chown(files, 0)
    files.chmod(0o700)
    kill_databases(lab, leader, undo)


FAULTS = (
    Fault("leader-killed", kill),
    Fault("leader-frozen", freeze),
    Fault("leader-restarted", restart),
    Fault("databases-killed", kill_databases),
    Fault("databases-frozen", freeze_databases),
    Fault("databases-deleted", delete_databases, PAUSE_MAX_S),
)


def files_of(replica: Replica) -> Path:
    return replica.directory / "data" / "ovn"


def programs_of(lab: Lab, replica: str) -> list[str]:
    """Return the names of OVN's programs that a replica runs."""
    names = (_name(key) for key in _descendants(lab.link.pid_of(replica)))
    return sorted(name for name in names if name.startswith(("ovn-", "ovsdb-")))


def databases_of(lab: Lab, leader: str) -> list[ProcessKey]:
    assert "ovn-northd" in programs_of(lab, leader), f"{leader} does not serve"
    return _descendants(lab.link.pid_of(leader))


def _key(lab: Lab, program: str) -> ProcessKey:
    key = key_of(lab.link.pid_of(program))
    assert key is not None, f"{program} has just ended"
    return key


def _name(key: ProcessKey) -> str:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{key.pid}/comm").read_text().strip()
    return ""


def _descendants(pid: int) -> list[ProcessKey]:
    children: list[int] = []
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with contextlib.suppress(OSError):  # it has ended meanwhile
            children += map(int, (thread / "children").read_text().split())
    keys = [key for child in children if (key := key_of(child)) is not None]
    return [*keys, *(below for key in keys for below in _descendants(key.pid))]
