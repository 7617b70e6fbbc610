"""Runs a real vault in a directory, and plays the replicas and nodes that connect to it.

with running_vault(directory, certificates) as vault:
    vault.call(MakeTarget(target="target-1", url=str(directory / "backups")), TargetMade)
"""

from __future__ import annotations

import contextlib
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TypeVar

from shared.derived.problems import error_of
from shared.messages.vault import (
    CALL_MAGIC,
    Refused,
    Stage,
    VaultAnswer,
    VaultJobState,
    VaultPlace,
    VaultRequest,
)
from shared.relay import link as relay_link
from shared.relay.pump import Pump
from shared.runtime.codec import pack, unpack
from shared.transport.tls import Identity, ProcessRole
from tests.source_tree import ROOT
from tests.worlds.agent.relay_world import CELL, Certificates

NAME = "v1"
NODE = "n1"
# A vault starts within a second; a loaded machine takes longer.
START_LIMIT_S = 30.0
WORK_LIMIT_S = 60.0

A = TypeVar("A")


def start_vault(
    config: Path, port: int, address: str = "127.0.0.1", environment: dict[str, str] | None = None
) -> subprocess.Popen[bytes]:
    """Start a vault with a configuration, and return once it accepts connections."""
    command = (sys.executable, "-m", "vault", "--config", str(config))
    process = subprocess.Popen(command, cwd=ROOT, env=environment)
    deadline_s = time.monotonic() + START_LIMIT_S
    while True:
        assert process.poll() is None, "the vault has ended"
        with contextlib.suppress(ConnectionRefusedError):
            socket.create_connection((address, port)).close()
            return process
        assert time.monotonic() < deadline_s, "the vault does not start"
        time.sleep(0.02)


class VaultProcess:
    """A vault that can be stopped, killed and started again."""

    def __init__(self, directory: Path, certificates: Certificates, min_age_days: float) -> None:
        self.state_dir = directory / "vault"
        own = certificates.issue(NAME, role=ProcessRole.VAULT)
        self._replica = certificates.issue("r1", role=ProcessRole.REPLICA)
        self._node = certificates.issue(NODE)
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.config = directory / "vault.toml"
        self.config.write_text(
            f'name = "{NAME}"\naddress = "127.0.0.1"\nlisten = "127.0.0.1:{self.port}"\n'
            f'state_dir = "{self.state_dir}"\nmin_age_days = {min_age_days}\n[tls]\n'
            f'ca = "{own.ca}"\npeers_ca = "{own.ca}"\n'
            f'certificate = "{own.certificate}"\nkey = "{own.key}"\n'
        )
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def place(self) -> VaultPlace:
        return VaultPlace(name=NAME, address=f"127.0.0.1:{self.port}")

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Start the vault, and return once it accepts connections."""
        self._process = start_vault(self.config, self.port)

    def stop(self, number: int = signal.SIGTERM) -> None:
        """End the vault as systemd does, or by another signal."""
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait(START_LIMIT_S)
            self._process = None

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Let the vault hang for the length of the block."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def call(self, request: VaultRequest, kind: type[A]) -> A:
        """Send a request as a replica does; raises the error that the vault refuses with."""
        answer = self.answer(request)
        if isinstance(answer, Refused):
            raise error_of(answer.problem)
        assert isinstance(answer, kind)
        return answer

    def answer(self, request: VaultRequest) -> VaultAnswer:
        context = relay_link.client_context(self._replica)
        with (
            socket.create_connection(("127.0.0.1", self.port), START_LIMIT_S) as connection,
            context.wrap_socket(connection) as link,
        ):
            data = pack(request)
            link.sendall(CALL_MAGIC + struct.pack("!I", len(data)) + data)
            with link.makefile("rb") as answers:
                (length,) = struct.unpack("!I", answers.read(4))
                return unpack(answers.read(length), VaultAnswer)  # type: ignore[arg-type]

    def until(self, request: VaultRequest, *stages: Stage) -> VaultJobState:
        """Repeat a request as a leader does, until the work is at one of some stages."""
        deadline_s = time.monotonic() + WORK_LIMIT_S
        while True:
            state = self.call(request, VaultJobState)
            is_opening = state.stage is Stage.WAITING and not state.tokens
            if state.base_missing or (state.stage in stages and not is_opening):
                return state
            assert time.monotonic() < deadline_s, (state, state.problem)
            time.sleep(0.05)

    def relay(self, local: socket.socket, token: str) -> threading.Thread:
        """Connect a node's socket with the vault, as a relay process does, until one end closes."""
        peer = str(Identity(CELL, ProcessRole.VAULT, NAME))
        link = relay_link.call(("127.0.0.1", self.port), self._node, peer, bytes.fromhex(token))

        def run() -> None:
            with local, link:
                Pump(local, link, 5.0).run()

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread


@contextlib.contextmanager
def running_vault(
    directory: Path, certificates: Certificates, *, min_age_days: float = 0
) -> Iterator[VaultProcess]:
    """Run a vault for the length of the block; its state stays in ``directory``."""
    vault = VaultProcess(directory, certificates, min_age_days)
    vault.start()
    try:
        yield vault
    finally:
        vault.stop()
