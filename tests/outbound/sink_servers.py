"""Runs Debian's ``rsyslogd`` and ``nats-server`` on loopback, and reads what they have got.

Both are context managers, and keep their port and files over ``kill`` and ``start``. Replicas need
``origin`` in ``hosts`` of ``[alerts]``, and ``ca`` there if the server has TLS.
"""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import signal
import ssl
import subprocess
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Self

import nats
from nats.js import JetStreamContext
from nats.js.api import RawStreamMsg
from nats.js.errors import NotFoundError

from shared.transport import client_tls
from tests.integration.replica_process import free_ports
from tests.sign_on.proxies import write_certificate

PAGE = Path(__file__).parents[2] / "docs" / "sinks.md"
ADDRESS = "127.0.0.1"
USER, PASSWORD = "novacron", "a password of NATS"
START_LIMIT_S = 60.0
POLL_S = 0.02


class Server:
    """``certificate`` is a file with certificate and key, and its CA's; ``True`` makes one."""

    scheme = ""

    def __init__(self, folder: Path, certificate: tuple[Path, Path] | bool = False) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        made = write_certificate(folder, ADDRESS) if certificate is True else certificate
        self.certificate, self.ca = made or (None, None)
        (self.port,) = free_ports(1)
        self.origin = f"{ADDRESS}:{self.port}"
        self.url = f"{self.scheme}{'' if certificate else '+tcp'}://{self.origin}"
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        print(f"--- log of {self.scheme}\n{(self.folder / 'log').read_text()[-4000:]}")

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                self._command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        listener = re.compile(rf":{self.port:04X} 0+:0+ 0A ")
        end = time.monotonic() + START_LIMIT_S
        while self._process.poll() is None and time.monotonic() < end:
            if listener.search(Path("/proc/net/tcp").read_text()):
                return
            time.sleep(POLL_S)
        self.kill()
        raise RuntimeError(f"it does not listen: {(self.folder / 'log').read_text()}")

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def freeze(self) -> None:
        """Stop the process; its kernel goes on taking connections and bytes."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)

    def _command(self) -> list[str]:
        raise NotImplementedError


class Rsyslog(Server):
    """Has the configuration of ``docs/sinks.md``, with another port and other files."""

    scheme = "syslog"

    def lines(self, word: str) -> list[str]:
        """Return the whole lines of ``event``, ``audit`` or ``test``, repeats too."""
        file = self.folder / f"{word}.log"
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def entries(self, word: str = "event") -> list[dict[str, Any]]:
        """Return their JSON, without lines that a kill has cut."""
        found = []
        for line in self.lines(word):
            with contextlib.suppress(ValueError):
                found.append(json.loads(line.partition(" ")[2]))
        return found

    def _command(self) -> list[str]:
        (text,) = re.findall(r"```rsyslog\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
        if self.certificate is None:
            text = re.sub(r"global\(.*?\)|StreamDriver\.\S+\"", "", text, flags=re.DOTALL)
        for example, real in (
            ('port="6514"', f'address="{ADDRESS}" port="{self.port}"'),
            ("/var/log/novacron", self.folder),
            ("/etc/ssl/logs/ca.crt", self.ca),
            ("/etc/ssl/logs/server.crt", self.certificate),
            ("/etc/ssl/logs/server.key", self.certificate),
        ):
            text = text.replace(example, str(real))
        file = self.folder / "rsyslog.conf"
        # It does not start without an action of the default rules.
        file.write_text(f"{text}*.* {self.folder}/own.log\n")
        for each in self.folder.glob("*.log"):
            if each.stat().st_size and not each.read_bytes().endswith(b"\n"):
                each.write_bytes(each.read_bytes() + b"\n")
        return [shutil.which("rsyslogd") or "/usr/sbin/rsyslogd", "-n", "-iNONE", "-f", str(file)]


class Nats(Server):
    """Has JetStream, and wants ``USER`` with ``PASSWORD``. ``settings`` replace both."""

    scheme = "nats"
    settings: str | None = None

    @contextlib.asynccontextmanager
    async def streams(self) -> AsyncIterator[JetStreamContext]:
        tls: ssl.SSLContext | None = self.ca and client_tls.trusting(ca_file=str(self.ca))
        client = await nats.connect(
            f"nats://{self.origin}", user=USER, password=PASSWORD, tls=tls, connect_timeout=30
        )
        try:
            yield client.jetstream(timeout=30)
        finally:
            await client.close()

    async def messages(self, stream: str) -> list[RawStreamMsg]:
        """Return what a stream has; nothing if it is missing."""
        found = []
        async with self.streams() as streams:
            with contextlib.suppress(NotFoundError):
                state = (await streams.stream_info(stream)).state
                for number in range(max(state.first_seq, 1), state.last_seq + 1):
                    with contextlib.suppress(NotFoundError):
                        found.append(await streams.get_msg(stream, number))
        return found

    async def events(self, stream: str) -> list[dict[str, Any]]:
        ours = (each for each in await self.messages(stream) if each.headers)
        return [event for each in ours for event in json.loads(each.data or b"[]")]

    def _command(self) -> list[str]:
        usual = (
            f'jetstream {{ store_dir: "{self.folder}", max_file_store: 64GB }}\n'
            f'authorization {{ user: {USER}, password: "{PASSWORD}", timeout: 30 }}'
        )
        lines = [f"listen: {self.origin}", usual if self.settings is None else self.settings]
        if self.certificate is not None:
            pem = self.certificate
            lines.append(f'tls {{ cert_file: "{pem}", key_file: "{pem}", timeout: 30 }}')
        file = self.folder / "nats.conf"
        file.write_text("\n".join((*lines, "")))
        return [shutil.which("nats-server") or "/usr/sbin/nats-server", "-c", str(file)]
