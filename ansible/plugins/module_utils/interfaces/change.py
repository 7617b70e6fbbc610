"""Applies a change of a node's interfaces, and rolls it back unless it is confirmed in time.

    network_change.py apply | rollback | restore

The role installs this file as a program, so it imports nothing else of the collection. `apply` is
the main process of a transient unit with a time limit, and `rollback` runs whenever that unit
ends. After a loss of power, `restore` puts the saved files back before the network starts.

A change is pending from before its first step until it is confirmed or rolled back, that is, while
the file ``PENDING`` exists.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypedDict

PROGRAM = "/usr/local/lib/novacron/network_change.py"
UNIT = "novacron-network-change.service"
DIRECTORY = Path("/var/lib/novacron/network")
PENDING, OUTCOME = DIRECTORY / "pending.json", DIRECTORY / "outcome.json"
# Comments in the files may have any encoding.
ENCODING: dict[str, Any] = {"encoding": "utf-8", "errors": "surrogateescape"}
# `ifup` takes seconds. If a hook of it hangs, the rollback must still restore the addresses.
COMMAND_LIMIT_S = 120
ROLLBACK_LIMIT_S = 300
# `ifup` only warns if a stanza's `pre-up`, `up` or `post-up` command fails.
_FAILED_HOOK = "up cmd '(?!/etc/network/if-)"
_IFUP = ("ifup", "--skip-upperifaces")
# Lets the playbook get its answer before the network is interrupted.
_HEAD_START_S = 2


class Side(TypedDict):
    """The content of the files that change, and the interfaces to bring up, the lowest first."""

    files: dict[str, str]
    up: list[str]


class Saved(TypedDict):
    is_up: bool
    mtu: int
    has_ipv6: bool
    addresses: list[str]
    gateways: list[str]


class Change(TypedDict):
    """Both directions begin by resetting the ``nics`` and deleting the ``virtual`` interfaces.

    ``ports``, such as taps, must stay in their bridges.
    """

    forward: Side
    back: Side
    nics: list[str]
    virtual: list[str]
    saved: dict[str, Saved]
    ports: dict[str, str]


class Pending(Change):
    """``deadline_s`` is on the monotonic clock. ``reason`` says why it is being rolled back."""

    id: str
    deadline_s: float
    is_applied: bool
    reason: str


class Outcome(TypedDict):
    """``errors`` are those of the rollback."""

    id: str
    is_confirmed: bool
    reason: str
    errors: list[str]


def begin(change: Change, id_: str, limit_s: int) -> None:
    """Save a change and start its unit; hold ``locked``. Raises OSError, with nothing changed."""
    deadline_s = time.monotonic() + limit_s
    _save(
        PENDING, {**change, "id": id_, "deadline_s": deadline_s, "is_applied": False, "reason": ""}
    )
    program = ("/usr/bin/python3", "-I", PROGRAM)
    try:
        run(
            *("systemd-run", f"--unit={UNIT}", "--collect", "--no-block"),
            "--description=NovaCron change of the network, which awaits its confirmation",
            f"--property=RuntimeMaxSec={limit_s}",
            f"--property=TimeoutStopSec={ROLLBACK_LIMIT_S}",
            f"--property=ExecStopPost={' '.join(program)} rollback",
            *(*program, "apply"),
        )
    except OSError:
        PENDING.unlink()
        raise


def confirm(id_: str) -> bool:
    """Make a change permanent, and return whether it was still pending."""
    with locked():
        change = pending()
        if change is None or change["id"] != id_ or change["reason"]:
            return False
        _end(Outcome(id=id_, is_confirmed=True, reason="", errors=[]))
    run("systemctl", "stop", UNIT)
    return True


def abort(id_: str, reason: str) -> None:
    """Have the unit roll a change back now."""
    with locked():
        if (change := pending()) is not None and change["id"] == id_:
            _save(PENDING, {**change, "reason": change["reason"] or reason})
            run("systemctl", "stop", "--no-block", UNIT)


def pending() -> Pending | None:
    change: Pending | None = _load(PENDING)
    return change


def outcome() -> Outcome | None:
    last: Outcome | None = _load(OUTCOME)
    return last


def apply() -> None:
    time.sleep(_HEAD_START_S)
    with locked():
        if (change := pending()) is None:
            return
        if errors := _switch(change, change["forward"]):
            _save(PENDING, {**change, "reason": "; ".join(errors)})
            return
        _save(PENDING, {**change, "is_applied": True})
    signal.pause()


def rollback() -> None:
    with locked():
        if (change := pending()) is None:
            return
        is_late = time.monotonic() >= change["deadline_s"]
        cause = "it was not confirmed in time" if is_late else "its unit was stopped"
        reason = change["reason"] or cause
        errors = _switch(change, change["back"], change["saved"])
        for name, saved in change["saved"].items():
            errors += _restore_addresses(name, saved)
        _end(Outcome(id=change["id"], is_confirmed=False, reason=reason, errors=errors))


def restore() -> None:
    with locked():
        if (change := pending()) is not None:
            for path, text in change["back"]["files"].items():
                _write(Path(path), text)
            _end(
                Outcome(id=change["id"], is_confirmed=False, reason="the node rebooted", errors=[])
            )


def _switch(change: Change, side: Side, saved: dict[str, Saved] | None = None) -> list[str]:
    """Go to one side of a change from any state between the two, and return the errors.

    `ifdown` and `ifreload` are of no use here: they remove only what ifupdown2 has recorded, which
    is nothing after ifupdown or a crash, and they touch other interfaces.
    """
    errors = []
    for path, text in side["files"].items():
        try:
            _write(Path(path), text)
        except OSError as error:
            errors.append(f"{path} cannot be written: {error}")
    if errors and saved is None:
        return errors
    for name in change["virtual"]:
        # Deleting an interface deletes its VLANs.
        errors += _try("ip", "link", "delete", "dev", name) if _exists(name) else []
    for name in change["nics"]:
        errors += _try("ip", "link", "set", "dev", name, "nomaster", "down")
        errors += _try("ip", "address", "flush", "dev", name)
        if saved is not None:
            state = "up" if saved[name]["is_up"] else "down"
            errors += _try("ip", "link", "set", "dev", name, "mtu", str(saved[name]["mtu"]), state)
            # ifupdown2 disables IPv6 on a bridge's port.
            if saved[name]["has_ipv6"]:
                errors += _try("sysctl", "--write", f"net/ipv6/conf/{name}/disable_ipv6=0")
    # For its lock. Only a boot creates the directory.
    Path("/run/network").mkdir(exist_ok=True)
    if saved is None and side["up"]:
        return errors + _try(*_IFUP, *side["up"], fatal_warning=_FAILED_HOOK)
    # One that fails must not keep the others down.
    if side["up"] and _try(*_IFUP, *side["up"]):
        errors += [error for name in side["up"] for error in _try(*_IFUP, name)]
    return errors


def _restore_addresses(name: str, saved: Saved) -> list[str]:
    """Add what `ifup` has not restored, even with exit status 0, and return the errors."""
    errors = []
    for address in saved["addresses"]:
        errors += _try("ip", "address", "add", address, "dev", name)
    for gateway in saved["gateways"]:
        errors += _try("ip", "route", "add", "default", "via", gateway, "dev", name, "onlink")
    return [error for error in errors if "File exists" not in error and "assigned" not in error]


def _exists(name: str) -> bool:
    return not _try("ip", "link", "show", "dev", name)


def _end(result: Outcome) -> None:
    # The removal decides: an outcome counts only once its change is no longer pending.
    _save(OUTCOME, result)
    PENDING.unlink()
    _sync(DIRECTORY)


@contextmanager
def locked() -> Iterator[None]:
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    with (DIRECTORY / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _load(path: Path) -> Any:
    try:
        return json.loads(path.read_text())
    except FileNotFoundError:
        return None


def _save(path: Path, record: object) -> None:
    _write(path, json.dumps(record), 0o600)


def _write(path: Path, text: str, mode: int = 0o644) -> None:
    """Replace a file atomically and durably. `source DIRECTORY/*` skips the hidden draft."""
    path = path.resolve()
    draft = path.with_name(f".{path.name}.novacron")
    with draft.open("w", **ENCODING) as file:
        draft.chmod(path.stat().st_mode if path.exists() else mode)
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    draft.rename(path)
    _sync(path.parent)


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _try(*command: str, fatal_warning: str = "") -> list[str]:
    try:
        run(*command, fatal_warning=fatal_warning)
    except OSError as error:
        return [str(error)]
    return []


def run(*command: str, fatal_warning: str = "") -> str:
    """Return a command's output. Raises OSError with its message."""
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"}
    try:
        done = subprocess.run(
            command,
            check=False,
            capture_output=True,
            stdin=subprocess.DEVNULL,
            env=environment,
            timeout=COMMAND_LIMIT_S,
        )
    except subprocess.TimeoutExpired as error:
        raise OSError(str(error)) from error
    message = " ".join(done.stderr.decode(errors="replace").split())
    if done.returncode != 0 or (fatal_warning and re.search(fatal_warning, message)):
        raise OSError(f"`{' '.join(command)}` failed: {message}")
    return done.stdout.decode(errors="replace")


if __name__ == "__main__":
    {"apply": apply, "rollback": rollback, "restore": restore}[sys.argv[1]]()
