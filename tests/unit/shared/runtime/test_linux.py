"""Tests the system calls, also as a Python without its own functions for them makes them."""

import os
import signal
import subprocess

import pytest

from shared.runtime import linux


@pytest.fixture(autouse=True, params=["as-built", "without"])
def build(request, monkeypatch):
    if request.param == "without":
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(os, "pidfd_open", raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


def test_file_in_memory_is_not_inherited():
    with os.fdopen(linux.memfd_create("secret"), "rb") as file:
        assert not os.get_inheritable(file.fileno())
        assert os.path.realpath(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:secret")


def test_signal_reaches_only_the_opened_process():
    with subprocess.Popen(("sleep", "60")) as process:
        pidfd = linux.pidfd_open(process.pid)
        linux.pidfd_send_signal(pidfd, signal.SIGKILL)
    assert process.returncode == -signal.SIGKILL
    with os.fdopen(pidfd), pytest.raises(ProcessLookupError):
        linux.pidfd_send_signal(pidfd, signal.SIGKILL)
