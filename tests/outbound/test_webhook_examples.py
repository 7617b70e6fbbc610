"""Runs the receiver of docs/webhooks.md, from the page's text and by the page's command."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

from controlplane.features.alerts.settings import AlertSettings
from controlplane.features.webhooks.webhook_transport import HttpWebhooks
from controlplane.outbound.delivery import NotDelivered
from controlplane.outbound.webhook import secret_text
from shared.runtime.clock import SystemClock
from tests.integration.replica_api import until
from tests.integration.replica_process import ROOT, free_ports

BLOCKS = re.findall(r"^```\w*\n(.*?)^```", (ROOT / "docs/webhooks.md").read_text(), re.M | re.S)
KEY, OTHER_KEY = bytes(range(32)), b"o" * 32


class ShiftedClock(SystemClock):
    shift = timedelta()

    def now(self) -> datetime:
        return super().now() + self.shift


@contextlib.contextmanager
def example(name: str, folder: Path, port: int) -> Iterator[None]:
    """Run an example; what it prints joins its own file ``events.jsonl``."""
    (source,) = (each for each in BLOCKS if f"# {name}\n" in each)
    (command,) = (each for each in BLOCKS if "whsec_…" in each and name in each)
    (folder / name).write_text(source)
    command = command.replace("whsec_…", secret_text(KEY)).replace("8080", str(port))
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with (folder / "events.jsonl").open("ab") as printed:
        process = subprocess.Popen(
            ("bash", "-c", command),
            cwd=folder,
            env={"PATH": path},
            stdout=printed,
            start_new_session=True,
        )
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


async def test_an_example_takes_each_genuine_message_once(tmp_path: Path) -> None:
    (port,), clock = free_ports(1), ShiftedClock()
    wire = HttpWebhooks(AlertSettings(allow_http=True), clock)
    line = wire.connection(f"http://127.0.0.1:{port}/", (f"127.0.0.1:{port}",))

    async def status(number: int, *keys: bytes, minutes: int = 0) -> int:
        clock.shift = timedelta(minutes=minutes)
        data = {"object": f"vm-{number}", "note": "größer, 100 % \\ $HOME"}
        body = json.dumps({"type": "vm.created", "data": data}, ensure_ascii=False).encode()
        try:
            await line.post(keys, f"abc123-e1-{number}", body)
        except NotDelivered as failure:
            return failure.status
        return 204

    with contextlib.closing(line):
        with example("receiver.py", tmp_path, port):
            assert await until(lambda: status(1, KEY), "a receiver that listens") == 204
            assert await asyncio.gather(*(status(2, KEY) for _ in range(4))) == [204] * 4
            assert await status(3, OTHER_KEY, KEY) == 204
            assert [await status(4, OTHER_KEY), await status(4)] == [401, 401]
            assert [await status(4, KEY, minutes=each) for each in (-7, 7)] == [401, 401]
        with example("receiver.py", tmp_path, port):
            assert await until(lambda: status(1, KEY), "a receiver that is back") == 204
            assert await status(4, KEY) == 204
    acted_on = re.findall(r"vm-(\d)", (tmp_path / "events.jsonl").read_text())
    assert acted_on == ["1", "2", "3", "4"]
