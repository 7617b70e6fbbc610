"""Every error that borg can send from behind ssh becomes a sentence with a code."""

from __future__ import annotations

import json
import subprocess

import pytest

from tests.source_tree import ROOT
from vault.engines import PYTHON

# Runs under Debian's Python, and knows all errors that `borg serve` raises itself.
_PROGRAM = """
import inspect, json, sys
sys.path.append(sys.argv[1])
from borg import locking, remote, repository
from borg.crypto import file_integrity
from borg.helpers import Error
from vault.engine.faults import explained

def sent(name, *args):
    message = f"{name}: it failed".encode()
    return remote.RemoteRepository.RPCError(
        {b"exception_class": name.encode(), b"exception_args": args, b"exception_short": [message]}
    )

owners = (locking, remote, repository, repository.Repository, file_integrity)
kinds = {each.__name__ for owner in owners for each in vars(owner).values() if inspect.isclass(each)
         and issubclass(each, Error)} - {"Error", "ErrorWithTraceback"}
errors = {name: sent(name, b"/srv/borg/main") for name in kinds}
errors["OSError"] = sent("OSError", 28, b"No space left on device")
errors["quota"] = sent("OSError", 122, b"Disk quota exceeded")
errors["PermissionError"] = sent("PermissionError", 13, b"Permission denied")
errors["FileNotFoundError"] = sent("FileNotFoundError", 2, b"No such file or directory")
found = {name: explained(each, "ssh://borg@backup/srv/borg/main") for name, each in errors.items()}
print(json.dumps({name: [fault.code, fault.detail] for name, fault in found.items()}))
"""


@pytest.fixture(scope="module")
def found() -> dict[str, tuple[str, str]]:
    command = (PYTHON, "-I", "-c", _PROGRAM, str(ROOT))
    done = subprocess.run(command, capture_output=True, check=False, text=True)
    assert done.returncode == 0, done.stderr
    errors: dict[str, tuple[str, str]] = json.loads(done.stdout)
    return errors


def test_no_error_of_borg_is_unknown(found: dict[str, tuple[str, str]]) -> None:
    assert len(found) > 20
    assert [name for name, (code, _) in found.items() if code == "internal"] == []
    assert [name for name, (_, detail) in found.items() if "b'" in detail] == []


@pytest.mark.parametrize(
    ("name", "code", "detail"),
    [
        ("OSError", "disk_full", "is full"),
        ("quota", "disk_full", "is full"),
        ("StorageQuotaExceeded", "disk_full", "has reached its quota"),
        ("InsufficientFreeSpaceError", "disk_full", "is full"),
        ("LockTimeout", "unavailable", "ClientAliveInterval"),
        ("PermissionError", "unavailable", "the remote user cannot access"),
        ("PathNotAllowed", "unfit_place", "add --restrict-to-path /srv/borg/main"),
    ],
)
def test_errors_say_what_to_do(
    found: dict[str, tuple[str, str]], name: str, code: str, detail: str
) -> None:
    assert found[name][0] == code
    assert detail in found[name][1]
