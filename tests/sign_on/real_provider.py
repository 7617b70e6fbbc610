"""Runs npm's ``oidc-provider`` with TLS, at an address that is another site than the cell."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

from tests.console.npm_packages import install, with_node
from tests.integration.replica_process import free_ports
from tests.sign_on.proxies import write_certificate
from tests.source_tree import ROOT

HERE = Path(__file__).parent
INSTALLED = ROOT / ".cache" / "oidc-provider"
ADDRESS = "127.0.0.2"


class RealProvider:
    """A context manager. Its people, its secret and its certificate are files in ``folder``."""

    def __init__(self, folder: Path, cell_url: str):
        install(HERE, INSTALLED)
        # Node looks for packages beside the file that imports them.
        shutil.copy(HERE / "provider.mjs", INSTALLED)
        (port,) = free_ports(1)
        self.issuer = f"https://{ADDRESS}:{port}"
        own, self.ca = write_certificate(folder, ADDRESS)
        self.certificate = own.rename(folder / "tls.pem")
        self.secret = folder / "secret"
        self.secret.write_text("a secret with ~, + and %, of more than 32 characters\n")
        self._people = folder / "people.json"
        self._words = (str(INSTALLED / "provider.mjs"), str(port), cell_url, str(folder))
        self._process = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()

    def has(self, **groups_by_person):
        self._people.write_text(json.dumps(groups_by_person))

    def start(self):
        self._process = subprocess.Popen(
            ("setpriv", "--pdeathsig", "KILL", "node", *self._words),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            env=with_node(),
        )
        assert b"listening\n" in self._process.stdout, "it has ended"

    def kill(self):
        self._process.kill()
        self._process.wait()
        self._process.stdout.close()
