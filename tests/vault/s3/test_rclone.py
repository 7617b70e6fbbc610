"""rclone keeps to its limits, dies with its engine, and works under the vault's unit."""

from __future__ import annotations

import os
import re
import select
import subprocess
import sys
import time
from pathlib import Path

import pytest

from shared.runtime import linux
from tests.lab.commands import run
from tests.lab.radosgw import ENDPOINT, VAULT_KEY, Gateway
from vault.bucket.manifest import sha256_of

ROOT = Path(__file__).parents[3]
_BUCKET = f"""
import os, sys, time
from pathlib import Path
from vault.bucket.s3 import S3Bucket
root = Path(sys.argv[2])
def bucket(mib_per_s=0):
    return S3Bucket(sys.argv[1], {ENDPOINT!r}, "", *{tuple(VAULT_KEY)!r}, mib_per_s)
"""
_SLOW = """
def report(done, total):
    print(done, flush=True)
    sys.stdin.read()
    os._exit(1)
bucket(1).upload(root, ["file"], report, force=False)
"""
# Other system calls fail with EPERM, and no memory is both writable and executable.
_CONFINED = """
import ctypes, resource
seccomp, number = ctypes.CDLL("libseccomp.so.2"), ctypes.c_uint32
seccomp.seccomp_init.restype = ctypes.c_void_p
rules = ctypes.c_void_p(seccomp.seccomp_init(number(0x50001)))
for name in sys.argv[3:]:
    call = seccomp.seccomp_syscall_resolve_name(name.encode())
    seccomp.seccomp_rule_add(rules, number(0x7FFF0000), call, 0)
ctypes.CDLL(None).prctl(65, 1, 0, 0, 0)
assert seccomp.seccomp_load(rules) == 0
for _ in range(2):
    bucket().upload(root, ["file"], lambda *_: None, force=False)
bucket().download(root / "to", ["file"], time.time() + 1, lambda *_: None)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss // 1024)
"""


def system_calls(names: str) -> set[str]:
    found = set()
    for name in names.split():
        if name.startswith("@"):
            lines = run("systemd-analyze", "syscall-filter", name).splitlines()[1:]
            found |= system_calls(" ".join(line for line in lines if "#" not in line))
        else:
            found.add(name)
    return found


@pytest.mark.parametrize("end", ["kill", "exit"])
def test_a_limited_upload_ends_with_its_engine(gateway: Gateway, tmp_path: Path, end: str) -> None:
    (tmp_path / "file").write_bytes(bytes(60 << 20))
    command = [sys.executable, "-c", _BUCKET + _SLOW, gateway.create_bucket(), str(tmp_path)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, cwd=ROOT) as engine:
        assert engine.stdin
        assert engine.stdout
        assert int(engine.stdout.readline()) < 20 << 20
        pid = int(Path(f"/proc/{engine.pid}/task/{engine.pid}/children").read_text())
        assert b"KEY" not in Path(f"/proc/{pid}/cmdline").read_bytes()
        rclone = linux.pidfd_open(pid)
        # Stopped, so that it cannot end by writing to the closed pipe.
        run("kill", "-STOP", pid)
        (engine.kill if end == "kill" else engine.stdin.close)()
    has_ended = select.select([rclone], [], [], 10)[0]
    os.close(rclone)
    if not has_ended:
        run("kill", "-KILL", pid)
    assert has_ended


@pytest.mark.parametrize("mib", [70, pytest.param(600, marks=pytest.mark.long)])
def test_a_segment_travels_in_parts_under_the_units_filter(
    gateway: Gateway, tmp_path: Path, mib: int
) -> None:
    unit = (ROOT / "systemd/novacron-vault.service").read_text()
    calls: set[str] = set()
    for is_denied, names in re.findall(r"^SystemCallFilter=(~?)(.*)", unit, re.MULTILINE):
        calls = calls - system_calls(names) if is_denied else calls | system_calls(names)
    with (tmp_path / "file").open("wb") as file:
        file.writelines(time.time_ns().to_bytes(8) * (1 << 17) for _ in range(mib))
    url = gateway.create_bucket()
    command = [sys.executable, "-c", _BUCKET + _CONFINED, url, str(tmp_path), *calls]

    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True)

    [stored] = gateway.bucket(url).versions()
    assert stored.etag.endswith(f"-{-(-mib // 8)}")
    assert sha256_of(tmp_path / "to/file") == sha256_of(tmp_path / "file")
    assert int(done.stdout) < 200
