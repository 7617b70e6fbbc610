"""Runs a real sshd on the loopback, which stands for the host of an import source.

with source_host(directory) as host:
    place = host.admit(vault, "files", "/srv/vms")
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import psutil

from shared.errors import Unavailable
from shared.messages.source_calls import HostKeyRead, ReadHostKey
from shared.messages.vault import VaultRequest
from shared.parts.import_sources import SourcePlace
from tests.vault.vault_process import VaultProcess

A = TypeVar("A")

LIMIT_S = 60.0


class SourceHost:
    """Programs in ``programs`` come before all others in a login; ``home`` is its home."""

    def __init__(self, directory: Path, port: int, process: subprocess.Popen[bytes]) -> None:
        self.port = port
        self.home = directory / "home"
        self.programs = directory / "programs"
        self.authorized_keys = directory / "authorized"
        self._process = process

    def url(self, kind: str, path: Path | str = "") -> str:
        return f"{kind}://root@127.0.0.1:{self.port}{path}"

    def admit(self, vault: VaultProcess, kind: str, path: Path | str = "") -> SourcePlace:
        """Confirm this host's key, and let a vault in."""
        url = self.url(kind, path)
        read = ask(vault, ReadHostKey(url=url), HostKeyRead)
        self.authorized_keys.write_text(f"{read.authorized_line}\n")
        return SourcePlace(source=f"source-{kind}-{self.port}", url=url, host_key=read.host_key)

    def add_program(self, name: str, script: str) -> Path:
        path = self.programs / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)
        return path

    def sessions(self, name: str = "") -> list[psutil.Process]:
        """Return the processes of all logins, or those whose name begins so."""
        found = []
        for each in psutil.Process(self._process.pid).children(recursive=True):
            with contextlib.suppress(psutil.Error):
                if each.name().startswith(name) and each.status() != psutil.STATUS_ZOMBIE:
                    found.append(each)
        return found

    def signal_sessions(self, name: str, number: int = signal.SIGKILL) -> None:
        """Killing ``sshd`` cuts the connections; stopping it makes them silent."""
        for each in self.sessions(name):
            with contextlib.suppress(psutil.Error):
                each.send_signal(number)


@contextlib.contextmanager
def source_host(
    directory: Path, environment: Mapping[str, str] | None = None, inside: Sequence[str] = ()
) -> Iterator[SourceHost]:
    """Run an sshd, which needs root. ``inside`` are words before it, such as those of nsenter."""
    for each in ("home", "programs"):
        (directory / each).mkdir(parents=True, exist_ok=True)
    subprocess.run((*inside, "mkdir", "-p", "-m", "755", "/run/sshd"), check=True)
    host_key = directory / "host-key"
    if not host_key.exists():
        subprocess.run(("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", host_key), check=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port: int = free.getsockname()[1]
    path = f"{directory / 'programs'}:{os.defpath}"
    variables = {"PATH": path, "HOME": str(directory / "home"), **(environment or {})}
    options = {
        "HostKey": host_key,
        "AuthorizedKeysFile": directory / "authorized",
        "ListenAddress": "127.0.0.1",
        "PidFile": "none",
        "StrictModes": "no",
        "UsePAM": "no",
        "KexAlgorithms": "curve25519-sha256",  # the default costs each login a tenth of a second
        "SetEnv": " ".join(f'"{name}={value}"' for name, value in variables.items()),
    }
    given = (word for key, value in options.items() for word in ("-o", f"{key}={value}"))
    command = (*inside, "/usr/sbin/sshd", "-D", "-e", "-f", os.devnull, "-p", str(port), *given)
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        host = SourceHost(directory, port, process)
        try:
            await_true(lambda: process.poll() is not None or _listens(port))
            assert process.poll() is None, "sshd has ended"
            yield host
        finally:
            host.signal_sessions("")
            process.terminate()


def ask(vault: VaultProcess, request: VaultRequest, kind: type[A]) -> A:
    """Ask again while the vault waits for the source; raises every other refusal."""
    deadline_s = time.monotonic() + LIMIT_S
    while True:
        try:
            return vault.call(request, kind)
        except Unavailable as error:
            if type(error) is not Unavailable or time.monotonic() > deadline_s:
                raise


def await_true(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
