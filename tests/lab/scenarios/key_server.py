"""Runs conda-forge's Vault on loopback, with TLS and the transit engine."""

from __future__ import annotations

import contextlib
import http.client
import json
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.lab.commands import run
from tests.lab.link import wait_until
from tests.machine_cache import cached

ADDRESS, PORT = "127.0.0.1", 8200
URL = f"https://{ADDRESS}:{PORT}/v1/transit/keys/web"
# As the manual has it.
POLICY = """
path "transit/encrypt/web" { capabilities = ["update"] }
path "transit/decrypt/web" { capabilities = ["update"] }
"""
_ROOT_TOKEN = "root"


def vault_program() -> Path:
    """Return the program; call it while the machine's network is reachable."""
    if found := shutil.which("vault"):
        return Path(found)
    if not shutil.which("micromamba"):
        pytest.skip("needs vault, or micromamba to install it from conda-forge")

    def install(directory: Path) -> None:
        run(
            "micromamba",
            "create",
            "-qy",
            "-p",
            str(directory / "env"),
            "-c",
            "conda-forge",
            "vault",
        )

    return cached("key-server", ["vault"], install) / "env/bin/vault"


class KeyServer:
    def __init__(self, directory: Path) -> None:
        self.ca, self._log = directory / "vault-ca.pem", directory / "log"

    def call(self, request: str, token: str = _ROOT_TOKEN, /, **body: object) -> Any:
        method, path = request.split()
        tls = ssl.create_default_context(cafile=self.ca)
        with contextlib.closing(http.client.HTTPSConnection(ADDRESS, PORT, context=tls)) as server:
            server.request(method, f"/v1/{path}", json.dumps(body), {"X-Vault-Token": token})
            response = server.getresponse()
            text = response.read()
        assert response.status < http.HTTPStatus.MULTIPLE_CHOICES, text
        return json.loads(text or "null")

    def new_token(self) -> str:
        made = self.call("POST auth/token/create-orphan", policies=["web"], period="24h")
        return made["auth"]["client_token"]

    def unseal(self) -> None:
        key = self._log.read_text().partition("Unseal Key: ")[2].split()[0]
        self.call("POST sys/unseal", key=key)

    def has_started(self) -> bool:
        return "Root Token" in self._log.read_text()


@contextlib.contextmanager
def key_server(program: Path, directory: Path) -> Iterator[KeyServer]:
    """Yield a server with the transit key ``web``. Call it in a network without a route out."""
    options = ("-dev-tls", f"-dev-tls-cert-dir={directory}", f"-dev-root-token-id={_ROOT_TOKEN}")
    command = (program, "server", *options, "-dev-no-store-token")
    with (directory / "log").open("w") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, env={"HOME": str(directory)})
    try:
        server = KeyServer(directory)
        wait_until(server.has_started, "Vault to start", limit_s=120)
        server.call("POST sys/mounts/transit", type="transit")
        server.call("POST transit/keys/web")
        server.call("POST sys/policies/acl/web", policy=POLICY)
        yield server
    finally:
        process.kill()
        process.wait()
