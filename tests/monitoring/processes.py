"""Runs Debian's Prometheus and Alertmanager as processes on loopback, as the role sets them up.

The configuration is written by the role's own tasks. Files are in a directory that the caller
removes; leaving the context ends the process by its id.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Any

import pytest

from tests.ansible_play import ON_THIS_MACHINE, run_playbook

LOOPBACK = "127.0.0.1"
# Both start within a second; two cores may be shared with other tests.
START_LIMIT_S = 30.0
ANSWER_LIMIT_S = 10.0
POLL_S = 0.05
ANSIBLE_DIR = "ansible"


def write_configuration(
    directory: Path, replicas: Mapping[str, str], token: str, ca: Path, **variables: Any
) -> None:
    """Write what the role `monitoring` would put into ``/etc/prometheus``.

    ``replicas`` are their addresses by name. ``variables`` are the role's.
    """
    done = play_configuration(directory, replicas, token, ca, **variables)
    assert done.returncode == 0, done.stdout + done.stderr


def play_configuration(
    directory: Path, replicas: Mapping[str, str], token: str, ca: Path, **variables: Any
) -> subprocess.CompletedProcess[str]:
    """Do the same, and return what Ansible said. Skips the test without root."""
    if os.geteuid() != 0:
        pytest.skip("the role gives its files to root")
    (directory / "novacron.token").write_text(token)
    (directory / "novacron-ca.crt").write_bytes(ca.read_bytes())
    hosts = {name: {"novacron_address": address} for name, address in replicas.items()}
    inventory = {
        "all": {
            "children": {"novacron_controlplane": {"hosts": hosts}},
            "vars": ON_THIS_MACHINE,
        }
    }
    task = {
        "ansible.builtin.include_role": {
            "name": "novacron.cluster.monitoring",
            "tasks_from": "configuration",
        },
        "vars": {"monitoring_dir": str(directory), **variables},
    }
    files = directory / ANSIBLE_DIR
    files.mkdir(exist_ok=True)
    play = {"hosts": next(iter(replicas)), "gather_facts": False, "tasks": [task]}
    return run_playbook(files, [play], inventory)


class LocalProgram:
    """A program that answers ``/-/ready`` on a port of the loopback, from enter to exit."""

    def __init__(self, directory: Path, port: int, program: str, *options: str) -> None:
        self.url = f"http://{LOOPBACK}:{port}"
        self._log = directory / f"{program}.log"
        self._command = (program, f"--web.listen-address={LOOPBACK}:{port}", *options)

    def __enter__(self) -> LocalProgram:
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                self._command, stdout=log, stderr=log, stdin=subprocess.DEVNULL
            )
        try:
            self._wait_ready()
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._end()

    def post(self, path: str, body: object) -> None:
        """Send JSON to the API. Raises HTTPError if it is refused."""
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(
            f"{self.url}/{path}", json.dumps(body).encode(), headers, method="POST"
        )
        with urllib.request.urlopen(request, timeout=ANSWER_LIMIT_S):
            pass

    def get(self, path: str, **parameters: str) -> Any:
        """Return what the API answers; an error is returned, too, with its ``error``."""
        query = urllib.parse.urlencode(parameters)
        try:
            with urllib.request.urlopen(
                f"{self.url}/{path}?{query}", timeout=ANSWER_LIMIT_S
            ) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            with error:
                return json.load(error)

    def _wait_ready(self) -> None:
        deadline = time.monotonic() + START_LIMIT_S
        while not self._is_ready():
            assert self._process.poll() is None, self._log.read_text()[-2_000:]
            assert time.monotonic() < deadline, "it does not get ready"
            time.sleep(POLL_S)

    def _is_ready(self) -> bool:
        try:
            with urllib.request.urlopen(f"{self.url}/-/ready", timeout=ANSWER_LIMIT_S):
                return True
        except urllib.error.HTTPError as error:
            error.close()
            return False
        except OSError:
            return False

    def _end(self) -> None:
        self._process.kill()
        self._process.wait()


def prometheus(directory: Path, port: int) -> LocalProgram:
    """Return a Prometheus with the configuration in a directory, where it also keeps its data."""
    return LocalProgram(
        directory,
        port,
        "prometheus",
        f"--config.file={directory / 'prometheus.yml'}",
        f"--storage.tsdb.path={directory / 'data'}",
    )


def alertmanager(directory: Path, port: int) -> LocalProgram:
    """Return an Alertmanager of its own with the configuration in a directory."""
    return LocalProgram(
        directory,
        port,
        "prometheus-alertmanager",
        f"--config.file={directory / 'alertmanager.yml'}",
        f"--storage.path={directory / 'alertmanager'}",
        "--cluster.listen-address=",
    )
