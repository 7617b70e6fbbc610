"""Debian's docker-registry, with TLS and a password, in a network namespace of its own.

It listens on a Unix socket, to which a port on loopback is relayed.
"""

from __future__ import annotations

import contextlib
import json
import select
import socket
import socketserver
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

USER, PASSWORD = "ada", "s3cr3t-pa55"
_BCRYPT = "$2b$04$umFrGWrrM0.flXAYX0k0yetA7Vt1CmIjdFLD010.At8UJzqgUWpdW"


class Registry(socketserver.ThreadingTCPServer):
    """Once it has sent ``stalls_after`` bytes on a connection, it sets ``stalled`` and waits."""

    daemon_threads = True

    def __init__(self, path: Path) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.path, self.host = path, f"127.0.0.1:{self.server_address[1]}"
        self.stalls_after, self.stalled = 0, threading.Event()

    def finish_request(self, request, client_address) -> None:
        with socket.socket(socket.AF_UNIX) as inner, contextlib.suppress(OSError):
            inner.connect(str(self.path))
            sent = 0
            while True:
                if 0 < self.stalls_after < sent:
                    self.stalled.set()
                    request.recv(1)
                    return
                readable = select.select([request, inner], [], [])[0][0]
                if not (data := readable.recv(65536)):
                    return
                (inner if readable is request else request).sendall(data)
                sent += len(data)

    def push(self, layout: Path, name: str, *options: str) -> str:
        """Copy the image ``1`` of an OCI layout with skopeo; return its URL."""
        login = ("--dest-tls-verify=false", f"--dest-creds={USER}:{PASSWORD}")
        places = (f"oci:{layout}:1", f"docker://{self.host}/{name}")
        skopeo = ("skopeo", "--insecure-policy", "copy", "--quiet", *login, *options, *places)
        subprocess.run(skopeo, check=True)
        return f"oci://{self.host}/{name}"


@contextlib.contextmanager
def running_registry(directory: Path, certificate: Path, key: Path) -> Iterator[Registry]:
    path, tls = directory / "socket", {"certificate": str(certificate), "key": str(key)}
    (directory / "users").write_text(f"{USER}:{_BCRYPT}\n")
    config = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(directory / "data")}},
        "http": {"net": "unix", "addr": str(path), "tls": tls},
        "auth": {"htpasswd": {"realm": "test", "path": str(directory / "users")}},
    }
    (directory / "config.yml").write_text(json.dumps(config))
    command = ("unshare", "-rn", "docker-registry", "serve", str(directory / "config.yml"))
    # It reads every variable REGISTRY_* as configuration.
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, env={"PATH": "/usr/bin"}, **quiet) as server:
        try:
            while not path.exists():
                assert server.poll() is None, "docker-registry has ended"
                time.sleep(0.02)
            with Registry(path) as relay:
                threading.Thread(target=relay.serve_forever, args=(0.05,)).start()
                try:
                    yield relay
                finally:
                    relay.shutdown()
        finally:
            server.kill()
